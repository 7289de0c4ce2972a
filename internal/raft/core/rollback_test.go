package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
)

// files is the content of a node's disk at one point in time.
type files struct {
	log  *durabletest.MemLog
	meta *durable.Meta
	sm   durabletest.ToyState
}

// copyFiles copies a running node's directory, as a snapshot of its machine does.
func (n *simNode) copyFiles() files {
	m, _ := n.meta.Load()
	n.sm.Mu.Lock()
	defer n.sm.Mu.Unlock()
	l := n.log
	return files{
		log:  &durabletest.MemLog{State: l.State, Truncated: l.Truncated, TruncatedTerm: l.TruncatedTerm, List: slices.Clone(l.List)},
		meta: m, sm: n.sm.Durable,
	}
}

// rollBack stops a node and restores its earlier files.
func (n *simNode) rollBack(f files) {
	n.crash()
	n.log = &durabletest.MemLog{State: f.log.State, Truncated: f.log.Truncated, TruncatedTerm: f.log.TruncatedTerm, List: f.log.List}
	n.meta, n.sm = &durabletest.MemMeta{Saved: f.meta}, durabletest.NewToySM()
	n.sm.State = f.sm
	n.sm.Durable = f.sm
}

// rememberAcks persists the other members' acknowledged indexes, as a checkpoint does.
func (n *simNode) rememberAcks() {
	m, _ := n.meta.Load()
	m.Acked = n.core.Acked()
	_ = n.meta.Save(m)
}

// work runs client writes for d.
func (s *sim) work(d time.Duration) {
	for end := s.now + int64(d); s.now < end; {
		s.propose()
		s.run(20 * time.Millisecond)
	}
}

// TestRollback rolls a member back to a copy of its files, as a machine snapshot does, while the
// only other member that acknowledged the later entries is down. The third member must not be
// elected with its vote. When the other member returns, all entries are recovered.
func TestRollback(t *testing.T) {
	for seed := range seeds(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := calm(t, seed, 3)
			a := s.leader()
			b, c := s.nodes[a.id%3], s.nodes[(a.id+1)%3]
			monday := c.copyFiles()
			s.work(3 * time.Second)
			b.checkpoint()
			b.crash() // for an upgrade
			s.work(time.Second)
			c.rollBack(monday)
			a.crash()
			b.start()
			c.start()
			if s.until(5*time.Second, func() bool { return s.leader() != nil }) {
				t.Fatalf("node %d leads without what was acknowledged", s.leader().id)
			}
			if st := c.core.Status(c.clock()); !st.RolledBack {
				t.Errorf("the one that was set back does not know it: %+v", st)
			}
			a.start()
			s.settle()
			if st := c.core.Status(c.clock()); st.RolledBack || st.Recovering {
				t.Errorf("it has everything, and does not count yet: %+v", st)
			}
		})
	}
}

// TestRollbackWhileOthersWork rolls a member back under a leader that still has its old progress.
// The member recovers the entries and counts again afterwards.
func TestRollbackWhileOthersWork(t *testing.T) {
	for seed := range seeds(20) {
		s := calm(t, seed, 3)
		c := s.nodes[s.leader().id%3]
		before := c.copyFiles()
		s.work(time.Second)
		c.rollBack(before)
		c.start()
		s.work(2 * time.Second)
		if st := c.core.Status(c.clock()); st.RolledBack || st.Recovering {
			t.Fatalf("seed %d: it does not catch up: %+v", seed, st)
		}
		s.leader().crash()
		if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatalf("seed %d: it does not count", seed)
		}
		s.settle()
		if s.doubts > 0 {
			t.Errorf("seed %d: something may be missing, it says, and most have everything", seed)
		}
	}
}

// TestAllRolledBack rolls each member back to a different point, as when a site is restored from
// snapshots. No member remembers more than the members have, so they continue from the newest
// state.
func TestAllRolledBack(t *testing.T) {
	for seed := range seeds(20) {
		s := calm(t, seed, 3)
		copies := map[*simNode]files{}
		for _, i := range s.rng.Perm(3) {
			s.work(3 * time.Second)
			s.nodes[i].checkpoint()
			copies[s.nodes[i]] = s.nodes[i].copyFiles()
		}
		newest := uint64(0)
		for _, f := range copies {
			newest = max(newest, f.log.LastIndex())
		}
		s.work(time.Second)
		for _, n := range s.nodes {
			n.rollBack(copies[n])
		}
		s.run(time.Second) // a heartbeat still in flight would carry newer acknowledged indexes
		// Entries that no member has anymore cannot be checked.
		s.acked = 0
		clear(s.truth)
		clear(s.ready)
		for _, n := range s.nodes {
			n.start()
		}
		if !s.until(10*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatalf("seed %d: no member leads", seed)
		}
		if l := s.leader(); l.core.last < newest {
			t.Errorf("seed %d: node %d leads with %d entries, another had %d", seed, l.id, l.core.last, newest)
		}
		s.settle()
	}
}

// TestAhead lets two members continue without entries that the third acknowledged, because the
// rollback of one of them was undetectable. The third member keeps its data and reports the
// divergence.
func TestAhead(t *testing.T) {
	s := calm(t, 3, 3)
	a := s.leader()
	b, c := s.nodes[a.id%3], s.nodes[(a.id+1)%3]
	b.crash()
	monday := c.copyFiles()
	s.work(time.Second)
	c.rollBack(monday)
	a.crash()
	last := a.log.LastIndex()
	s.acked = 0
	clear(s.truth)
	b.start()
	c.start()
	if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("no member leads, although no member knows")
	}
	s.work(time.Second)
	a.start()
	if !s.until(5*time.Second, func() bool { return a.core.Status(a.clock()).Ahead }) {
		t.Fatalf("it does not say what it has: %+v", a.core.Status(a.clock()))
	}
	s.work(time.Second)
	if a.log.LastIndex() < last {
		t.Errorf("its log ends at %d, and did at %d", a.log.LastIndex(), last)
	}
}
