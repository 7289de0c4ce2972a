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
		group := newSim(t, seed, 3)
		if !group.until(5*time.Second, group.hasLeader) {
			t.Fatal("no member leads")
		}

		lead := group.leader()
		behind := group.nodes[lead.id%3]
		lost := group.nodes[(lead.id+1)%3]
		load := func() {
			for range 10 {
				group.propose()
				group.run(20 * time.Millisecond)
			}
		}

		load()
		lead.checkpoint()
		if lead.log.FirstIndex() == 1 {
			t.Fatal("the log still begins at 1")
		}

		group.chaos = true
		group.isolate(behind)
		load()
		if lead.sm.Applied() <= behind.sm.Applied() {
			t.Fatal("the isolated node is not behind")
		}

		for _, node := range group.nodes {
			node.crash()
		}
		// Simulate a crash during an installation, and a replaced disk.
		lead.sm = durabletest.NewToySM()
		lost.log = &durabletest.MemLog{}
		lost.meta = &durabletest.MemMeta{}
		lost.sm = durabletest.NewToySM()
		group.settle()
	}
}

// A member with an invalid state machine has the longest log, because the leader crashed before it
// had stored what it had sent. The member must be elected although it could not apply a membership
// change. Found by package sim, seed 128168525347282.
func TestInvalidStateMachineMissesMembershipChange(t *testing.T) {
	group, lead := ledSim(t, 3)
	invalid := group.nodes[lead.id%3]
	removed := group.nodes[(lead.id+1)%3]
	removed.fetching = true // a complete voter would stay

	invalid.checkpoint()
	invalid.crash()
	invalid.sm = durabletest.NewToySM() // a crash during an installation
	lead.unread = true
	invalid.start()
	for range 20 { // more entries than Raft hands out at once
		group.propose()
		group.run(20 * time.Millisecond)
	}

	group.want = []uint64{lead.id, invalid.id}
	group.run(time.Second)
	if !invalid.core.install.needed || lead.core.conf.Has(removed.id) || !invalid.core.conf.Has(removed.id) {
		t.Fatalf("the leader has %+v, the other member %+v; want the change applied by the leader only, "+
			"and the other member in need of a snapshot", lead.core.conf, invalid.core.Status(invalid.clock()))
	}

	skipped := lead.sm.Applied() // the crash may reset it
	lead.hangs = true
	group.propose()
	group.run(20 * time.Millisecond)
	lead.appends = nil
	lead.crash()
	if lead.log.LastIndex() >= invalid.log.LastIndex() {
		t.Fatal("the leader has stored all its entries")
	}

	group.run(2 * time.Second)
	c := invalid.core
	if c.conf.Has(removed.id) {
		t.Fatalf("the member still counts on %v, want node %d removed", c.conf.Voters, removed.id)
	}
	err := c.BeginInstall(invalid.clock(), lead.id, c.Term(), skipped-1)
	if !errors.Is(err, ErrSnapshotRefused) {
		t.Fatalf("a snapshot that does not cover the skipped entries: got %v, want ErrSnapshotRefused", err)
	}

	lead.hangs = false
	lead.unread = false
	group.settle()
}

// A leader with an invalid state machine commits the change that makes its only possible successor
// a voter. It must take note of that change, although it cannot apply entries.
func TestInvalidLeaderCommitsMembershipChange(t *testing.T) {
	group := calmWitness(t, 1)
	lead := group.leader()
	invalid := group.other(lead)
	group.work(time.Second)

	invalid.checkpoint()
	invalid.crash()
	invalid.sm = durabletest.NewToySM()
	lead.core.peer(invalid.id).snapshotRetryAt = lead.clock() + int64(time.Hour)
	invalid.start()
	group.run(time.Second)

	next := group.add(4)
	next.fresh = true
	next.start()
	group.want = []uint64{lead.id, next.id, theWitness}
	promotionSent := func() bool {
		c := lead.core
		changePending := c.pair.lastChangeIndex > c.applied
		return slices.Contains(c.conf.Learners, next.id) && changePending && invalid.core.lastIndex == c.lastIndex
	}
	if !group.until(5*time.Second, promotionSent) || !invalid.core.install.needed {
		t.Fatalf("the leader has %+v, the other member %+v; want the promotion sent but not applied, "+
			"and the other member in need of a snapshot", lead.core.conf, invalid.core.Status(invalid.clock()))
	}

	group.chaos = true
	group.want = nil
	group.isolate(lead)
	lead.crash()
	if !group.until(10*time.Second, func() bool { return group.leader() == next }) {
		t.Errorf("the new member does not serve; the other one is %+v", invalid.core.Status(invalid.clock()))
	}
}

