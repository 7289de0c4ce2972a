package diskstore

import (
	"bytes"
	"slices"
	"sync"

	"holdfast/internal/storage/store"
)

// recent is what was committed last, and is not in Pebble yet. Most requests change the same few
// keys: the applied index, a session's slot, a folder. Pebble would keep each of their versions,
// and search past them. From here it gets the last one only.
//
// It gets whole commits, all in one batch. So a crash leaves a state that there was, as without.
type recent struct {
	// writing is held to change ops, also while Pebble lets writers wait. Readers do not need it.
	writing sync.Mutex
	bytes   int // of what was set since ops was empty

	mu  sync.RWMutex
	ops []store.Op // OpSet and OpDelete, sorted by key; their bytes never change
}

// Bounds of recent.
const (
	recentKeys  = 256
	recentBytes = 256 << 10
)

func (r *recent) find(key []byte) (int, bool) {
	return slices.BinarySearchFunc(r.ops, key, func(op store.Op, key []byte) int { return bytes.Compare(op.Key, key) })
}

// get returns the last change of a key, if it is here.
func (r *recent) get(key []byte) (store.Op, bool) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if i, ok := r.find(key); ok {
		return r.ops[i], true
	}
	return store.Op{}, false
}

// between returns the changes in [lo, hi); a nil hi is no bound. mu is held.
func (r *recent) between(lo, hi []byte) []store.Op {
	from, _ := r.find(lo)
	to := len(r.ops)
	if hi != nil {
		to, _ = r.find(hi)
	}
	return slices.Clone(r.ops[from:max(from, to)])
}

// add takes copies of ops. writing is held.
func (r *recent) add(ops []store.Op, size int) {
	r.bytes += size
	room := make([]byte, 0, size)
	keep := func(b []byte) []byte {
		room = append(room, b...)
		return slices.Clip(room[len(room)-len(b):])
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, op := range ops {
		op.Key, op.Value = keep(op.Key), keep(op.Value)
		if i, ok := r.find(op.Key); ok {
			r.ops[i] = op
		} else {
			r.ops = slices.Insert(r.ops, i, op)
		}
	}
}

// write commits ops.
func (d *database) write(ops []store.Op) error {
	size, ranges := 0, false
	for i := range ops {
		size += len(ops[i].Key) + len(ops[i].Value)
		ranges = ranges || ops[i].Kind == store.OpDeleteRange
	}
	r := &d.recent
	r.writing.Lock()
	defer r.writing.Unlock()
	if !ranges && len(r.ops)+len(ops) <= recentKeys && r.bytes+size <= recentBytes && d.check() == nil {
		r.add(ops, size)
		return nil
	}
	if err := d.handOnLocked(); err != nil {
		return err
	}
	return commit(d, ops)
}

// handOn gives Pebble all that was committed.
func (d *database) handOn() error {
	d.recent.writing.Lock()
	defer d.recent.writing.Unlock()
	return d.handOnLocked()
}

func (d *database) handOnLocked() error {
	r := &d.recent
	if len(r.ops) == 0 {
		return nil
	}
	if err := commit(d, r.ops); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.ops)
	r.ops, r.bytes = r.ops[:0], 0
	return nil
}
