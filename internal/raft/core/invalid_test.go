package core

import (
	"errors"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/storage/wal"
)

// A member with an invalid state machine may be the only member with the newest entries, if the
// other member that had them lost its disk. It must lead until another member has them too, or the
// group stays leaderless forever. Found by package sim.
func TestInvalidStateMachineHoldsNewestEntries(t *testing.T) {
	for seed := range uint64(20) {
		s := newSim(t, seed, 3)
		if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatal("no leader")
		}
		lead := s.leader()
		behind := s.nodes[lead.id%3]
		lost := s.nodes[(lead.id+1)%3]
		load := func() {
			for range 10 {
				s.propose()
				s.run(20 * time.Millisecond)
			}
		}
		load()
		lead.checkpoint()
		if lead.log.FirstIndex() == 1 {
			t.Fatal("the log still begins at 1")
		}
		s.chaos = true
		s.isolate(behind)
		load()
		if lead.sm.Applied() <= behind.sm.Applied() {
			t.Fatal("the isolated node is not behind")
		}
		for _, n := range s.nodes {
			n.crash()
		}
		// Simulate a crash during an installation, and a replaced disk.
		lead.sm = durabletest.NewToySM()
		lost.log, lost.meta, lost.sm = &durabletest.MemLog{}, &durabletest.MemMeta{}, durabletest.NewToySM()
		s.settle()
	}
}

// A member with an invalid state machine has the longest log, because the leader crashed before it
// had stored what it had sent. The member must be elected although it could not apply a membership
// change. Found by package sim, seed 128168525347282.
func TestInvalidStateMachineMissesMembershipChange(t *testing.T) {
	s, lead := ledSim(t, 3)
	invalid := s.nodes[lead.id%3]
	removed := s.nodes[(lead.id+1)%3]
	invalid.checkpoint()
	invalid.crash()
	invalid.sm = durabletest.NewToySM() // a crash during an installation
	lead.unread = true
	invalid.start()
	for range 20 { // more entries than Raft hands out at once
		s.propose()
		s.run(20 * time.Millisecond)
	}
	s.want = []uint64{lead.id, invalid.id}
	s.run(time.Second)
	if !invalid.core.install.needed || lead.core.conf.Has(removed.id) || !invalid.core.conf.Has(removed.id) {
		t.Fatalf("the leader has %+v, the other member %+v", lead.core.conf, invalid.core.Status(invalid.clock()))
	}

	lead.hangs = true
	s.propose()
	s.run(20 * time.Millisecond)
	lead.appends = nil
	lead.crash()
	if lead.log.LastIndex() >= invalid.log.LastIndex() {
		t.Fatal("the leader has stored all its entries")
	}
	s.run(2 * time.Second)
	c := invalid.core
	if c.conf.Has(removed.id) {
		t.Fatalf("the member still counts on %v", c.conf.Voters)
	}
	if err := c.BeginInstall(invalid.clock(), lead.id, c.Term(), lead.sm.Applied()-1); !errors.Is(err, ErrSnapshotRefused) {
		t.Fatalf("a snapshot that does not cover the skipped entries is not refused: %v", err)
	}
	lead.hangs = false
	lead.unread = false
	s.settle()
}

// A leader with an invalid state machine commits the change that makes its only possible successor
// a voter. It must take note of that change, although it cannot apply entries.
func TestInvalidLeaderCommitsMembershipChange(t *testing.T) {
	s := calmWitness(t, 1)
	lead := s.leader()
	invalid := s.other(lead)
	s.work(time.Second)
	invalid.checkpoint()
	invalid.crash()
	invalid.sm = durabletest.NewToySM()
	lead.core.peer(invalid.id).snapshotRetryAt = lead.clock() + int64(time.Hour)
	invalid.start()
	s.run(time.Second)

	next := s.add(4)
	next.fresh = true
	next.start()
	s.want = []uint64{lead.id, next.id, theWitness}
	promotionSent := func() bool {
		c := lead.core
		return slices.Contains(c.conf.Learners, next.id) && c.pair.lastChangeIndex > c.applied && invalid.core.last == c.last
	}
	if !s.until(5*time.Second, promotionSent) || !invalid.core.install.needed {
		t.Fatalf("the leader has %+v, the other member %+v", lead.core.conf, invalid.core.Status(invalid.clock()))
	}
	s.chaos = true
	s.want = nil
	s.isolate(lead)
	lead.crash()
	if !s.until(10*time.Second, func() bool { return s.leader() == next }) {
		t.Errorf("the new member does not serve; the other one is %+v", invalid.core.Status(invalid.clock()))
	}
}

