package nodetest

import (
	"sync"
	"sync/atomic"
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/wal"
)

// NewClusterOnHangingDisks returns a cluster with a volume, and the disks that hold its copies.
func NewClusterOnHangingDisks(t *testing.T, roles []cluster.Role) (*Cluster, *HangingDisks) {
	hanging := &HangingDisks{hung: map[string]hang{}}
	tuning := SmallLogs
	tuning.Store = func(dir, _ string, inner store.Store) store.Store {
		return hangingStore{inner, hanging, dir}
	}
	return NewWithVolume(t, Options{Roles: roles, Tuning: tuning}), hanging
}

// HangingDisks simulates the disks of a cluster's nodes, which the test can make hang.
type HangingDisks struct {
	mu   sync.Mutex
	hung map[string]hang // by data directory
	// InSecondStage makes writes hang after their entries have been executed.
	InSecondStage atomic.Bool
}

// hang describes the operations that a disk blocks until it is released.
type hang struct {
	reads, writes bool
	release       chan struct{}
}

// Hang blocks the reads or the writes of a node's disk until release is called.
func (d *HangingDisks) Hang(n *Node, reads, writes bool) (release func()) {
	h := hang{reads: reads, writes: writes, release: make(chan struct{})}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hung[n.Dir] = h

	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.hung, n.Dir)
		close(h.release)
	})
}

// await blocks while the disk of dir has a hang that the given function selects.
func (d *HangingDisks) await(dir string, hangs func(hang) bool) {
	d.mu.Lock()
	h, ok := d.hung[dir]
	d.mu.Unlock()

	if ok && hangs(h) {
		<-h.release
	}
}

// hangingStore is a store on a simulated disk.
type hangingStore struct {
	store.Store
	disks *HangingDisks
	dir   string
}

// Stage implements store.Store.
func (s hangingStore) Stage(b *store.Batch) error {
	s.disks.await(s.dir, func(h hang) bool { return h.writes && !s.disks.InSecondStage.Load() })
	return s.Store.Stage(b)
}

// Spill implements store.Store.
func (s hangingStore) Spill() error {
	s.disks.await(s.dir, func(h hang) bool { return h.writes && s.disks.InSecondStage.Load() })
	return s.Store.Spill()
}

// ReadObject implements store.Store.
func (s hangingStore) ReadObject(id uint64, off int64, buf []byte) error {
	s.disks.await(s.dir, func(h hang) bool { return h.reads })
	return s.Store.ReadObject(id, off, buf)
}

// SystemDisk simulates the disk of a node's cluster log. While it hangs, the node stays behind in
// that log, and keeps up with its volumes. The zero value works.
type SystemDisk struct {
	mu      sync.Mutex
	release chan struct{} // nil unless the disk hangs
}

// Hang blocks all writes until Release is called or the node ends.
func (d *SystemDisk) Hang() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.release == nil {
		d.release = make(chan struct{})
	}
}

// Release lets the writes go on.
func (d *SystemDisk) Release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.release != nil {
		close(d.release)
		d.release = nil
	}
}

// Hangs reports whether writes are blocked.
func (d *SystemDisk) Hangs() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.release != nil
}

// hangingLog is a log on a SystemDisk.
type hangingLog struct {
	durable.Log
	disk *SystemDisk
}

// Append implements durable.Log.
func (l hangingLog) Append(batch wal.Batch) error {
	l.disk.mu.Lock()
	release := l.disk.release
	l.disk.mu.Unlock()

	if release != nil {
		<-release
	}
	return l.Log.Append(batch)
}
