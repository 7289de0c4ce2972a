package store

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// Reader is the metadata that an Overlay reads. Store implements it.
type Reader interface {
	Get(key []byte) ([]byte, error)
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}

// Overlay collects changes to metadata, which its own reads see. No value may be empty, because Get
// returns nil for a missing key. The first error is kept (Err), after which Scan finds nothing, and
// Get only the overlay's own changes. Many changes should come in the order of their keys, or else
// inserting them takes quadratic time. An Overlay is not safe for concurrent use.
type Overlay struct {
	base           Reader
	pointOps       []Op // OpSet and OpDelete, sorted by key
	rangeDeletions []Op // OpDeleteRange; pointOps take precedence
	err            error
}

// Reset drops all changes, and makes o read from base.
func (o *Overlay) Reset(base Reader) {
	clear(o.pointOps)
	*o = Overlay{base: base, pointOps: o.pointOps[:0]}
}

// Err returns the first error.
func (o *Overlay) Err() error { return o.err }

// Fail records err, unless it is nil or there is an earlier error.
func (o *Overlay) Fail(err error) {
	if o.err == nil {
		o.err = err
	}
}

// Len returns the number of changes.
func (o *Overlay) Len() int { return len(o.pointOps) + len(o.rangeDeletions) }

// Publish appends the changes to b.
func (o *Overlay) Publish(b *Batch) {
	// The changes of single keys come last, because they take precedence.
	b.Ops = append(b.Ops, o.rangeDeletions...)
	b.Ops = append(b.Ops, o.pointOps...)
}

// find returns the index in pointOps at which key is or would be, and whether it is there.
func (o *Overlay) find(key []byte) (int, bool) {
	return slices.BinarySearchFunc(o.pointOps, key, func(op Op, key []byte) int { return bytes.Compare(op.Key, key) })
}

// change records an OpSet or an OpDelete, in place of any earlier one for the same key.
func (o *Overlay) change(op Op) {
	if i, ok := o.find(op.Key); ok {
		o.pointOps[i] = op
	} else {
		o.pointOps = slices.Insert(o.pointOps, i, op)
	}
}

// Set adds or replaces a key. It retains both slices.
func (o *Overlay) Set(key, value []byte) { o.change(Op{Kind: OpSet, Key: key, Value: value}) }

// Delete removes a key. It retains the slice.
func (o *Overlay) Delete(key []byte) { o.change(Op{Kind: OpDelete, Key: key}) }

// maxPointDeletions is the number of keys up to which DeleteRange deletes them one by one. A range
// deletion slows down all reads until it is compacted away.
const maxPointDeletions = 64

// DeleteRange deletes the keys in [lo, hi).
func (o *Overlay) DeleteRange(lo, hi []byte) {
	var keys [][]byte
	o.Scan(lo, hi, func(key, _ []byte) bool {
		keys = append(keys, bytes.Clone(key))
		return len(keys) <= maxPointDeletions
	})

	if len(keys) <= maxPointDeletions {
		for _, key := range keys {
			o.Delete(key)
		}
		return
	}

	// Earlier changes of single keys in the range must go, because they would take precedence.
	from, _ := o.find(lo)
	to, _ := o.find(hi)
	o.pointOps = slices.Delete(o.pointOps, from, to)
	o.rangeDeletions = append(o.rangeDeletions, Op{Kind: OpDeleteRange, Key: lo, Value: hi})
}

// inDeletedRange reports whether key lies in a deleted range.
func (o *Overlay) inDeletedRange(key []byte) bool {
	return slices.ContainsFunc(o.rangeDeletions, func(op Op) bool {
		return bytes.Compare(op.Key, key) <= 0 && bytes.Compare(key, op.Value) < 0
	})
}

// Get returns the value of a key, or nil. The caller must not change it.
func (o *Overlay) Get(key []byte) []byte {
	if i, ok := o.find(key); ok {
		return o.pointOps[i].Value // nil for a deletion
	}
	if o.err != nil || o.inDeletedRange(key) {
		return nil
	}

	value, err := o.base.Get(key)
	if err != nil && !errors.Is(err, ErrNotFound) {
		o.Fail(fmt.Errorf("read the record %x: %w", key, err))
	}
	return value
}

// Scan is like Store.Scan. fn must not change o.
func (o *Overlay) Scan(lo, hi []byte, fn func(key, value []byte) bool) {
	if o.err != nil || bytes.Compare(lo, hi) >= 0 {
		return
	}

	from, _ := o.find(lo)
	to, _ := o.find(hi)
	var err error
	if from == to && len(o.rangeDeletions) == 0 {
		err = o.base.Scan(lo, hi, fn)
	} else {
		err = o.scanMerged(lo, hi, o.pointOps[from:to], fn)
	}
	if err != nil {
		o.Fail(fmt.Errorf("read the records from %x: %w", lo, err))
	}
}

// scanMerged merges the overlay's changes into a scan of the base. newer holds those still to come.
func (o *Overlay) scanMerged(lo, hi []byte, newer []Op, fn func(key, value []byte) bool) error {
	more := true
	emitNewer := func() {
		op := newer[0]
		newer = newer[1:]
		if op.Kind != OpDelete {
			more = fn(op.Key, op.Value)
		}
	}

	err := o.base.Scan(lo, hi, func(key, value []byte) bool {
		for more && len(newer) > 0 && bytes.Compare(newer[0].Key, key) < 0 {
			emitNewer()
		}
		if !more {
			return false
		}

		superseded := len(newer) > 0 && bytes.Equal(newer[0].Key, key)
		if superseded {
			emitNewer()
		} else if !o.inDeletedRange(key) {
			more = fn(key, value)
		}
		return more
	})
	if err != nil {
		return err
	}

	// The remaining changes follow the last key of the base.
	for more && len(newer) > 0 {
		emitNewer()
	}
	return nil
}
