package store

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
)

// Mem is an in-memory Store with the same crash semantics as the disk store (see Crash). It has no
// background activity and no randomness, so simulations that use it are deterministic.
type Mem struct {
	// MayFlush, if not nil, reports whether the batch being committed could reach the disk before
	// the next one. It stands for diskstore.Options.BeforeFlush.
	MayFlush func() bool

	mu   sync.RWMutex
	root tree
	// crashRoots holds the metadata states that a crash may leave: the state at the last FlushMeta,
	// followed by some of the states after later commits. The current state is last, unless
	// MayFlush has ruled it out.
	crashRoots []tree

	objects       map[uint64]*memObject
	syncedObjects map[uint64]*memObject // state at the last SyncObjects, excluding the pending changes
	pendingOps    []objectOp            // changes since then, oldest first
	pendingBytes  int
}

const (
	// memCrashRoots and memPendingBytes bound the history that a Mem keeps for Crash if it is never
	// flushed. Beyond them, the crash roots are thinned out, and the older changes of objects count
	// as durable.
	memCrashRoots   = 512
	memPendingBytes = 32 << 20
	// memOpOverhead is what a pending change counts toward memPendingBytes besides its data.
	memOpOverhead = 64

	memTotalBytes = 1 << 41
)

var _ Store = (*Mem)(nil)

// NewMem returns an empty store.
func NewMem() *Mem {
	return &Mem{crashRoots: []tree{{}}, objects: map[uint64]*memObject{}, syncedObjects: map[uint64]*memObject{}}
}

// Crash simulates a power failure. It leaves the metadata of some commit at or after the last
// FlushMeta, and an arbitrary subset of the object changes since the last SyncObjects. Writes may
// be torn.
func (m *Mem) Crash(rnd *rand.Rand) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.root = m.crashRoots[rnd.IntN(len(m.crashRoots))]
	m.crashRoots = []tree{m.root}

	for _, op := range m.pendingOps {
		// One change in four is lost, one is torn if it can be, and the others survive.
		const lost, torn = 0, 1
		switch rnd.IntN(4) {
		case lost:
			continue
		case torn:
			if op.kind == objectWrite && len(op.data) > 1 {
				keptBytes := rnd.IntN(len(op.data)) + 1
				op.data = op.data[:keptBytes]
			}
		}
		op.apply(m.syncedObjects)
	}

	m.objects = make(map[uint64]*memObject, len(m.syncedObjects))
	for id, object := range m.syncedObjects {
		m.objects[id] = object.clone()
	}
	m.pendingOps = nil
	m.pendingBytes = 0
}

// Get implements Store.
func (m *Mem) Get(key []byte) ([]byte, error) {
	m.mu.RLock()
	root := m.root
	m.mu.RUnlock()

	value, ok := root.get(key)
	if !ok {
		return nil, ErrNotFound
	}
	if len(value) == 0 {
		return nil, nil
	}
	return value, nil
}

// GetCached implements Store. A Mem stands for a disk, so nothing counts as cached.
func (m *Mem) GetCached([]byte) ([]byte, error) { return nil, ErrNotCached }

// ScanCached implements Store. As for GetCached, nothing counts as cached.
func (m *Mem) ScanCached(lo, _ []byte, _ func(key, value []byte) bool) (rest []byte) {
	if lo == nil {
		return []byte{}
	}
	return lo
}

// Scan implements Store.
func (m *Mem) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	m.mu.RLock()
	root := m.root
	m.mu.RUnlock()
	root.scan(lo, hi, fn)
	return nil
}

// Stage implements Store.
func (m *Mem) Stage(b *Batch) error { return m.Commit(b) }

// Spill implements Store. It has nothing to do.
func (m *Mem) Spill() error { return nil }

// Commit implements Store.
func (m *Mem) Commit(b *Batch) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.root = m.root.apply(b)
	if m.MayFlush != nil && !m.MayFlush() {
		// This state cannot reach the disk, so no crash may leave it.
		return nil
	}

	m.crashRoots = append(m.crashRoots, m.root)
	if len(m.crashRoots) > memCrashRoots {
		m.thinLocked()
	}
	return nil
}

// thinLocked drops every other crash root, but neither the first nor the last.
func (m *Mem) thinLocked() {
	kept := m.crashRoots[:1]
	for i := 1; i < len(m.crashRoots)-1; i += 2 {
		kept = append(kept, m.crashRoots[i])
	}
	kept = append(kept, m.crashRoots[len(m.crashRoots)-1])
	clear(m.crashRoots[len(kept):])
	m.crashRoots = kept
}

