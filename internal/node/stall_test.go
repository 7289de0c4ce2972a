package node_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/storage/store"
	"holdfast/test/nodetest"
)

// disks simulates the disks of a cluster's nodes, which the test can make hang.
type disks struct {
	mu   sync.Mutex
	hung map[string]hang // by data directory
	// inSecondStage makes writes hang after their entries have been executed.
	inSecondStage atomic.Bool
}

// hang describes the operations that a disk blocks until it is released.
type hang struct {
	reads, writes bool
	release       chan struct{}
}

// hang blocks the reads or the writes of a node's disk until release is called.
func (d *disks) hang(n *nodetest.Node, reads, writes bool) (release func()) {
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
func (d *disks) await(dir string, hangs func(hang) bool) {
	d.mu.Lock()
	h, ok := d.hung[dir]
	d.mu.Unlock()

	if ok && hangs(h) {
		<-h.release
	}
}

// diskStore is a store on a simulated disk.
type diskStore struct {
	store.Store
	disks *disks
	dir   string
}

func (s diskStore) Stage(b *store.Batch) error {
	s.disks.await(s.dir, func(h hang) bool { return h.writes && !s.disks.inSecondStage.Load() })
	return s.Store.Stage(b)
}

func (s diskStore) Spill() error {
	s.disks.await(s.dir, func(h hang) bool { return h.writes && s.disks.inSecondStage.Load() })
	return s.Store.Spill()
}

func (s diskStore) ReadObject(id uint64, off int64, buf []byte) error {
	s.disks.await(s.dir, func(h hang) bool { return h.reads })
	return s.Store.ReadObject(id, off, buf)
}

// TestLeaderStalls hangs the leader's disk on one read, and on all writes of an entry. Another node
// takes over and reports why. The hung node still reports its status, releases its role and stops.
func TestLeaderStalls(t *testing.T) {
	for _, tc := range []struct {
		name          string
		reads, writes bool
		inSecondStage bool
		why           string
	}{
		{name: "one read, while others are answered", reads: true, why: "a request has waited for"},
		{name: "all that changes", writes: true},
		{name: "the writes that follow execution", writes: true, inSecondStage: true},
	} {
		nodetest.Subtest(t, tc.name, func(t *testing.T) {
			c, hanging := newClusterOnHangingDisks(t, nil)
			content := []byte(text(t, 300<<10))
			client := c.Mount("4", "/data")
			c.MustWrite(client, "big", content)
			workload := c.Workload()
			c.AwaitOps(workload, 100)

			bad := c.Leader()
			hanging.inSecondStage.Store(tc.inSecondStage)
			release := hanging.hang(bad, tc.reads, tc.writes)
			defer release()
			from := time.Now()
			c.MustRead(client, "big", content)
			c.MustWrite(client, "new", content)
			waited := time.Since(from)

			t.Logf("a client waited %v", waited)
			if waited > 4*time.Second {
				t.Errorf("a client waited %v, want at most 4s", waited)
			}
			if now := c.Leader(); now == bad {
				t.Errorf("node %s still leads with a hung disk, want another leader", bad.Name)
			}
			if _, _, err := c.View(bad); err != nil {
				t.Errorf("the status of the hung node: %v", err)
			}

			// The stall is part of the outage, although the node kept sending heartbeats.
			c.reported(c.Leader(), func(f api.Failover) bool {
				includesStall := tc.reads || f.Outage > 150*time.Millisecond
				return f.From == bad.Name && !f.Planned && includesStall
			})
			if tc.why != "" {
				c.event(tc.why)
			}
			c.AwaitOps(workload, 100)

			// Resources held open by a hung disk must not keep a node from releasing the address.
			stopped := make(chan error, 1)
			bad.Terminate()
			go func() { stopped <- c.AwaitExit(bad) }()
			c.AwaitOps(workload, 100)
			release()
			if err := <-stopped; err != nil {
				t.Errorf("node %s: %v", bad.Name, err)
			}

			c.Start(bad)
			c.Verify(workload)
			c.ExpectEqualReplicas()
		})
	}
}

// TestPausedNodeIsAvoided checks that the leader learns of a follower's pauses, and forgets them.
func TestPausedNodeIsAvoided(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		paused := c.Other(c.Leader())
		starvedNodes := func() (names []string) {
			_, volume, err := c.View(c.Leader())
			c.Must(err)
			for _, replica := range volume.Replicas {
				if slices.ContainsFunc(replica.Reasons, func(r api.Reason) bool { return r.Code == "starved" }) {
					names = append(names, replica.Node)
				}
			}
			return names
		}

		for range 3 {
			paused.Pause(time.Second)
			time.Sleep(2 * time.Second)
		}
		if got := starvedNodes(); !slices.Equal(got, []string{paused.Name}) {
			t.Errorf("after three pauses, the nodes %v are starved, want only %s", got, paused.Name)
		}

		time.Sleep(25 * time.Second)
		if got := starvedNodes(); len(got) > 0 {
			t.Errorf("long after the pauses, the nodes %v are starved, want none", got)
		}
	})
}

// event waits until the cluster has an event with the given text.
func (c *testCluster) event(text string) {
	c.T.Helper()
	nodetest.Await(c.T, func() bool {
		limited, cancel := context.WithTimeout(c.Context(), nodetest.Timeout)
		defer cancel()
		state, err := c.Leader().API().State(limited)
		if err != nil {
			return false
		}

		for _, e := range state.Events {
			if strings.Contains(e.Text, text) {
				return true
			}
		}
		return false
	}, func() string { return "no event says " + text })
}