// A leader is lost while it sends a snapshot. Its successor does not know that the snapshot's last
// entry is committed, and cannot commit anything without the receiver, which can only continue with
// a snapshot that is at least as new. Found by package sim, seed 211743010141605.
func TestUnfinishedSnapshotIsAheadOfNextLeader(t *testing.T) {
	for name, restart := range map[string]bool{"the receiver keeps running": false, "the receiver restarts": true} {
		t.Run(name, func(t *testing.T) {
			s, lead := ledSim(t, 3)
			next := s.nodes[lead.id%3]
			receiver := s.nodes[(lead.id+1)%3]
			s.chaos = true
			s.isolate(receiver)
			for range 60 {
				s.propose()
				s.run(20 * time.Millisecond)
			}
			next.checkpoint()
			s.propose()
			s.until(time.Second, func() bool { return lead.core.applied == lead.core.last })
			part, err := lead.core.SnapshotMeta(lead.core.applied)
			if err != nil {
				t.Fatal(err)
			}
			s.isolate(lead)
			lead.crash()
			lead.lost = true
			s.members = []uint64{next.id, receiver.id}
			s.run(20 * time.Millisecond)
			if next.core.applied >= part.Index || next.log.FirstIndex() <= receiver.log.LastIndex()+1 {
				t.Fatalf("the next leader can serve the receiver: %+v", next.core.Status(next.clock()))
			}

			m, _ := receiver.meta.Load()
			m.Installing, receiver.sm = &part, durabletest.NewToySM()
			if err := errors.Join(receiver.meta.Save(m), receiver.core.BeginInstall(receiver.clock(), lead.id, part.Term, part.Index)); err != nil {
				t.Fatal(err)
			}
			if restart {
				receiver.crash()
			} else {
				receiver.core.EndInstall(receiver.clock(), lead.id, nil, 0, &part)
			}
			s.settle()
		})
	}
}

// A leader with a damaged replica cannot send the snapshots that the other members are waiting for,
// and cannot commit its own entries without those members. Although it is not serving, it must
// transfer leadership to a member that can. Found by package sim, seed 2961329089561.
func TestLowPriorityLeaderThatCannotCommit(t *testing.T) {
	for seed := range uint64(20) {
		s := newSim(t, seed, 5)
		if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatal("no leader")
		}
		load := func(n int) {
			for range n {
				s.propose()
				s.run(20 * time.Millisecond)
			}
		}
		load(10)
		at := s.leader().id
		node := func(i uint64) *simNode { return s.nodes[(at-1+i)%5] }
		damaged := node(0)
		whole := node(1)
		lost := node(2)
		behind := []*simNode{node(3), node(4)}
		s.chaos = true
		for _, n := range behind {
			s.isolate(n)
		}
		load(60)
		for _, n := range []*simNode{damaged, whole} {
			n.checkpoint()
			if n.log.FirstIndex() <= behind[0].log.LastIndex()+1 {
				t.Fatalf("the log of %d still has what those behind it lack", n.id)
			}
		}
		for _, n := range s.nodes {
			n.crash()
		}
		lost.lost = true // its disk has failed and has not been replaced yet
		s.members = slices.DeleteFunc(slices.Clone(s.members), func(id uint64) bool { return id == lost.id })
		damaged.unread = true
		s.chaos = false
		clear(s.cut)
		for _, n := range []*simNode{damaged, behind[0], behind[1]} {
			n.start()
		}
		damaged.core.SetLowPriority(true)
		leads := func() bool { return damaged.core.Status(damaged.clock()).Role == RoleLeader }
		if !s.until(5*time.Second, leads) {
			t.Fatal("the only one that has the newest entries does not lead")
		}
		s.settle()
		if leads() {
			t.Error("the damaged one leads on")
		}
	}
}