// A leader is lost while it sends a snapshot. Its successor does not know that the snapshot's last
// entry is committed, and cannot commit anything without the receiver, which can only continue with
// a snapshot that is at least as new. Found by package sim, seed 211743010141605.
func TestUnfinishedSnapshotIsAheadOfNextLeader(t *testing.T) {
	for name, restart := range map[string]bool{"the receiver keeps running": false, "the receiver restarts": true} {
		t.Run(name, func(t *testing.T) {
			group, lead := ledSim(t, 3)
			next := group.nodes[lead.id%3]
			receiver := group.nodes[(lead.id+1)%3]

			group.chaos = true
			group.isolate(receiver)
			for range 60 {
				group.propose()
				group.run(20 * time.Millisecond)
			}

			next.checkpoint()
			group.propose()
			group.until(time.Second, func() bool { return lead.core.applied == lead.core.lastIndex })
			part, err := lead.core.SnapshotMeta(lead.core.applied)
			if err != nil {
				t.Fatal(err)
			}

			group.isolate(lead)
			lead.crash()
			lead.lost = true
			group.members = []uint64{next.id, receiver.id}
			group.run(20 * time.Millisecond)
			if next.core.applied >= part.Index || next.log.FirstIndex() <= receiver.log.LastIndex()+1 {
				t.Fatalf("the next leader has the status %+v, want its state older than the snapshot and its log too "+
					"short for the receiver", next.core.Status(next.clock()))
			}

			meta, _ := receiver.meta.Load()
			meta.Installing = &part
			receiver.sm = durabletest.NewToySM()
			saveErr := receiver.meta.Save(meta)
			beginErr := receiver.core.BeginInstall(receiver.clock(), lead.id, part.Term, part.Index)
			if err := errors.Join(saveErr, beginErr); err != nil {
				t.Fatal(err)
			}
			if restart {
				receiver.crash()
			} else {
				receiver.core.EndInstall(receiver.clock(), lead.id, nil, 0, &part)
			}
			group.settle()
		})
	}
}

// A leader with a damaged replica cannot send the snapshots that the other members are waiting for,
// and cannot commit its own entries without those members. Although it is not serving, it must
// transfer leadership to a member that can. Found by package sim, seed 2961329089561.
func TestLowPriorityLeaderThatCannotCommit(t *testing.T) {
	for seed := range uint64(20) {
		group := newSim(t, seed, 5)
		if !group.until(5*time.Second, group.hasLeader) {
			t.Fatal("no member leads")
		}

		load := func(n int) {
			for range n {
				group.propose()
				group.run(20 * time.Millisecond)
			}
		}
		load(10)

		at := group.leader().id
		node := func(i uint64) *simNode { return group.nodes[(at-1+i)%5] }
		damaged := node(0)
		whole := node(1)
		lost := node(2)
		behind := []*simNode{node(3), node(4)}

		group.chaos = true
		for _, node := range behind {
			group.isolate(node)
		}
		load(60)
		for _, node := range []*simNode{damaged, whole} {
			node.checkpoint()
			if node.log.FirstIndex() <= behind[0].log.LastIndex()+1 {
				t.Fatalf("the log of %d still has what those behind it lack", node.id)
			}
		}

		for _, node := range group.nodes {
			node.crash()
		}
		lost.lost = true // its disk has failed and has not been replaced yet
		group.members = slices.DeleteFunc(slices.Clone(group.members), func(id uint64) bool { return id == lost.id })
		damaged.unread = true
		group.chaos = false
		clear(group.cut)

		for _, node := range []*simNode{damaged, behind[0], behind[1]} {
			node.start()
		}
		damaged.core.SetLowPriority(true)
		leads := func() bool { return damaged.core.Status(damaged.clock()).Role == RoleLeader }
		if !group.until(5*time.Second, leads) {
			t.Fatal("the only one that has the newest entries does not lead")
		}

		group.settle()
		if leads() {
			t.Error("the damaged member still leads")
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
	log := &durabletest.MemLog{}
	meta := &durabletest.MemMeta{}
	sm := &validitySM{ToySM: durabletest.NewToySM(), invalid: true}
	conf := durable.ConfState{Voters: []uint64{1, 2, 3}}
	installing := &durable.SnapshotMeta{Index: 50, Term: 2, Conf: conf}
	saved := &durable.Meta{
		Files:      durable.Files{Member: 1},
		Conf:       conf,
		Installing: installing,
	}
	if err := meta.Save(saved); err != nil {
		t.Fatal(err)
	}
	entries := []raftpb.Entry{
		{Index: 1, Term: 1, Data: []byte("12345678")},
		{Index: 2, Term: 1, Data: []byte("12345678")},
	}
	if err := log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 1, Commit: 2}}); err != nil {
		t.Fatal(err)
	}

	start, err := load(durable.Config{
		ID:           1,
		Peers:        durable.MemberIDs(conf.Voters),
		Log:          log,
		Meta:         meta,
		StateMachine: sm,
	})
	if err != nil {
		t.Fatal(err)
	}
	c, err := New(0, start)
	if err != nil {
		t.Fatal(err)
	}

	c.Tick(int64(20 * time.Millisecond))
	if out := c.Take(); len(out.Applies) > 0 || !c.Status(0).NeedsSnapshot {
		t.Errorf("got %d applies and NeedsSnapshot = %v, want 0 and true", len(out.Applies), c.Status(0).NeedsSnapshot)
	}
}

