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

// These are the lengths of the keys, including the byte for the table.
const (
	counterKeyBytes = 1
	clientKeyBytes  = 1 + 8
	sessionKeyBytes = 1 + len(SessionID{})
	slotKeyBytes    = sessionKeyBytes + 4
	ownerKeyBytes   = clientKeyBytes + 1 // plus the name
)

// clientOfKey returns the client ID that is the first field of a key.
func clientOfKey(key []byte) locks.ClientID { return locks.ClientID(binary.BigEndian.Uint64(key[1:])) }

// resetValue empties the scratch encoder for the value of the next record, and returns it.
func (t *Tables) resetValue() *xdr.Encoder {
	t.value.Reset(t.value.Bytes()[:0])
	return &t.value
}

func (t *Tables) clientKey(id locks.ClientID) []byte {
	t.key = append(t.key[:0], keyClient)
	t.key = binary.BigEndian.AppendUint64(t.key, uint64(id))
	return t.key
}

// nextID returns the counter for a new session ID, and stores the following one.
func (t *Tables) nextID(kv locks.KV) uint64 {
	id := t.nextCounter
	t.nextCounter++
	kv.Put([]byte{keyCounter}, binary.BigEndian.AppendUint64(nil, t.nextCounter))
	return id
}

func (t *Tables) putClient(kv locks.KV, client *client) {
	e := t.resetValue()
	e.Fixed(client.verifier[:])
	e.Uint32(client.principal.Flavor)
	e.Uint32(client.principal.UID)
	e.String(client.principal.Name)
	e.Bool(client.protected)
	e.String(client.impl)
	e.Bool(client.confirmed)
	e.Uint32(client.createSeq)
	e.Bool(client.createUsed)
	e.Opaque(client.createResult)
	kv.Put(t.clientKey(client.ID()), e.Bytes())
}

func (t *Tables) sessionKey(id SessionID) []byte {
	t.key = append(t.key[:0], keySession)
	t.key = append(t.key, id[:]...)
	return t.key
}

func (t *Tables) slotKey(id SessionID, slot uint32) []byte {
	t.key = append(t.key[:0], keySlot)
	t.key = append(t.key, id[:]...)
	t.key = binary.BigEndian.AppendUint32(t.key, slot)
	return t.key
}

func encodeChannel(e *xdr.Encoder, attrs *ChannelAttrs) {
	e.Uint32(attrs.HeaderPad)
	e.Uint32(attrs.MaxRequest)
	e.Uint32(attrs.MaxResponse)
	e.Uint32(attrs.MaxCached)
	e.Uint32(attrs.MaxOps)
	e.Uint32(attrs.MaxRequests)
}

func (t *Tables) putSession(kv locks.KV, session *session) {
	e := t.resetValue()
	e.Uint32(session.flags)
	encodeChannel(e, &session.fore)
	encodeChannel(e, &session.back)
	e.Uint32(session.cbProgram)
	e.Opaque(session.cbSec)
	e.Uint32(session.cbSeq)
	kv.Put(t.sessionKey(session.id), e.Bytes())
}

// Load replaces the tables with the contents of a KV. The lock table must have just been loaded
// from the same KV. See locks.Table.Load for scan. After an error the tables must not be used.
func (t *Tables) Load(scan func(fn func(key, value []byte) error) error) error {
	*t = *NewTables(t.limits, t.locks)
	if err := scan(t.load); err != nil {
		return fmt.Errorf("load NFSv4 sessions: %w", err)
	}

	// Every NFSv4 client of the lock table must have a record here.
	for _, client := range t.locks.Clients() {
		if !client.V3 && t.clients[client.ID] == nil {
			return fmt.Errorf("load NFSv4 sessions: %w", locks.Corrupt(t.clientKey(client.ID), "missing"))
		}
	}
	return nil
}

// load loads one key and value. It ignores the keys of the lock table.
func (t *Tables) load(key, value []byte) error {
	table := key[0]
	if table < locks.ProtocolKeys {
		return nil
	}

	d := xdr.NewDecoder(value)
	var err error
	switch {
	case table == keyCounter && len(key) == counterKeyBytes:
		t.nextCounter = d.Uint64()
	case table == keyClient && len(key) == clientKeyBytes:
		err = t.loadClient(key, d)
	case table == keySession && len(key) == sessionKeyBytes:
		err = t.loadSession(key, d)
	case table == keySlot && len(key) == slotKeyBytes:
		// A slot is kept in its stored form, so it is not decoded.
		return t.loadSlot(key, value)
	case table == keyClient40 && len(key) == clientKeyBytes:
		err = t.loadClient40(key, d)
	case table == keyOwner && len(key) >= ownerKeyBytes:
		err = t.loadOwner(key, d)
	default:
		return locks.Corrupt(key, "unknown table, or wrong length")
	}
	if err != nil {
		return err
	}

	if d.Err() != nil || d.Remaining() > 0 {
		return locks.Corrupt(key, "bad value")
	}
	return nil
}

func (t *Tables) loadClient(key []byte, d *xdr.Decoder) error {
	holder := t.locks.AssignProtocol(clientOfKey(key), t)
	if holder == nil {
		return locks.Corrupt(key, "no client")
	}

	client := &client{Client: holder}
	copy(client.verifier[:], d.Fixed(len(client.verifier)))
	client.principal = Principal{Flavor: d.Uint32(), UID: d.Uint32(), Name: d.String(locks.MaxStoredBytes)}
	client.protected = d.Bool()
	client.impl = d.String(locks.MaxStoredBytes)
	client.confirmed = d.Bool()
	client.createSeq = d.Uint32()
	client.createUsed = d.Bool()
	client.createResult = slices.Clone(d.Opaque(locks.MaxStoredBytes))

	t.addClient(client)
	return nil
}

func decodeChannel(d *xdr.Decoder) ChannelAttrs {
	return ChannelAttrs{
		HeaderPad:   d.Uint32(),
		MaxRequest:  d.Uint32(),
		MaxResponse: d.Uint32(),
		MaxCached:   d.Uint32(),
		MaxOps:      d.Uint32(),
		MaxRequests: d.Uint32(),
	}
}

func (t *Tables) loadSession(key []byte, d *xdr.Decoder) error {
	session := &session{id: SessionID(key[1:])}
	session.client = t.clients[session.id.Client()]
	session.flags = d.Uint32()
	session.fore = decodeChannel(d)
	session.back = decodeChannel(d)
	session.cbProgram = d.Uint32()
	session.cbSec = slices.Clone(d.Opaque(locks.MaxStoredBytes))
	session.cbSeq = d.Uint32()
	if session.client == nil || session.fore.MaxRequests > t.limits.Slots {
		return locks.Corrupt(key, "client not found, or too many slots")
	}

	t.addSession(session)
	return nil
}

func (t *Tables) loadSlot(key, value []byte) error {
	session := t.sessions[SessionID(key[1:sessionKeyBytes])]
	slot := binary.BigEndian.Uint32(key[sessionKeyBytes:])
	if session == nil || uint64(slot) >= uint64(len(session.slots)) || len(value) < slotHeaderBytes {
		return locks.Corrupt(key, "session or slot not found, or value too short")
	}

	session.slots[slot] = slices.Clone(value)
	t.countReply(session.client, len(session.slots[slot].reply()))
	return nil
}