// validitySM is a ToySM that, like a volume, detects an unfinished installation and then cannot
// apply anything.
type validitySM struct {
	*durabletest.ToySM
	invalid bool
}

func (s *validitySM) Apply(index uint64, entry []byte) ([]byte, error) {
	if s.invalid {
		return nil, errors.New("the state is incomplete")
	}
	return s.ToySM.Apply(index, entry)
}

// A replica that crashes while installing its first snapshot has a log that starts at 1 and a state
// machine at 0, like a new replica. It must not apply its log to the leftover state.
func TestCrashDuringFirstInstallation(t *testing.T) {
	log, meta, sm := &durabletest.MemLog{}, &durabletest.MemMeta{}, &validitySM{ToySM: durabletest.NewToySM(), invalid: true}
	conf := durable.ConfState{Voters: []uint64{1, 2, 3}}
	if err := meta.Save(&durable.Meta{Files: durable.Files{Member: 1}, Conf: conf, Installing: &durable.SnapshotMeta{Index: 50, Term: 2, Conf: conf}}); err != nil {
		t.Fatal(err)
	}
	entries := []raftpb.Entry{{Index: 1, Term: 1, Data: []byte("12345678")}, {Index: 2, Term: 1, Data: []byte("12345678")}}
	if err := log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 1, Commit: 2}}); err != nil {
		t.Fatal(err)
	}
	start, err := load(durable.Config{ID: 1, Peers: durable.MemberIDs(conf.Voters), Log: log, Meta: meta, StateMachine: sm})
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(0, start)
	if err != nil {
		t.Fatal(err)
	}
	c.Tick(int64(20 * time.Millisecond))
	if out := c.Take(); len(out.Applies) > 0 || !c.Status(0).NeedsSnapshot {
		t.Errorf("%d applies are to be done; needs a snapshot: %v", len(out.Applies), c.Status(0).NeedsSnapshot)
	}
}

// This is the same case without a crash of the receiver: the sender dies while the first snapshot
// is being installed, and the next leader has the log from index 1.
func TestFailedFirstInstallation(t *testing.T) {
	log, meta, sm := &durabletest.MemLog{}, &durabletest.MemMeta{}, durabletest.NewToySM()
	conf := durable.ConfState{Voters: []uint64{1, 2, 3}}
	if err := meta.Save(&durable.Meta{Files: durable.Files{Member: 1}, Conf: conf}); err != nil {
		t.Fatal(err)
	}
	if err := log.Append(wal.Batch{HardState: raftpb.HardState{Term: 1}}); err != nil {
		t.Fatal(err)
	}
	start, err := load(durable.Config{ID: 1, Peers: durable.MemberIDs(conf.Voters), Log: log, Meta: meta, StateMachine: sm})
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(0, start)
	if err != nil {
		t.Fatal(err)
	}
	for _, begun := range []*durable.SnapshotMeta{nil, {Index: 50, Term: 5}} {
		if err := c.BeginInstall(1, 2, 5, 50); err != nil {
			t.Fatal(err)
		}
		c.EndInstall(2, 2, nil, sm.Applied(), begun)
		if got := c.Status(2).NeedsSnapshot; got != (begun != nil) {
			t.Errorf("the installation had begun: %t; needs a snapshot: %t", begun != nil, got)
		}
	}
}