// This is the same case without a crash of the receiver: the sender dies while the first snapshot
// is being installed, and the next leader has the log from index 1.
func TestFailedFirstInstallation(t *testing.T) {
	log := &durabletest.MemLog{}
	meta := &durabletest.MemMeta{}
	sm := durabletest.NewToySM()
	conf := durable.ConfState{Voters: []uint64{1, 2, 3}}
	if err := meta.Save(&durable.Meta{Files: durable.Files{Member: 1}, Conf: conf}); err != nil {
		t.Fatal(err)
	}
	if err := log.Append(wal.Batch{HardState: raftpb.HardState{Term: 1}}); err != nil {
		t.Fatal(err)
	}

	start, err := load(durable.Config{
		ID:           1,
		Peers:        durable.MemberIDs(conf.Voters),
		Log:          log,
		Meta:         meta,
		StateMachine: sm,
	})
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
			t.Errorf("the installation had begun: %t; needs a snapshot: %t; want them equal", begun != nil, got)
		}
	}
}

// Between the end of an installation and the reset of the log, Meta.Installing is the only record
// of the installation. Another installation must not start and overwrite it. Found by package sim.
func TestInstallationWaitsForLogOfLastOne(t *testing.T) {
	log := &durabletest.MemLog{}
	meta := &durabletest.MemMeta{}
	sm := durabletest.NewToySM()
	conf := durable.ConfState{Voters: []uint64{1, 2, 3}}
	saveErr := meta.Save(&durable.Meta{Files: durable.Files{Member: 1}, Conf: conf})
	appendErr := log.Append(wal.Batch{HardState: raftpb.HardState{Term: 5}})
	if err := errors.Join(saveErr, appendErr); err != nil {
		t.Fatal(err)
	}

	start, err := load(durable.Config{
		ID:           1,
		Peers:        durable.MemberIDs(conf.Voters),
		Log:          log,
		Meta:         meta,
		StateMachine: sm,
	})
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
		t.Fatalf("the output is %+v, want an append that resets the log", out)
	}

	if err := c.BeginInstall(3, 2, 5, 60); !errors.Is(err, ErrSnapshotRefused) {
		t.Errorf("BeginInstall before the reset of the log: got %v, want ErrSnapshotRefused", err)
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
	group := newSim(t, 1, n)
	if !group.until(5*time.Second, group.hasLeader) {
		t.Fatal("no member leads")
	}

	for range 10 {
		group.propose()
		group.run(20 * time.Millisecond)
	}
	return group, group.leader()
}

// TestEmptyAcknowledgement sends a leader, in its current term, the response that Raft gives to a
// deposed leader. The response says nothing about the follower's log. If the leader took it for an
// acknowledgement, it would offer a snapshot, and with a damaged replica it has none, so the group
// would be stuck forever. Found by package sim.
func TestEmptyAcknowledgement(t *testing.T) {
	group, old := ledSim(t, 3)
	was := old.core.Term()
	silent := group.nodes[old.id%3]

	silent.crash()
	old.crash()
	group.after(int64(10*time.Millisecond), old.start)
	if !group.until(10*time.Second, func() bool { return group.hasLeader() && group.leader().core.Term() > was }) {
		t.Fatal("no member leads")
	}

	lead := group.leader()
	next := func() uint64 { return lead.core.rawNode.Status().Progress[silent.id].Next }
	term := lead.core.Term()
	before := next()
	lead.core.Step(lead.clock(), raftpb.Message{Type: raftpb.MsgAppResp, From: silent.id, To: lead.id, Term: term})
	if after := next(); before < 10 || after != before {
		t.Errorf("what the leader sends next is entry %d, and was %d; want it unchanged, and at least 10",
			after, before)
	}

	lead.core.Step(lead.clock(), raftpb.Message{Type: raftpb.MsgAppResp, From: silent.id, To: lead.id, Term: term + 1})
	if got := lead.core.Term(); got != term+1 {
		t.Errorf("after a response of a later term, the leader is in term %d, want %d", got, term+1)
	}
}

// A leader that wrongly believes a follower's log to be empty offers it a snapshot. The follower
// refuses because it already has those entries, and must report its position, or the leader keeps
// offering forever and replicates nothing. Found by package sim.
func TestRefusedSnapshotSendsMatch(t *testing.T) {
	group, lead := ledSim(t, 2)
	follower := group.nodes[lead.id%2]
	status := follower.core.Status(follower.clock())
	err := follower.core.BeginInstall(follower.clock(), lead.id, status.Term, status.Applied)
	if !errors.Is(err, ErrSnapshotRefused) {
		t.Fatalf("a snapshot of what is applied: got %v, want ErrSnapshotRefused", err)
	}
	out := follower.core.Take()
	if len(out.Messages) != 1 || out.Messages[0].Type != raftpb.MsgAppResp || out.Messages[0].Reject ||
		out.Messages[0].Index != status.Applied {
		t.Errorf("the leader is told %v, want one MsgAppResp that accepts entry %d", out.Messages, status.Applied)
	}

	err = follower.core.BeginInstall(follower.clock(), lead.id, status.Term-1, status.Applied)
	if err == nil || len(follower.core.Take().Messages) > 0 {
		t.Errorf("a snapshot from an earlier term: got %v, want a refusal without any message", err)
	}
}