// change applies op, and keeps it pending so that Crash can lose it. If more than memPendingBytes
// are pending, the older half of the changes becomes durable.
func (m *Mem) change(op objectOp) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	// The caller may reuse its buffer while the change is still pending.
	op.data = append([]byte(nil), op.data...)
	op.apply(m.objects)
	m.pendingOps = append(m.pendingOps, op)
	m.pendingBytes += len(op.data) + memOpOverhead

	if m.pendingBytes > memPendingBytes {
		half := len(m.pendingOps)/2 + 1 // at least one change
		for i := range m.pendingOps[:half] {
			m.pendingOps[i].apply(m.syncedObjects)
			m.pendingBytes -= len(m.pendingOps[i].data) + memOpOverhead
		}
		m.pendingOps = append([]objectOp(nil), m.pendingOps[half:]...)
	}
	return nil
}

// WriteObject implements Store.
func (m *Mem) WriteObject(id uint64, off int64, data []byte) error {
	return m.change(objectOp{kind: objectWrite, id: id, off: off, data: data})
}

// TruncateObject implements Store.
func (m *Mem) TruncateObject(id uint64, size int64) error {
	return m.change(objectOp{kind: objectTruncate, id: id, end: size})
}

// PunchObject implements Store.
func (m *Mem) PunchObject(id uint64, off, length int64) error {
	return m.change(objectOp{kind: objectPunch, id: id, off: off, end: off + length})
}

// AllocateObject implements Store. It is a no-op, since memory need not be reserved.
func (m *Mem) AllocateObject(_ uint64, _, _ int64) error { return nil }

// RemoveObject implements Store.
func (m *Mem) RemoveObject(id uint64) error {
	return m.change(objectOp{kind: objectRemove, id: id})
}

// ReadObject implements Store.
func (m *Mem) ReadObject(id uint64, off int64, buf []byte) error {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if object := m.objects[id]; object != nil {
		object.read(off, buf)
	} else {
		clear(buf)
	}
	return nil
}

// SeekObject returns the first offset at or after off that lies in a hole if hole is true, or
// that holds data if hole is false. The end of the object counts as a hole. It returns
// ErrNoData if off is at or past the end, or if no data follows.
func (m *Mem) SeekObject(id uint64, off int64, hole bool) (int64, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	object := m.objects[id]
	if object == nil {
		return 0, ErrNoData
	}

	found := object.seek(off, hole)
	if found < 0 {
		return 0, ErrNoData
	}
	return found, nil
}

// ListObjects implements Store. It lists IDs in ascending order to keep callers deterministic.
func (m *Mem) ListObjects(fn func(id uint64) bool) error {
	m.mu.RLock()
	ids := slices.Sorted(maps.Keys(m.objects))
	m.mu.RUnlock()

	for _, id := range ids {
		if !fn(id) {
			break
		}
	}
	return nil
}

// ObjectBytes returns the space used by an object and whether the object exists.
func (m *Mem) ObjectBytes(id uint64) (bytes int64, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	object := m.objects[id]
	if object == nil {
		return 0, false
	}
	return int64(len(object.pages)) * pageBytes, true
}

// ReadObjectUncached implements Store.
func (m *Mem) ReadObjectUncached(id uint64, off int64, buf []byte) error {
	return m.ReadObject(id, off, buf)
}

// ShareObject implements Store by copying.
func (m *Mem) ShareObject(id uint64, off int64, data []byte, _ string) error {
	return m.WriteObject(id, off, data)
}

// ObjectLength implements Store.
func (m *Mem) ObjectLength(id uint64) (int64, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if object := m.objects[id]; object != nil {
		return object.size, nil
	}
	return 0, nil
}

// FlipObject flips a bit of an object to simulate bit rot, and reports whether there was data at
// off. The damage survives syncs and crashes until the byte is overwritten.
func (m *Mem) FlipObject(id uint64, off int64, bit uint) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.syncedObjects[id].flip(off, bit)
	return m.objects[id].flip(off, bit)
}

// SyncObjects implements Store.
func (m *Mem) SyncObjects(context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	for i := range m.pendingOps {
		m.pendingOps[i].apply(m.syncedObjects)
	}
	m.pendingOps = nil
	m.pendingBytes = 0
	return nil
}

// FlushMeta implements Store.
func (m *Mem) FlushMeta(context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.crashRoots = []tree{m.root}
	return nil
}

// SnapshotMeta implements Store.
func (m *Mem) SnapshotMeta() (MetaSnapshot, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return memSnapshot{root: m.root}, nil
}

// Space implements Store. It always reports a large disk that is half empty.
func (m *Mem) Space() (free, total uint64, err error) { return memTotalBytes / 2, memTotalBytes, nil }

// Close implements Store. Committed data remains available to the next volume opened on m.
func (m *Mem) Close() error { return nil }

type memSnapshot struct{ root tree }

func (s memSnapshot) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	s.root.scan(lo, hi, fn)
	return nil
}

func (s memSnapshot) Close() error { return nil }
