package replica

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// files are what a node's disk holds at one moment.
type files struct {
	log  *memLog
	meta *Meta
	sm   toyState
}

// copyFiles copies a node's folder while it runs, as a snapshot of its machine does.
func (n *simNode) copyFiles() files {
	m, _ := n.meta.Load()
	n.sm.mu.Lock()
	defer n.sm.mu.Unlock()
	l := n.log
	return files{
		log:  &memLog{hs: l.hs, trunc: l.trunc, term: l.term, entries: slices.Clone(l.entries)},
		meta: m, sm: n.sm.durable.clone(),
	}
}

// setBack ends a node, and gives it its files of an earlier moment.
func (n *simNode) setBack(f files) {
	n.crash()
	n.log = &memLog{hs: f.log.hs, trunc: f.log.trunc, term: f.log.term, entries: f.log.entries}
	n.meta, n.sm = &memMeta{m: f.meta}, newToySM()
	n.sm.state, n.sm.durable = f.sm, f.sm.clone()
}

// rememberAcks is what a checkpoint does for the other members.
func (n *simNode) rememberAcks() {
	m, _ := n.meta.Load()
	m.Acked = n.core.Acked()
	_ = n.meta.Save(m)
}

// work has clients write for a while.
func (s *sim) work(d time.Duration) {
	for end := s.now + int64(d); s.now < end; {
		s.propose()
		s.run(20 * time.Millisecond)
	}
}

// TestSetBack sets a member back to a copy of its files, as a snapshot of its machine does, when
// the one that has acknowledged the rest with it is off. The third must not lead with its vote;
// when the other is there again, everything is.
func TestSetBack(t *testing.T) {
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
			c.setBack(monday)
			a.crash()
			b.start()
			c.start()
			if s.until(5*time.Second, func() bool { return s.leader() != nil }) {
				t.Fatalf("node %d leads without what was acknowledged", s.leader().id)
			}
			if st := c.core.Status(c.clock()); !st.SetBack {
				t.Errorf("the one that was set back does not know it: %+v", st)
			}
			a.start()
			s.settle()
			if st := c.core.Status(c.clock()); st.SetBack || st.Recovering {
				t.Errorf("it has everything, and does not count yet: %+v", st)
			}
		})
	}
}

// TestSetBackWhileOthersWork sets a member back under a leader that believes in what it had. It
// gets that again, and counts from then on.
func TestSetBackWhileOthersWork(t *testing.T) {
	for seed := range seeds(20) {
		s := calm(t, seed, 3)
		c := s.nodes[s.leader().id%3]
		before := c.copyFiles()
		s.work(time.Second)
		c.setBack(before)
		c.start()
		s.work(2 * time.Second)
		if st := c.core.Status(c.clock()); st.SetBack || st.Recovering {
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

// TestAllSetBack sets all members back, each to another moment, as a site does that is restored
// from snapshots: nobody remembers more than they have, so they continue with the newest of them.
func TestAllSetBack(t *testing.T) {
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
			n.setBack(copies[n])
		}
		s.run(time.Second) // a heartbeat that is still on its way would remember more
		// What nobody has any more cannot be checked.
		s.acked = 0
		clear(s.truth)
		clear(s.ready)
		for _, n := range s.nodes {
			n.start()
		}
		if !s.until(10*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatalf("seed %d: nobody leads", seed)
		}
		if l := s.leader(); l.core.last < newest {
			t.Errorf("seed %d: node %d leads with %d entries, another had %d", seed, l.id, l.core.last, newest)
		}
		s.settle()
	}
}

// TestAhead has two members continue without what the third has acknowledged, as nobody could know
// that one of them was set back. The third keeps what it has, and says so.
func TestAhead(t *testing.T) {
	s := calm(t, 3, 3)
	a := s.leader()
	b, c := s.nodes[a.id%3], s.nodes[(a.id+1)%3]
	b.crash()
	monday := c.copyFiles()
	s.work(time.Second)
	c.setBack(monday)
	a.crash()
	last := a.log.LastIndex()
	s.acked = 0
	clear(s.truth)
	b.start()
	c.start()
	if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("nobody leads, although nobody knows")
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
