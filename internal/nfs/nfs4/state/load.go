package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// ErrCorrupt is returned by Load for keys or values that Tables cannot have written.
var ErrCorrupt = errors.New("state: mirrored protocol state is malformed")

// maxOpaque limits strings when they are loaded. They were checked against the limits in effect
// when they were written.
const maxOpaque = 1 << 20

// Load replaces the tables with the contents of a KV. scan calls its argument for every key and
// value, in key order; the slices need not outlive the call. After an error the tables are empty.
func (t *Tables) Load(scan func(fn func(key, value []byte) error) error) error {
	*t = *NewTables(t.limits)
	l := loader{t: t, owners: make(map[uint64]*lockOwner), v3: make(map[ClientID]*client)}
	if err := scan(l.record); err != nil {
		*t = *NewTables(t.limits)
		return fmt.Errorf("load NFSv4 state: %w", err)
	}
	return nil
}

// loader holds Load's temporary state.
type loader struct {
	t      *Tables
	owners map[uint64]*lockOwner // by ID
	v3     map[ClientID]*client  // NFSv3 clients
	last   []byte                // the previous key
}

func corrupt(key []byte, why string) error { return fmt.Errorf("%w: key %x: %s", ErrCorrupt, key, why) }

// keyBytes are the lengths of keys by their first byte; those of addresses vary.
var keyBytes = map[byte]int{keyMeta: 1, keyClient: 9, keySession: 17, keySlot: 21, keyOpen: 9, keyLock: 9, keyRange: 25, keyBudget: 1, keyWaiter: 9,
	keyV3Client: 9, keyV3Owner: 9, keyV3Share: 9, keyV3Waiter: 9, keyDelegation: 9, keyRecentRecall: 9}

// record loads one key and value.
func (l *loader) record(key, value []byte) error {
	if bytes.Compare(key, l.last) <= 0 {
		return corrupt(key, "out of order")
	}
	l.last = append(l.last[:0], key...)
	if want, ok := keyBytes[key[0]]; ok && len(key) != want {
		return corrupt(key, "wrong length")
	}
	d := xdr.NewDecoder(value)
	var err error
	switch key[0] {
	case keyMeta:
		l.t.next = d.Uint64()
	case keyClient:
		l.client(key, d)
	case keySession:
		err = l.session(key, d)
	case keySlot:
		return l.slot(key, value)
	case keyOpen:
		err = l.open(key, d)
	case keyLock:
		err = l.lock(key, d)
	case keyRange:
		err = l.lockRange(key, d)
	case keyV3Client:
		l.v3Client(key, d)
	case keyV3Owner:
		err = l.v3Owner(key, d)
	case keyV3Share:
		err = l.share(key, d)
	case keyV3Waiter:
		err = l.v3Waiter(key, d)
	case keyWaiter:
		err = l.waiter(key, d)
	case keyDelegation:
		err = l.delegation(key, d)
	case keyRecentRecall:
		l.t.recentRecalls[volume.Ino(binary.BigEndian.Uint64(key[1:]))] = d.Int64()
	case keyOverdue:
		l.t.overdue[string(key[1:])] = d.Int64()
	case keyBudget:
		l.t.budget = int(d.Uint64())
	default:
		return corrupt(key, "unknown table")
	}
	if err != nil {
		return err
	}
	if err := d.Err(); err != nil {
		return corrupt(key, err.Error())
	}
	if d.Remaining() > 0 {
		return corrupt(key, "trailing bytes")
	}
	return nil
}

func (l *loader) client(key []byte, d *xdr.Decoder) {
	c := &client{id: ClientID(binary.BigEndian.Uint64(key[1:]))}
	c.owner = d.String(maxOpaque)
	copy(c.verifier[:], d.Fixed(len(c.verifier)))
	c.principal.Flavor = d.Uint32()
	c.principal.UID = d.Uint32()
	c.principal.Name = d.String(maxOpaque)
	c.addr = d.String(maxOpaque)
	c.impl = d.String(maxOpaque)
	c.confirmed = d.Bool()
	c.reclaimComplete = d.Bool()
	c.createSeq = d.Uint32()
	c.createUsed = d.Bool()
	c.createResult = slices.Clone(d.Opaque(maxOpaque))
	l.t.addClient(c)
	l.t.setLapsed(c, d.Int64())
	c.late = d.Bool()
}

