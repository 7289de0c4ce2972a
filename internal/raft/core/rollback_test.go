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
	meta, _ := n.meta.Load()

	l := n.log
	return files{
		log: &durabletest.MemLog{
			State:         l.State,
			Truncated:     l.Truncated,
			TruncatedTerm: l.TruncatedTerm,
			List:          slices.Clone(l.List),
		},
		meta: meta, sm: n.sm.Checkpointed(),
	}
}

// rollBack stops a node and restores its earlier files.
func (n *simNode) rollBack(image files) {
	n.crash()
	n.log = &durabletest.MemLog{
		State:         image.log.State,
		Truncated:     image.log.Truncated,
		TruncatedTerm: image.log.TruncatedTerm,
		List:          image.log.List,
	}
	n.meta = &durabletest.MemMeta{Saved: image.meta}
	n.sm = durabletest.NewToySM()
	n.sm.State = image.sm
	n.sm.Durable = image.sm
}

// rememberAcks persists the other members' acknowledged indexes, as a checkpoint does.
func (n *simNode) rememberAcks() {
	meta, _ := n.meta.Load()
	meta.Acked = n.core.Acked()
	_ = n.meta.Save(meta)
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
			group := calm(t, seed, 3)
			leader := group.leader()
			behind := group.nodes[leader.id%3]
			restored := group.nodes[(leader.id+1)%3]

			monday := restored.copyFiles()
			group.work(3 * time.Second)
			behind.checkpoint()
			behind.crash() // for an upgrade
			group.work(time.Second)

			restored.rollBack(monday)
			leader.crash()
			behind.start()
			restored.start()
			if group.until(5*time.Second, group.hasLeader) {
				t.Fatalf("node %d leads without what was acknowledged", group.leader().id)
			}
			if status := restored.core.Status(restored.clock()); !status.RolledBack {
				t.Errorf("the member that was rolled back has the status %+v, want RolledBack", status)
			}

			leader.start()
			group.settle()
			if status := restored.core.Status(restored.clock()); status.RolledBack || status.Recovering {
				t.Errorf("after catching up, the member has the status %+v, want neither RolledBack nor Recovering",
					status)
			}
		})
	}
}

// TestRollbackWhileOthersWork rolls a member back under a leader that still has its old progress.
// The member recovers the entries and counts again afterwards.
func TestRollbackWhileOthersWork(t *testing.T) {
	for seed := range seeds(20) {
		group := calm(t, seed, 3)
		restored := group.nodes[group.leader().id%3]
		before := restored.copyFiles()
		group.work(time.Second)

		restored.rollBack(before)
		restored.start()
		group.work(2 * time.Second)
		if status := restored.core.Status(restored.clock()); status.RolledBack || status.Recovering {
			t.Fatalf("seed %d: the member has the status %+v, want neither RolledBack nor Recovering", seed, status)
		}

		group.leader().crash()
		if !group.until(5*time.Second, group.hasLeader) {
			t.Fatalf("seed %d: no member leads, so the vote of the recovered member does not count", seed)
		}
		group.settle()
		if group.doubts > 0 {
			t.Errorf("seed %d: got %d NoNewerReplica events, want none", seed, group.doubts)
		}
	}
}

// TestAllRolledBack rolls each member back to a different point, as when a site is restored from
// snapshots. No member remembers more than the members have, so they continue from the newest
// state.
func TestAllRolledBack(t *testing.T) {
	for seed := range seeds(20) {
		group := calm(t, seed, 3)
		copies := map[*simNode]files{}
		for _, i := range group.rng.Perm(3) {
			group.work(3 * time.Second)
			group.nodes[i].checkpoint()
			copies[group.nodes[i]] = group.nodes[i].copyFiles()
		}
		newest := uint64(0)
		for _, f := range copies {
			newest = max(newest, f.log.LastIndex())
		}

		group.work(time.Second)
		for _, node := range group.nodes {
			node.rollBack(copies[node])
		}
		group.run(time.Second) // a heartbeat still in flight would carry newer acknowledged indexes

		// Entries that no member has anymore cannot be checked.
		group.acked = 0
		clear(group.truth)
		clear(group.ready)
		for _, node := range group.nodes {
			node.start()
		}

		if !group.until(10*time.Second, group.hasLeader) {
			t.Fatalf("seed %d: no member leads", seed)
		}
		if leader := group.leader(); leader.core.lastIndex < newest {
			t.Errorf("seed %d: node %d leads with %d entries, another had %d",
				seed, leader.id, leader.core.lastIndex, newest)
		}
		group.settle()
	}
}

// TestAhead lets two members continue without entries that the third acknowledged, because the
// rollback of one of them was undetectable. The third member keeps its data and reports the
// divergence.
func TestAhead(t *testing.T) {
	group := calm(t, 3, 3)
	leader := group.leader()
	behind := group.nodes[leader.id%3]
	restored := group.nodes[(leader.id+1)%3]

	behind.crash()
	monday := restored.copyFiles()
	group.work(time.Second)
	restored.rollBack(monday)
	leader.crash()
	last := leader.log.LastIndex()

	group.acked = 0
	clear(group.truth)
	behind.start()
	restored.start()
	if !group.until(5*time.Second, group.hasLeader) {
		t.Fatal("no member leads, although none can know of the rollback")
	}

	group.work(time.Second)
	leader.start()
	if !group.until(5*time.Second, func() bool { return leader.core.Status(leader.clock()).Ahead }) {
		t.Fatalf("the former leader has the status %+v, want Ahead", leader.core.Status(leader.clock()))
	}

	group.work(time.Second)
	if leader.log.LastIndex() < last {
		t.Errorf("the former leader's log ends at %d, want at least %d as before", leader.log.LastIndex(), last)
	}
}
