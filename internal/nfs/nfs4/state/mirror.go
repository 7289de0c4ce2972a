package state

import (
	"encoding/binary"
	"fmt"
	"slices"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/xdr"
)

// These keys come after the lock table's keys, and are built in the same way.
const (
	keyCounter  = locks.ProtocolKeys + iota // no fields
	keyClient                               // client ID
	keySession                              // session ID
	keySlot                                 // session ID, slot
	keyClient40                             // client ID
	keyOwner                                // client ID, 1 for a lock-owner or else 0, name
)

func (t *Tables) clientKey(id locks.ClientID) []byte {
	t.key = binary.BigEndian.AppendUint64(append(t.key[:0], keyClient), uint64(id))
	return t.key
}

// nextID returns the next counter value.
func (t *Tables) nextID(kv locks.KV) uint64 {
	t.next++
	kv.Put([]byte{keyCounter}, binary.BigEndian.AppendUint64(nil, t.next))
	return t.next - 1
}

func (t *Tables) putClient(kv locks.KV, c *client) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.Fixed(c.verifier[:])
	e.Uint32(c.principal.Flavor)
	e.Uint32(c.principal.UID)
	e.String(c.principal.Name)
	e.Bool(c.protected)
	e.String(c.impl)
	e.Bool(c.confirmed)
	e.Uint32(c.createSeq)
	e.Bool(c.createUsed)
	e.Opaque(c.createResult)
	kv.Put(t.clientKey(c.ID()), e.Bytes())
}

func (t *Tables) sessionKey(id SessionID) []byte {
	t.key = append(append(t.key[:0], keySession), id[:]...)
	return t.key
}

func (t *Tables) slotKey(id SessionID, slot uint32) []byte {
	t.key = append(append(t.key[:0], keySlot), id[:]...)
	t.key = binary.BigEndian.AppendUint32(t.key, slot)
	return t.key
}

func (t *Tables) putChannel(a *ChannelAttrs) {
	for _, v := range [...]uint32{a.HeaderPad, a.MaxRequest, a.MaxResponse, a.MaxCached, a.MaxOps, a.MaxRequests} {
		t.value.Uint32(v)
	}
}

func (t *Tables) putSession(kv locks.KV, s *session) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.Uint32(s.flags)
	t.putChannel(&s.fore)
	t.putChannel(&s.back)
	e.Uint32(s.cbProgram)
	e.Opaque(s.cbSec)
	e.Uint32(s.cbSeq)
	kv.Put(t.sessionKey(s.id), e.Bytes())
}

// Load replaces the tables with the contents of a KV. The lock table must have just been loaded
// from the same KV. See locks.Table.Load for scan. After an error the tables must not be used.
func (t *Tables) Load(scan func(fn func(key, value []byte) error) error) error {
	*t = *NewTables(t.limits, t.locks)
	if err := scan(t.load); err != nil {
		return fmt.Errorf("load NFSv4 sessions: %w", err)
	}
	for _, c := range t.locks.Clients() {
		if !c.V3 && t.clients[c.ID] == nil {
			return fmt.Errorf("load NFSv4 sessions: %w", locks.Corrupt(t.clientKey(c.ID), "missing"))
		}
	}
	return nil
}

func (t *Tables) load(key, value []byte) (err error) {
	d := xdr.NewDecoder(value)
	switch table := key[0]; {
	case table < locks.ProtocolKeys:
		return nil
	case table == keyCounter && len(key) == 1:
		t.next = d.Uint64()
	case table == keyClient && len(key) == 1+8:
		err = t.loadClient(key, d)
	case table == keySession && len(key) == 1+16:
		err = t.loadSession(key, d)
	case table == keySlot && len(key) == 1+16+4:
		return t.loadSlot(key, value)
	case table == keyClient40 && len(key) == 1+8:
		err = t.loadClient40(key, d)
	case table == keyOwner && len(key) >= 1+8+1:
		err = t.loadOwner(key, d)
	default:
		return locks.Corrupt(key, "unknown table, or wrong length")
	}
	if err == nil && (d.Err() != nil || d.Remaining() > 0) {
		return locks.Corrupt(key, "bad value")
	}
	return err
}

func (t *Tables) loadClient(key []byte, d *xdr.Decoder) error {
	c := &client{Client: t.locks.Adopt(locks.ClientID(binary.BigEndian.Uint64(key[1:])), t)}
	if c.Client == nil {
		return locks.Corrupt(key, "no client")
	}
	copy(c.verifier[:], d.Fixed(len(c.verifier)))
	c.principal = Principal{Flavor: d.Uint32(), UID: d.Uint32(), Name: d.String(locks.MaxStoredBytes)}
	c.protected, c.impl, c.confirmed = d.Bool(), d.String(locks.MaxStoredBytes), d.Bool()
	c.createSeq, c.createUsed, c.createResult = d.Uint32(), d.Bool(), slices.Clone(d.Opaque(locks.MaxStoredBytes))
	t.addClient(c)
	return nil
}

func decodeChannel(d *xdr.Decoder) (a ChannelAttrs) {
	for _, v := range [...]*uint32{&a.HeaderPad, &a.MaxRequest, &a.MaxResponse, &a.MaxCached, &a.MaxOps, &a.MaxRequests} {
		*v = d.Uint32()
	}
	return a
}

func (t *Tables) loadSession(key []byte, d *xdr.Decoder) error {
	s := &session{id: SessionID(key[1:])}
	s.client = t.clients[s.id.Client()]
	s.flags = d.Uint32()
	s.fore = decodeChannel(d)
	s.back = decodeChannel(d)
	s.cbProgram = d.Uint32()
	s.cbSec = slices.Clone(d.Opaque(locks.MaxStoredBytes))
	s.cbSeq = d.Uint32()
	if s.client == nil || s.fore.MaxRequests > t.limits.Slots {
		return locks.Corrupt(key, "client not found, or too many slots")
	}
	t.addSession(s)
	return nil
}

func (t *Tables) loadSlot(key, value []byte) error {
	s := t.sessions[SessionID(key[1:17])]
	n := binary.BigEndian.Uint32(key[17:])
	if s == nil || uint64(n) >= uint64(len(s.slots)) || len(value) < slotHeaderBytes {
		return locks.Corrupt(key, "session or slot not found, or value too short")
	}
	s.slots[n] = slices.Clone(value)
	t.countReply(s.client, len(s.slots[n].reply()))
	return nil
}
