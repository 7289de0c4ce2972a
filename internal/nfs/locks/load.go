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
// It skips the records of each Protocol, which must load them afterward.
func (t *Table) Load(scan func(fn func(key, value []byte) error) error) error {
	*t = *NewTable(*t.limits)

	loader := loader{table: t, owners: make(map[uint64]*lockOwner), v3Clients: make(map[ClientID]*Client)}
	if err := scan(loader.record); err != nil {
		*t = *NewTable(*t.limits)
		return fmt.Errorf("load locks: %w", err)
	}
	return nil
}

// loader holds Load's temporary state.
type loader struct {
	table       *Table
	owners      map[uint64]*lockOwner // by ID
	v3Clients   map[ClientID]*Client  // NFSv3 clients
	previousKey []byte                // the previous key
}

// Corrupt returns an ErrCorrupt that says what is wrong with a record.
func Corrupt(key []byte, why string) error { return fmt.Errorf("%w: key %x: %s", ErrCorrupt, key, why) }

// keyBytes maps the first byte of a key to the key's length. Address keys vary in length.
var keyBytes = map[byte]int{
	keyMeta:         1,
	keyUnlogged:     1,
	keyBudget:       1,
	keyClient:       1 + 8,
	keyOpen:         1 + 8,
	keyLock:         1 + 8,
	keyWaiter:       1 + 8,
	keyV3Client:     1 + 8,
	keyV3Owner:      1 + 8,
	keyV3Share:      1 + 8,
	keyV3Waiter:     1 + 8,
	keyDelegation:   1 + 8,
	keyRecentRecall: 1 + 8,
	keyHistory:      1 + 8,
	keyRange:        1 + 8 + 8 + 8,
}

// keyNumber returns the number in a key that recordWriter.numberKey has built.
func keyNumber(key []byte) uint64 { return binary.BigEndian.Uint64(key[1:]) }

// record loads one key and value.
func (l *loader) record(key, value []byte) error {
	if bytes.Compare(key, l.previousKey) <= 0 {
		return Corrupt(key, "out of order")
	}
	l.previousKey = append(l.previousKey[:0], key...)

	// These records belong to a Protocol, which loads them itself.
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
		l.table.records.nextCounter = d.Uint64()
	case keyUnlogged:
		l.table.Opens.unloggedAllowed = d.Bool()
		l.table.Opens.generation = d.Uint32()
		for i := range l.table.Opens.unfinished {
			l.table.Opens.unfinished[i] = d.Bool()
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
		l.table.Delegations.recentRecalls[schema.Ino(keyNumber(key))] = d.Int64()
	case keyHistory:
		l.table.index.history.load(key, d)
	case keyOverdue:
		l.table.Delegations.overdueAtByAddr[string(key[1:])] = d.Int64()
	case keyBudget:
		l.table.Budget.limitBytes = int(d.Uint64())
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
	client := &Client{id: ClientID(keyNumber(key))}
	client.owner = d.String(MaxStoredBytes)
	client.addr = d.String(MaxStoredBytes)
	client.ready = d.Bool()
	lapsedAt := d.Int64()
	client.ignoredRecall = d.Bool()

	l.table.addClient(client)
	l.table.setLapsed(client, lapsedAt)
}

func (l *loader) open(key []byte, d *xdr.Decoder) error {
	client := l.table.index.clients[ClientID(d.Uint64())]
	ino := schema.Ino(d.Uint64())
	open := &open{
		id:            keyNumber(key),
		client:        client,
		seqid:         d.Uint32(),
		shareModeBits: uint16(d.Uint32()),
		owner:         d.String(MaxStoredBytes),
		adopted:       d.Bool(),
		certainty:     certainty(d.Uint32()),
	}
	if client == nil || open.certainty > doubtful || d.Err() != nil {
		return Corrupt(key, "client not found, or invalid value")
	}

	l.table.Opens.addOpen(open, ino)
	return nil
}

func (l *loader) lock(key []byte, d *xdr.Decoder) error {
	open := l.table.Opens.byID[d.Uint64()]
	ownerID := d.Uint64()
	state := &lockState{id: keyNumber(key), open: open, seqid: d.Uint32()}
	name := d.String(MaxStoredBytes)
	if open == nil || d.Err() != nil {
		return Corrupt(key, "open not found, or invalid value")
	}

	// An NFSv4 lock owner has no record of its own. Its first lock state creates it.
	state.owner = l.owners[ownerID]
	if state.owner == nil {
		state.owner = &lockOwner{id: ownerID, client: open.client, name: name}
		l.owners[ownerID] = state.owner
	}
	l.table.Opens.addLockState(state)
	return nil
}

// lockRange loads a locked byte range. See recordWriter.rangeKey for the fields of its key.
func (l *loader) lockRange(key []byte, d *xdr.Decoder) error {
	ino := schema.Ino(keyNumber(key))
	owner := l.owners[binary.BigEndian.Uint64(key[1+8:])]
	byteRange := rangelock.Range{Start: binary.BigEndian.Uint64(key[1+8+8:]), End: d.Uint64()}
	write := d.Bool()

	// An NFSv3 lock needs no open, so it may be the first record that refers to its file.
	file := l.table.index.files[ino]
	isV3 := owner != nil && owner.client.isV3()
	if file == nil && isV3 {
		file = l.table.index.fileFor(ino)
	}
	if file == nil || owner == nil || byteRange.End < byteRange.Start {
		return Corrupt(key, "file or lock owner not found, or invalid range")
	}

	// An owner's stored ranges neither overlap nor merge, so each must add exactly one lock.
	before := file.locks.Len()
	firstOnFile := !file.locks.Held(owner)
	file.locks.Lock(owner, byteRange, write, nil /* changes */)
	if file.locks.Len() != before+1 {
		return Corrupt(key, "overlapping ranges")
	}

	// All of an NFSv3 owner's locks on a file count as one reference.
	if isV3 && firstOnFile {
		l.table.index.adjustV3Refs(owner, file, 1)
	}
	l.table.index.countRanges(owner.client, 1)
	return nil
}