func channel(d *xdr.Decoder) (a ChannelAttrs) {
	for _, v := range [...]*uint32{&a.HeaderPad, &a.MaxRequest, &a.MaxResponse, &a.MaxCached, &a.MaxOps, &a.MaxRequests} {
		*v = d.Uint32()
	}
	return a
}

func (l *loader) session(key []byte, d *xdr.Decoder) error {
	s := &session{id: SessionID(key[1:])}
	s.client = l.t.clients[s.id.Client()]
	s.flags = d.Uint32()
	s.fore = channel(d)
	s.back = channel(d)
	s.cbProgram = d.Uint32()
	s.cbSec = slices.Clone(d.Opaque(maxOpaque))
	s.cbSeq = d.Uint32()
	if s.client == nil || s.fore.MaxRequests > l.t.limits.Slots {
		return corrupt(key, "client not found, or too many slots")
	}
	l.t.addSession(s)
	return nil
}

func (l *loader) slot(key, value []byte) error {
	s := l.t.sessions[SessionID(key[1:17])]
	n := binary.BigEndian.Uint32(key[17:])
	if s == nil || uint64(n) >= uint64(len(s.slots)) || len(value) < slotHeaderBytes {
		return corrupt(key, "session or slot not found, or value too short")
	}
	s.slots[n] = slices.Clone(value)
	l.t.countReply(s.client, len(s.slots[n].reply()))
	return nil
}

func (l *loader) open(key []byte, d *xdr.Decoder) error {
	c := l.t.clients[ClientID(d.Uint64())]
	ino := volume.Ino(d.Uint64())
	o := &open{id: binary.BigEndian.Uint64(key[1:]), client: c, seqid: d.Uint32(), combos: uint16(d.Uint32())}
	o.owner = d.String(maxOpaque)
	if c == nil || d.Err() != nil {
		return corrupt(key, "client not found, or invalid value")
	}
	l.t.addOpen(o, ino)
	return nil
}

func (l *loader) lock(key []byte, d *xdr.Decoder) error {
	o := l.t.opens[d.Uint64()]
	ownerID := d.Uint64()
	ls := &lockState{id: binary.BigEndian.Uint64(key[1:]), open: o, seqid: d.Uint32()}
	name := d.String(maxOpaque)
	if o == nil || d.Err() != nil {
		return corrupt(key, "open not found, or invalid value")
	}
	ls.owner = l.owners[ownerID]
	if ls.owner == nil {
		ls.owner = &lockOwner{id: ownerID, client: o.client, owner: name}
		l.owners[ownerID] = ls.owner
	}
	l.t.addLockState(ls)
	return nil
}

func (l *loader) lockRange(key []byte, d *xdr.Decoder) error {
	f := l.t.files[volume.Ino(binary.BigEndian.Uint64(key[1:]))]
	owner := l.owners[binary.BigEndian.Uint64(key[9:])]
	r := rangelock.Range{Start: binary.BigEndian.Uint64(key[17:]), End: d.Uint64()}
	write := d.Bool()
	if f == nil && owner != nil && owner.client.v3 != nil { // no client has the file open
		f = l.t.fileFor(volume.Ino(binary.BigEndian.Uint64(key[1:])))
	}
	if f == nil || owner == nil || r.End < r.Start {
		return corrupt(key, "file or lock owner not found, or invalid range")
	}
	before, held := f.locks.Len(), f.locks.Held(owner)
	f.locks.Lock(owner, r, write, nil)
	if f.locks.Len() != before+1 {
		return corrupt(key, "overlapping ranges")
	}
	if owner.client.v3 != nil && !held {
		l.t.hold(owner, f, 1)
	}
	l.t.countRanges(owner.client, 1)
	return nil
}
