package locks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

// ErrCorrupt is returned by Load for keys or values that Table cannot have written.
var ErrCorrupt = errors.New("stored protocol state is malformed")

// MaxStoredBytes is the maximum length of a string read from stored state. It is generous because
// each string was checked against the limits in effect when it was written.
const MaxStoredBytes = 1 << 20

// Load replaces the tables with the contents of a KV. scan calls its argument for every key and
// value, in key order; the slices need not outlive the call. After an error the tables are empty.
func (t *Table) Load(scan func(fn func(key, value []byte) error) error) error {
	*t = *NewTable(*t.limits)
	l := loader{t: t, owners: make(map[uint64]*lockOwner), v3: make(map[ClientID]*Client)}
	if err := scan(l.record); err != nil {
		*t = *NewTable(*t.limits)
		return fmt.Errorf("load locks: %w", err)
	}
	return nil
}

// loader holds Load's temporary state.
type loader struct {
	t      *Table
	owners map[uint64]*lockOwner // by ID
	v3     map[ClientID]*Client  // NFSv3 clients
	last   []byte                // the previous key
}

// Corrupt returns an ErrCorrupt that says what is wrong with a record.
func Corrupt(key []byte, why string) error { return fmt.Errorf("%w: key %x: %s", ErrCorrupt, key, why) }

// keyBytes maps the first byte of a key to the key's length. Address keys vary in length.
var keyBytes = map[byte]int{keyMeta: 1, keyUnlogged: 1, keyClient: 9, keyOpen: 9, keyLock: 9, keyRange: 25, keyBudget: 1, keyWaiter: 9,
	keyV3Client: 9, keyV3Owner: 9, keyV3Share: 9, keyV3Waiter: 9, keyDelegation: 9, keyRecentRecall: 9}

// record loads one key and value.
func (l *loader) record(key, value []byte) error {
	if bytes.Compare(key, l.last) <= 0 {
		return Corrupt(key, "out of order")
	}
	l.last = append(l.last[:0], key...)
	if key[0] >= ProtocolKeys {
		return nil
	}
	if want, ok := keyBytes[key[0]]; ok && len(key) != want {
		return Corrupt(key, "wrong length")
	}
	d := xdr.NewDecoder(value)
	var err error
	switch key[0] {
	case keyMeta:
		l.t.mirror.next = d.Uint64()
	case keyUnlogged:
		l.t.Opens.unlogged, l.t.Opens.generation = d.Bool(), d.Uint32()
		for i := range l.t.Opens.unfinished {
			l.t.Opens.unfinished[i] = d.Bool()
		}
	case keyClient:
		l.client(key, d)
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
		l.t.Delegations.recentRecalls[schema.Ino(binary.BigEndian.Uint64(key[1:]))] = d.Int64()
	case keyOverdue:
		l.t.Delegations.overdue[string(key[1:])] = d.Int64()
	case keyBudget:
		l.t.Budget.limit = int(d.Uint64())
	default:
		return Corrupt(key, "unknown table")
	}
	if err != nil {
		return err
	}
	if err := d.Err(); err != nil {
		return Corrupt(key, err.Error())
	}
	if d.Remaining() > 0 {
		return Corrupt(key, "trailing bytes")
	}
	return nil
}

func (l *loader) client(key []byte, d *xdr.Decoder) {
	c := &Client{id: ClientID(binary.BigEndian.Uint64(key[1:]))}
	c.owner = d.String(MaxStoredBytes)
	c.addr, c.ready = d.String(MaxStoredBytes), d.Bool()
	l.t.addClient(c)
	l.t.setLapsed(c, d.Int64())
	c.late = d.Bool()
}

func (l *loader) open(key []byte, d *xdr.Decoder) error {
	c := l.t.index.clients[ClientID(d.Uint64())]
	ino := schema.Ino(d.Uint64())
	o := &open{id: binary.BigEndian.Uint64(key[1:]), client: c, seqid: d.Uint32(), combos: uint16(d.Uint32())}
	o.owner, o.adopted, o.certainty = d.String(MaxStoredBytes), d.Bool(), certainty(d.Uint32())
	if c == nil || o.certainty > doubtful || d.Err() != nil {
		return Corrupt(key, "client not found, or invalid value")
	}
	l.t.Opens.addOpen(o, ino)
	return nil
}

func (l *loader) lock(key []byte, d *xdr.Decoder) error {
	o := l.t.Opens.byID[d.Uint64()]
	ownerID := d.Uint64()
	ls := &lockState{id: binary.BigEndian.Uint64(key[1:]), open: o, seqid: d.Uint32()}
	name := d.String(MaxStoredBytes)
	if o == nil || d.Err() != nil {
		return Corrupt(key, "open not found, or invalid value")
	}
	ls.owner = l.owners[ownerID]
	if ls.owner == nil {
		ls.owner = &lockOwner{id: ownerID, client: o.client, owner: name}
		l.owners[ownerID] = ls.owner
	}
	l.t.Opens.addLockState(ls)
	return nil
}

func (l *loader) lockRange(key []byte, d *xdr.Decoder) error {
	f := l.t.index.files[schema.Ino(binary.BigEndian.Uint64(key[1:]))]
	owner := l.owners[binary.BigEndian.Uint64(key[9:])]
	r := rangelock.Range{Start: binary.BigEndian.Uint64(key[17:]), End: d.Uint64()}
	write := d.Bool()
	if f == nil && owner != nil && owner.client.v3 != nil { // no client has the file open
		f = l.t.index.fileFor(schema.Ino(binary.BigEndian.Uint64(key[1:])))
	}
	if f == nil || owner == nil || r.End < r.Start {
		return Corrupt(key, "file or lock owner not found, or invalid range")
	}
	before := f.locks.Len()
	held := f.locks.Held(owner)
	f.locks.Lock(owner, r, write, nil)
	if f.locks.Len() != before+1 {
		return Corrupt(key, "overlapping ranges")
	}
	if owner.client.v3 != nil && !held {
		l.t.index.hold(owner, f, 1)
	}
	l.t.index.countRanges(owner.client, 1)
	return nil
}
