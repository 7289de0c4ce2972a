package node

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/storage/store"
)

// disks simulates the disks of a cluster's nodes, which the test can make hang.
type disks struct {
	mu   sync.Mutex
	hung map[string]hang // by data directory
}

// hang describes the operations that a disk blocks until it is released.
type hang struct {
	reads, writes bool
	release       chan struct{}
}

func (d *disks) hang(n *testNode, reads, writes bool) (release func()) {
	h := hang{reads, writes, make(chan struct{})}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.hung[n.dir] = h
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.hung, n.dir)
		close(h.release)
	})
}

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

func (s diskStore) Commit(b *store.Batch) error {
	s.disks.await(s.dir, func(h hang) bool { return h.writes })
	return s.Store.Commit(b)
}

func (s diskStore) ReadObject(id uint64, off int64, buf []byte) error {
	s.disks.await(s.dir, func(h hang) bool { return h.reads })
	return s.Store.ReadObject(id, off, buf)
}

// TestLeaderStalls hangs the leader's disk on one read, and on all writes of an entry. Another node
// takes over and reports why. The hung node still reports its status, releases its role and stops.
func TestLeaderStalls(t *testing.T) {
	long(t)
	for _, tc := range []struct {
		name          string
		reads, writes bool
		why           string
	}{
		{"one read, while others are answered", true, false, "a request has waited for"},
		{"all that changes", false, true, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			checkGoroutines(t)
			d := &disks{hung: map[string]hang{}}
			tuned := testTuning
			tuned.store = func(dir string, st store.Store) store.Store { return diskStore{st, d, dir} }
			c := newCluster(t, clusterOptions{tuning: tuned}).startAll()
			content := []byte(text(300 << 10))
			cl := c.mount("4", "/data")
			c.mustWrite(cl, "big", content)
			w := c.workload()
			c.busy(w, 100)

			bad := c.leader()
			release := d.hang(bad, tc.reads, tc.writes)
			defer release()
			from := time.Now()
			c.mustRead(cl, "big", content)
			c.mustWrite(cl, "new", content)
			waited := time.Since(from)
			t.Logf("a client waited %v", waited)
			if waited > 10*time.Second { // 3 s on an idle machine
				t.Errorf("a client waited %v", waited)
			}
			if now := c.leader(); now == bad {
				t.Errorf("node %s leads on", bad.name)
			}
			if _, _, err := c.view(bad); err != nil {
				t.Errorf("the node that hangs does not say how it is: %v", err)
			}
			// The stall is part of the outage, although the node kept sending heartbeats.
			c.reported(c.leader(), func(f api.Failover) bool {
				return f.From == bad.name && !f.Planned && (tc.reads || f.Outage > 150*time.Millisecond)
			})
			if tc.why != "" {
				c.event(tc.why)
			}
			c.busy(w, 100)

			// Resources held open by a hung disk must not keep a node from releasing the address.
			stopped := make(chan error, 1)
			bad.cancel()
			go func() { stopped <- c.ended(bad) }()
			c.busy(w, 100)
			release()
			if err := <-stopped; err != nil {
				t.Errorf("node %s: %v", bad.name, err)
			}
			c.start(bad)
			c.verify(w)
			c.equal()
		})
	}
}

// event waits until the cluster has an event with the given text.
func (c *testCluster) event(text string) {
	c.t.Helper()
	await(c.t, testTimeout, func() bool {
		limited, cancel := context.WithTimeout(c.context(), testTimeout)
		defer cancel()
		s, err := c.leader().api().State(limited)
		if err != nil {
			return false
		}
		for _, e := range s.Events {
			if strings.Contains(e.Text, text) {
				return true
			}
		}
		return false
	}, func() string { return "no event says " + text })
}
