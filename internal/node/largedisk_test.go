package node_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
)

// stoppableStore is a store whose objects cannot be read or written while stopped is set.
type stoppableStore struct {
	store.Store
	stopped *atomic.Bool
}

func (s stoppableStore) await() {
	for s.stopped.Load() {
		time.Sleep(100 * time.Millisecond)
	}
}

func (s stoppableStore) WriteObject(id uint64, off int64, data []byte) error {
	s.await()
	return s.Store.WriteObject(id, off, data)
}

func (s stoppableStore) ReadObject(id uint64, off int64, buf []byte) error {
	s.await()
	return s.Store.ReadObject(id, off, buf)
}

// TestOnlyReadsWaitForLargeDisk stops the large disks of nodes with fast parts.
func TestOnlyReadsWaitForLargeDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		var stopped atomic.Bool
		defer stopped.Store(false)
		tune := nodetest.SmallLogs
		tune.Store = func(_ string, st store.Store) store.Store { return stoppableStore{st, &stopped} }
		c := newCluster(t, nodetest.Options{Fast: true, Tuning: tune})
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: c.Spec()}})
		c.AwaitInSync(3)
		client := c.Mount("4.1", "/data")
		content := []byte(text(t, 10<<10))
		c.MustWrite(client, "cold", content)

		stopped.Store(true)
		var reader sync.WaitGroup
		reader.Go(func() { c.MustRead(client, "cold", content) })
		time.Sleep(100 * time.Millisecond)
		began := time.Now()
		c.MustWrite(client, "beside", content)
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("a write beside a cold read took %v, want no wait", took)
		}
		stopped.Store(false)
		reader.Wait()

		stopped.Store(true)
		c.MustWrite(client, "unwritten", content)
		time.Sleep(30 * time.Second)
		c.ExpectAlert(c.Nodes[0], "disk-hangs")
		stopped.Store(false)
		c.MustRead(client, "unwritten", content)
	})
}
