package diskstore

import (
	"bytes"
	"iter"
	"slices"
	"sync"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
)

// commitBuffer buffers the latest commits before they are written to Pebble. Most requests change
// the same few keys, such as the applied index, a session slot or a directory. Without this buffer,
// Pebble would keep every version of those keys and have to search past the old ones.
//
// The buffer holds only whole commits and is written in a single batch, so a crash still leaves a
// state that once existed.
type commitBuffer struct {
	// writeMu is the lock that must be held to change ops. It remains held during a Pebble write
	// stall, so readers do not take it.
	writeMu wait.Mutex
	bytes   int // bytes added since ops was last empty

	mu  sync.RWMutex
	ops []store.Op // OpSet and OpDelete, sorted by key; their bytes never change
	// bypassed is set while Pebble may have a commit that neither ops nor the spanCache has.
	bypassed bool
}

// Bounds of a commitBuffer.
const (
	recentKeys  = 256
	recentBytes = 256 << 10
)

// find returns the index in ops at which key is or would be, and whether it is there.
func (r *commitBuffer) find(key []byte) (int, bool) {
	return slices.BinarySearchFunc(r.ops, key, func(op store.Op, key []byte) int { return bytes.Compare(op.Key, key) })
}

// get returns the latest buffered change of a key, if any.
func (r *commitBuffer) get(key []byte) (store.Op, bool) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if i, ok := r.find(key); ok {
		return r.ops[i], true
	}
	return store.Op{}, false
}

// between returns the changes in [lo, hi). A nil hi means no upper bound. mu must be held.
func (r *commitBuffer) between(lo, hi []byte) []store.Op {
	from, _ := r.find(lo)
	to := len(r.ops)
	if hi != nil {
		to, _ = r.find(hi)
	}
	return slices.Clone(r.ops[from:max(from, to)]) // hi may precede lo
}

// add buffers ops, whose keys and values have size bytes in all. writeMu must be held.
func (r *commitBuffer) add(ops iter.Seq[store.Op], size int) {
	r.bytes += size

	r.mu.Lock()
	defer r.mu.Unlock()
	for op := range ops {
		if i, ok := r.find(op.Key); ok {
			r.ops[i] = op
		} else {
			r.ops = slices.Insert(r.ops, i, op)
		}
	}
}

func (r *commitBuffer) setBypassed(bypassed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.bypassed = bypassed
}

// copies yields copies of ops, whose keys and values have size bytes in all.
func copies(ops []store.Op, size int) iter.Seq[store.Op] {
	return func(yield func(store.Op) bool) {
		arena := make([]byte, 0, size)
		clone := func(b []byte) []byte {
			arena = append(arena, b...)
			return slices.Clip(arena[len(arena)-len(b):])
		}

		for _, op := range ops {
			copied := store.Op{Kind: op.Kind, Key: clone(op.Key), Value: clone(op.Value)}
			if !yield(copied) {
				return
			}
		}
	}
}

// write commits ops to the commitBuffer, or directly to Pebble if even an empty buffer cannot take
// them.
func (d *database) write(ops []store.Op) error {
	size := 0
	deletesRange := false
	for i := range ops {
		size += len(ops[i].Key) + len(ops[i].Value)
		if ops[i].Kind == store.OpDeleteRange {
			deletesRange = true
		}
	}

	buffer := &d.commitBuffer
	buffer.writeMu.Lock()
	defer buffer.writeMu.Unlock()

	// A failed database buffers nothing, so that commit reports the failure.
	fits := func() bool {
		hasRoom := len(buffer.ops)+len(ops) <= recentKeys && buffer.bytes+size <= recentBytes
		return hasRoom && !deletesRange && d.check() == nil
	}
	if !fits() {
		if err := d.drainBufferLocked(); err != nil {
			return err
		}
	}
	if fits() {
		buffer.add(copies(ops, size), size)
		return nil
	}

	// Scans must not use the span cache between Pebble's commit and the cache's update. The ops are
	// copied because commit retains them.
	buffer.setBypassed(true)
	defer buffer.setBypassed(false)
	copied := slices.AppendSeq(make([]store.Op, 0, len(ops)), copies(ops, size))
	return commit(d, copied)
}

// drainBuffer writes all buffered commits to Pebble.
func (d *database) drainBuffer() error {
	d.commitBuffer.writeMu.Lock()
	defer d.commitBuffer.writeMu.Unlock()
	return d.drainBufferLocked()
}

// drainBufferLocked is like drainBuffer for a caller that holds writeMu.
func (d *database) drainBufferLocked() error {
	buffer := &d.commitBuffer
	if len(buffer.ops) == 0 {
		return nil
	}
	// commit retains its argument, and the buffer's slice is reused.
	if err := commit(d, slices.Clone(buffer.ops)); err != nil {
		return err
	}

	buffer.mu.Lock()
	defer buffer.mu.Unlock()
	clear(buffer.ops)
	buffer.ops = buffer.ops[:0]
	buffer.bytes = 0
	return nil
}