// Between the end of an installation and the reset of the log, Meta.Installing is the only record
// of the installation. Another installation must not start and overwrite it. Found by package sim.
func TestInstallationWaitsForLogOfLastOne(t *testing.T) {
	log, meta, sm := &durabletest.MemLog{}, &durabletest.MemMeta{}, durabletest.NewToySM()
	conf := durable.ConfState{Voters: []uint64{1, 2, 3}}
	if err := errors.Join(meta.Save(&durable.Meta{Files: durable.Files{Member: 1}, Conf: conf}), log.Append(wal.Batch{HardState: raftpb.HardState{Term: 5}})); err != nil {
		t.Fatal(err)
	}
	start, err := load(durable.Config{ID: 1, Peers: durable.MemberIDs(conf.Voters), Log: log, Meta: meta, StateMachine: sm})
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(0, start)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.BeginInstall(1, 2, 5, 50); err != nil {
		t.Fatal(err)
	}
	c.EndInstall(2, 2, &durable.SnapshotMeta{Index: 50, Term: 5, Conf: conf}, 50, nil)
	out := c.Take()
	if len(out.Appends) == 0 || out.Appends[0].Snapshot == nil {
		t.Fatalf("the log is not reset: %+v", out)
	}
	if err := c.BeginInstall(3, 2, 5, 60); !errors.Is(err, ErrSnapshotRefused) {
		t.Errorf("another installation begins: %v", err)
	}
	if err := log.Reset(50, 5); err != nil {
		t.Fatal(err)
	}
	for i := range out.Appends {
		c.AppendDone(4, &out.Appends[i])
	}
	if err := c.BeginInstall(5, 2, 5, 60); err != nil {
		t.Error(err)
	}
}

// ledSim returns a group of n members with a leader and some entries.
func ledSim(t *testing.T, n int) (*sim, *simNode) {
	t.Helper()
	s := newSim(t, 1, n)
	if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("no leader")
	}
	for range 10 {
		s.propose()
		s.run(20 * time.Millisecond)
	}
	return s, s.leader()
}

// TestEmptyAcknowledgement sends a leader, in its current term, the response that Raft gives to a
// deposed leader. The response says nothing about the follower's log. If the leader took it for an
// acknowledgement, it would offer a snapshot, and with a damaged replica it has none, so the group
// would be stuck forever. Found by package sim.
func TestEmptyAcknowledgement(t *testing.T) {
	s, old := ledSim(t, 3)
	was := old.core.Term()
	silent := s.nodes[old.id%3]
	silent.crash()
	old.crash()
	s.after(int64(10*time.Millisecond), old.start)
	if !s.until(10*time.Second, func() bool { l := s.leader(); return l != nil && l.core.Term() > was }) {
		t.Fatal("no leader")
	}
	lead := s.leader()
	next := func() uint64 { return lead.core.rawNode.Status().Progress[silent.id].Next }
	term, before := lead.core.Term(), next()
	lead.core.Step(lead.clock(), raftpb.Message{Type: raftpb.MsgAppResp, From: silent.id, To: lead.id, Term: term})
	if after := next(); before < 10 || after != before {
		t.Errorf("what the leader sends next is entry %d, and was %d", after, before)
	}
	lead.core.Step(lead.clock(), raftpb.Message{Type: raftpb.MsgAppResp, From: silent.id, To: lead.id, Term: term + 1})
	if got := lead.core.Term(); got != term+1 {
		t.Errorf("a leader of an earlier term stays in term %d", got)
	}
}

// A leader that wrongly believes a follower's log to be empty offers it a snapshot. The follower
// refuses because it already has those entries, and must report its position, or the leader keeps
// offering forever and replicates nothing. Found by package sim.
func TestRefusedSnapshotSendsMatch(t *testing.T) {
	s, lead := ledSim(t, 2)
	follower := s.nodes[lead.id%2]
	st := follower.core.Status(follower.clock())
	if err := follower.core.BeginInstall(follower.clock(), lead.id, st.Term, st.Applied); !errors.Is(err, ErrSnapshotRefused) {
		t.Fatalf("a snapshot of what is applied is not refused: %v", err)
	}
	out := follower.core.Take()
	if len(out.Messages) != 1 || out.Messages[0].Type != raftpb.MsgAppResp || out.Messages[0].Reject || out.Messages[0].Index != st.Applied {
		t.Errorf("the leader is told %v", out.Messages)
	}
	if err := follower.core.BeginInstall(follower.clock(), lead.id, st.Term-1, st.Applied); err == nil || len(follower.core.Take().Messages) > 0 {
		t.Errorf("a leader of an earlier term is told something, or not refused: %v", err)
	}
}
