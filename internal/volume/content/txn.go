package content

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/storage/store"
)

// Records is the metadata that a Txn reads. store.Store implements it.
type Records interface {
	Get(key []byte) ([]byte, error)
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}

// Packs is the log that stores the payloads of large writes. *wal.Log implements it.
type Packs interface {
	// Locate returns the pack that holds an entry's payload, and the payload's offset in it.
	Locate(index uint64) (pack uint64, off int64, ok bool)
	// Holds reports whether the log may still read or extend a pack. Once it has returned false
	// for a pack, it always does.
	Holds(pack uint64) bool
	// PackPath returns the path of a pack that the log holds.
	PackPath(pack uint64) string
}

// NoPacks is the Packs of a volume without a log.
type NoPacks struct{}

// Locate implements Packs.
func (NoPacks) Locate(uint64) (uint64, int64, bool) { return 0, 0, false }

// Holds implements Packs.
func (NoPacks) Holds(uint64) bool { return false }

// PackPath implements Packs.
func (NoPacks) PackPath(uint64) string { return "" }

// Txn reads the records of files and collects changes to them, which its own reads see. The first
// error is kept (Err), and later calls then return arbitrary results. A Txn is not safe for
// concurrent use.
type Txn struct {
	// Ops lists the changes to objects, which the caller must carry out in order.
	Ops []Op
	// Missing is the number of blocks that this replica has not received.
	Missing uint64
	// Patched is set if a patch was stored.
	Patched bool
	// OnWrite, if not nil, is called for each change to the bytes of a block, not counting patches.
	OnWrite func(file, off uint64, data []byte)

	records Records
	packs   Packs
	index   uint64
	fence   int        // see Fence
	points  []store.Op // OpSet and OpDelete, sorted by key
	ranges  []store.Op // OpDeleteRange; points take precedence
	err     error

	placeBuf []place        // see places
	keyBuf   [keyBytes]byte // saves each lookup of a chunk an allocation
}

// Begin resets t. index is the entry that makes the changes, and missing is the value of Missing
// that the records hold (LoadMissing).
func (t *Txn) Begin(records Records, packs Packs, index, missing uint64) {
	clear(t.points)
	clear(t.Ops)
	*t = Txn{records: records, packs: packs, index: index, Missing: missing, points: t.points[:0], Ops: t.Ops[:0], placeBuf: t.placeBuf}
}

// Err returns the first error.
func (t *Txn) Err() error { return t.err }

// Changes returns the number of records that t changes.
func (t *Txn) Changes() int { return len(t.points) + len(t.ranges) }

// Publish appends the changes of records to b.
func (t *Txn) Publish(b *store.Batch) { b.Ops = append(append(b.Ops, t.ranges...), t.points...) }

func (t *Txn) fail(err error) {
	if t.err == nil {
		t.err = err
	}
}

func (t *Txn) find(key []byte) (int, bool) {
	return slices.BinarySearchFunc(t.points, key, func(op store.Op, key []byte) int { return bytes.Compare(op.Key, key) })
}

func (t *Txn) change(op store.Op) {
	if i, ok := t.find(op.Key); ok {
		t.points[i] = op
	} else {
		t.points = slices.Insert(t.points, i, op)
	}
}

func (t *Txn) set(key, value []byte) { t.change(store.Op{Kind: store.OpSet, Key: key, Value: value}) }

func (t *Txn) delete(key []byte) { t.change(store.Op{Kind: store.OpDelete, Key: key}) }

// fewKeys is the number of keys up to which deleteRange deletes them one by one. A range deletion
// slows down all reads until it is compacted away.
const fewKeys = 64

// deleteRange deletes the keys in [lo, hi).
func (t *Txn) deleteRange(lo, hi []byte) {
	var keys [][]byte
	t.scan(lo, hi, func(key, _ []byte) bool {
		keys = append(keys, bytes.Clone(key))
		return len(keys) <= fewKeys
	})
	if len(keys) <= fewKeys {
		for _, key := range keys {
			t.delete(key)
		}
		return
	}
	from, _ := t.find(lo)
	to, _ := t.find(hi)
	t.points = slices.Delete(t.points, from, to)
	t.ranges = append(t.ranges, store.Op{Kind: store.OpDeleteRange, Key: lo, Value: hi})
}

func (t *Txn) deleted(key []byte) bool {
	return slices.ContainsFunc(t.ranges, func(op store.Op) bool {
		return bytes.Compare(op.Key, key) <= 0 && bytes.Compare(key, op.Value) < 0
	})
}

// get returns the value of a key, or nil. No record has an empty value.
func (t *Txn) get(key []byte) []byte {
	if i, ok := t.find(key); ok {
		return t.points[i].Value
	}
	if t.err != nil || t.deleted(key) {
		return nil
	}
	b, err := t.records.Get(key)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		t.fail(fmt.Errorf("read the record %x: %w", key, err))
	}
	return b
}

// scan calls fn for the keys in [lo, hi) until it returns false. fn must not change t.
func (t *Txn) scan(lo, hi []byte, fn func(key, value []byte) bool) {
	if t.err != nil || bytes.Compare(lo, hi) >= 0 {
		return
	}
	from, _ := t.find(lo)
	to, _ := t.find(hi)
	newer, more := t.points[from:to], true
	next := func() {
		op := newer[0]
		newer, more = newer[1:], op.Kind == store.OpDelete || fn(op.Key, op.Value)
	}
	err := t.records.Scan(lo, hi, func(key, value []byte) bool {
		for more && len(newer) > 0 && bytes.Compare(newer[0].Key, key) < 0 {
			next()
		}
		switch {
		case !more:
		case len(newer) > 0 && bytes.Equal(newer[0].Key, key):
			next()
		case !t.deleted(key):
			more = fn(key, value)
		}
		return more
	})
	if err != nil {
		t.fail(fmt.Errorf("read the records from %x: %w", lo, err))
		return
	}
	for more && len(newer) > 0 {
		next()
	}
}

// number returns the value of a record that holds one u64, or 0 if there is no such record.
func (t *Txn) number(key []byte) uint64 {
	switch b := t.get(key); len(b) {
	case 0:
	case 8:
		return binary.BigEndian.Uint64(b)
	default:
		t.fail(corrupt("counter", key))
	}
	return 0
}

func (t *Txn) setNumber(key []byte, n uint64) { t.set(key, binary.BigEndian.AppendUint64(nil, n)) }
