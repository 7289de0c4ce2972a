package volume

import (
	"container/list"
	"encoding/binary"
	"fmt"
	"net/netip"
	"sync"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// maxClients limits the number of tracked client connections. Beyond it, the oldest are dropped.
// Each connection costs one packet during a takeover and about 200 bytes of memory on every
// replica.
const maxClients = 1 << 16

// clientBytes is the length of a client's record: address 16 bytes, port u16.
const clientBytes = 18

// clientSet is the replicated set of open client connections. Its mutex is held only briefly. Apply
// reads the set without it, because nothing else changes the set meanwhile.
type clientSet struct {
	mu     sync.Mutex
	order  *list.List // of client, the oldest first
	byAddr map[netip.AddrPort]*list.Element
}

// client is a connection in the set.
type client struct {
	sequence uint64
	addr     netip.AddrPort
}

// The payloads of EntryClient. ForgetClientsPayload returns the third kind.
var (
	// ClientOpened says that the connection of Entry.Client has opened.
	ClientOpened = []byte{1}
	// ClientClosed says that the connection of Entry.Client has closed.
	ClientClosed = []byte{0}
)

// clientsFormer is the first byte of a payload that drops all connections below a sequence number.
// The rest of the payload is that number.
const clientsFormer = 2

// ForgetClientsPayload returns the payload of an EntryClient that forgets the connections recorded
// so far, or nil if there are none. When another node takes over, these connections are all dead,
// but no node is left to report that they closed. The entry is proposed after the new leader has
// woken their clients.
func (v *Volume) ForgetClientsPayload() []byte {
	_, state, _ := v.loadStatus()
	if v.clients.len() == 0 {
		return nil
	}
	return binary.BigEndian.AppendUint64([]byte{clientsFormer}, state.NextClient)
}

func (c *clientSet) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.order = list.New()
	c.byAddr = make(map[netip.AddrPort]*list.Element)
}

// load replaces the set by the connections that a store has recorded.
func (c *clientSet) load(source store.Store) error {
	c.clear()

	var corrupt error
	err := source.Scan([]byte{schema.PrefixClient}, []byte{schema.PrefixClient + 1}, func(key, value []byte) bool {
		if len(value) != clientBytes {
			corrupt = fmt.Errorf("%w: client record of %d bytes", content.ErrCorrupt, len(value))
			return false
		}

		sequence := binary.BigEndian.Uint64(key[1:])
		ip := netip.AddrFrom16([16]byte(value)).Unmap()
		port := binary.BigEndian.Uint16(value[16:])
		c.add(sequence, netip.AddrPortFrom(ip, port))
		return true
	})
	if err != nil {
		return err
	}
	return corrupt
}

// add appends a connection, which must have the highest sequence number.
func (c *clientSet) add(sequence uint64, addr netip.AddrPort) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byAddr[addr] = c.order.PushBack(client{sequence: sequence, addr: addr})
}

func (c *clientSet) remove(element *list.Element) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.removeLocked(element)
}

func (c *clientSet) removeLocked(element *list.Element) {
	delete(c.byAddr, element.Value.(client).addr)
	c.order.Remove(element)
}

// removeBefore removes all connections with a lower sequence number.
func (c *clientSet) removeBefore(sequence uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for c.order.Len() > 0 {
		oldest := c.order.Front()
		if oldest.Value.(client).sequence >= sequence {
			return
		}
		c.removeLocked(oldest)
	}
}

func (c *clientSet) len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.order.Len()
}

func (c *clientSet) has(addr netip.AddrPort) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byAddr[addr] != nil
}

func (c *clientSet) list() []netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()

	all := make([]netip.AddrPort, 0, c.order.Len())
	for element := c.order.Front(); element != nil; element = element.Next() {
		all = append(all, element.Value.(client).addr)
	}
	return all
}

// applyClient applies an EntryClient.
func (tx *Tx) applyClient(entry *Entry) error {
	switch {
	case len(entry.Payload) == 1 && entry.Payload[0] != 0: // ClientOpened
		tx.clientOpened(entry.Client)
	case len(entry.Payload) == 1: // ClientClosed
		if known := tx.v.clients.byAddr[entry.Client]; known != nil {
			tx.dropClient(known)
		}
	case len(entry.Payload) == 1+8 && entry.Payload[0] == clientsFormer: // ForgetClientsPayload
		tx.dropClientsBefore(binary.BigEndian.Uint64(entry.Payload[1:]))
	default:
		return fmt.Errorf("%w: client entry of %d bytes", schema.ErrBadEntry, len(entry.Payload))
	}
	return nil
}

// clientOpened records a connection as the newest. If the set is full, the oldest is dropped.
func (tx *Tx) clientOpened(addr netip.AddrPort) {
	clients := &tx.v.clients
	if known := clients.byAddr[addr]; known != nil {
		// Clients reconnect from the same port, so this is a new connection, possibly to another
		// leader.
		tx.dropClient(known)
	}
	if clients.order.Len() >= maxClients {
		tx.dropClient(clients.order.Front())
	}

	value := make([]byte, clientBytes)
	ip := addr.Addr().As16()
	copy(value, ip[:])
	binary.BigEndian.PutUint16(value[16:], addr.Port())

	tx.meta.Batch.Set(schema.ClientKey(tx.meta.State.NextClient), value)
	clients.add(tx.meta.State.NextClient, addr)
	tx.meta.State.NextClient++
}

func (tx *Tx) dropClient(element *list.Element) {
	tx.meta.Batch.Delete(schema.ClientKey(element.Value.(client).sequence))
	tx.v.clients.remove(element)
}

func (tx *Tx) dropClientsBefore(sequence uint64) {
	tx.meta.Batch.DeleteRange(schema.ClientKey(0), schema.ClientKey(sequence))
	tx.v.clients.removeBefore(sequence)
}
