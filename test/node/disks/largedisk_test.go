package disks

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
)

// diskSwitch stops and resumes disks.
type diskSwitch struct {
	stopped atomic.Bool
	changes wait.Changes
	// heldRead is signaled by a read that finds its disk stopped.
	heldRead chan struct{}
}

func (d *diskSwitch) stop() { d.stopped.Store(true) }

func (d *diskSwitch) resume() {
	d.stopped.Store(false)
	d.changes.Signal()
}

func (d *diskSwitch) await() {
	running := func() bool { return !d.stopped.Load() }
	_ = d.changes.Until(context.Background(), running) // the context never ends
}

// stoppableStore is a store whose objects cannot be read or written while its disk is stopped.
type stoppableStore struct {
	store.Store
	*diskSwitch
}

func (s stoppableStore) WriteObject(id uint64, off int64, data []byte) error {
	s.await()
	return s.Store.WriteObject(id, off, data)
}

func (s stoppableStore) ReadObject(id uint64, off int64, buf []byte) error {
	if s.stopped.Load() {
		wait.Notify(s.heldRead)
	}
	s.await()
	return s.Store.ReadObject(id, off, buf)
}

// TestOnlyReadsWaitForLargeDisk stops the large disks of nodes with fast parts.
func TestOnlyReadsWaitForLargeDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		disks := &diskSwitch{heldRead: make(chan struct{}, 1)}
		defer disks.resume()
		tune := nodetest.SmallLogs
		tune.Store = func(_, _ string, st store.Store) store.Store { return stoppableStore{st, disks} }
		c := nodetest.New(t, nodetest.Options{Fast: true, Tuning: tune})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(3)
		client := c.Mount("4.1", "/data")
		content := []byte(nodetest.RandomText(t, 10<<10))
		c.MustWrite(client, "cold", content)

		disks.stop()
		var reader sync.WaitGroup
		reader.Go(func() { c.MustRead(client, "cold", content) })
		select {
		case <-disks.heldRead:
		case <-time.After(10 * time.Second):
			t.Error("the read has not reached the large disk, want it to wait there")
		}

		began := time.Now()
		c.MustWrite(client, "beside", content)
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("a write beside a cold read took %v, want no wait", took)
		}
		disks.resume()
		reader.Wait()

		disks.stop()
		c.MustWrite(client, "unwritten", content)
		time.Sleep(30 * time.Second) // a disk counts as hung only after this long
		c.ExpectAlert(c.Nodes[0], "disk-hangs")
		disks.resume()
		c.MustRead(client, "unwritten", content)
	})
}
