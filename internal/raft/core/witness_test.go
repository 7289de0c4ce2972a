package core

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

const theWitness = durable.WitnessBit | 3

// newWitnessSim returns a group of two data members and a witness that start without probing.
func newWitnessSim(t *testing.T, seed uint64) *sim {
	group := newSim(t, seed, 0)
	for _, id := range []uint64{1, 2, theWitness} {
		group.add(id).fresh = true
		group.first = append(group.first, id)
	}
	return group.begin()
}

func calmWitness(t *testing.T, seed uint64) *sim {
	t.Helper()
	group := newWitnessSim(t, seed)
	if !group.until(5*time.Second, group.inSync) {
		t.Fatal("the group does not come in sync")
	}
	return group
}

// inSync reports whether all members are up and a leader reports both replicas as complete.
func (s *sim) inSync() bool {
	leader := s.leader()
	if leader == nil {
		return false
	}

	status := leader.core.Status(leader.clock())
	up := !slices.ContainsFunc(status.Peers, func(p PeerStatus) bool { return !p.Active })
	return status.InSync && up
}

// other returns the other one of the data members 1 and 2.
func (s *sim) other(node *simNode) *simNode { return s.nodes[2-node.id] }

func TestSimulationOfWitness(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+seeds(60); seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			group := newWitnessSim(t, seed)
			group.chaos = true
			group.after(0, group.load)
			group.after(simMS*500, group.injectFaults)
			group.run(15 * time.Second)
			group.settle()

			if !group.until(10*time.Second, group.inSync) {
				t.Error("the copies do not come in sync")
			}
		})
	}
}

// loseOneAtATime fails members one at a time at the worst moments, each time after the group has
// reported being in sync. It returns a description of how the group failed to continue, or "".
func loseOneAtATime(group *sim, rounds int) string {
	if !group.until(5*time.Second, group.inSync) {
		return "the group does not come in sync"
	}

	var load func()
	load = func() {
		group.propose()
		group.after(group.rng.Int64N(30*simMS), load)
	}
	load()

	for round := range rounds {
		group.run(time.Duration(group.rng.Int64N(200 * simMS)))
		if !group.until(20*time.Second, group.inSync) {
			return fmt.Sprintf("round %d: the group does not come in sync", round)
		}

		node := group.nodes[group.rng.IntN(3)]
		if group.rng.IntN(2) == 0 {
			node = group.leader()
		}

		what := group.rng.IntN(6)
		heal := func() { node.start() }
		switch what {
		case 0, 1:
			node.crash()
		case 2:
			group.cutOff(node.id)
			heal = func() { clear(group.cut) }
		case 3:
			node.paused = group.now + int64(2*time.Second) + group.rng.Int64N(500*simMS)
			heal = func() {}
		case 5: // a link
			other := group.nodes[(slices.Index(group.nodes, node)+1+group.rng.IntN(2))%3]
			group.cutLink(node.id, other.id)
			heal = func() { clear(group.cut) }
		case 4: // a restart, which may lose unsynced data
			node.crash()
			node.start()
		}

		acked := group.acked
		if !group.until(3*time.Second, func() bool { return group.acked > acked && group.leader() != nil }) {
			return fmt.Sprintf("round %d: the group does not go on without node %d (%d)", round, node.id, what)
		}
		group.run(time.Duration(group.rng.Int64N(1000 * simMS)))
		heal()
	}

	load = func() {}
	group.settle()
	return ""
}

func TestWitnessGroupSurvivesAnyLoss(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+seeds(20); seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			group := newWitnessSim(t, seed)
			if failure := loseOneAtATime(group, 30); failure != "" {
				for _, node := range group.nodes {
					if node.core != nil {
						t.Logf("%+v", node.core.Status(node.clock()))
					}
				}
				t.Fatalf("%v: %s", time.Duration(group.now), failure)
			}
		})
	}
}

func TestWitnessThatRunsAheadIsFound(t *testing.T) {
	for seed := range uint64(40) {
		group := newWitnessSim(t, seed)
		group.ahead = true
		if failure := loseOneAtATime(group, 30); failure != "" {
			t.Logf("seed %d: %s", seed, failure)
			return
		}
	}
	t.Error("a witness that runs ahead does no harm that the check would notice")
}

func TestWitnessHoldsNothing(t *testing.T) {
	group := calmWitness(t, 1)
	for range 50 {
		group.mustPropose()
	}

	witness := group.byID[theWitness]
	if !group.until(time.Second, func() bool { return witness.core.applied >= group.acked }) {
		t.Fatal("the witness does not follow")
	}

	entries, err := witness.log.Entries(1, witness.log.LastIndex()+1, 1<<30)
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		if entry.Type == raftpb.EntryNormal && len(entry.Data) > 0 {
			t.Fatalf("entry %d of the witness holds %d bytes, want none", entry.Index, len(entry.Data))
		}
	}

	// The witness restarts at the start of its log, and receives a snapshot if the other members'
	// logs start later.
	leader := group.leader()
	witness.checkpoint()
	witness.crash()
	for range 100 {
		group.mustPropose()
	}
	leader.checkpoint()
	if leader.log.FirstIndex() <= witness.log.LastIndex()+1 {
		t.Fatal("the leader's log still reaches the witness, want a gap that needs a snapshot")
	}

	witness.start()
	if !group.until(5*time.Second, func() bool { return witness.core.applied >= group.acked }) {
		t.Fatal("the witness does not catch up")
	}

	for id := range uint64(2) {
		node := group.nodes[id]
		if to, err := node.core.handover.successor(theWitness, 0); node.core.Leads() && err == nil {
			t.Errorf("the witness was accepted as successor (%d), want an error", to)
		}
	}
}

// TestWitnessSendsEverything has a witness send every type of Raft message, to the leader and to a
// follower, in both kinds of group. No message may make it the leader or reach the log, and only a
// response may start a new term. Packages api and node have tests of the same name for the other
// protocols.
func TestWitnessSendsEverything(t *testing.T) {
	answers := []raftpb.MessageType{
		raftpb.MsgAppResp, raftpb.MsgHeartbeatResp, raftpb.MsgVoteResp, raftpb.MsgPreVoteResp,
	}
	for _, withState := range []bool{false, true} {
		var group *sim
		for kind := range raftpb.MessageType(256) {
			if group == nil || slices.Contains(answers, kind-1) {
				group = calmWitness(t, 7)
			}
			for _, node := range group.nodes[:2] {
				core := node.core
				core.cfg.WitnessState = withState
				for _, term := range []uint64{0, core.state.term, core.state.term + 1, math.MaxUint64} {
					for _, index := range []uint64{0, core.lastIndex, core.lastIndex + 1, math.MaxUint64} {
						before := core.state
						last := core.lastIndex
						commit := core.rawNode.BasicStatus().Commit
						core.Step(node.clock(), raftpb.Message{
							Type:    kind,
							From:    theWitness,
							To:      node.id,
							Term:    term,
							LogTerm: before.term,
							Index:   index,
							Commit:  index,
							Context: []byte(campaignTransfer),
							Entries: []raftpb.Entry{{Term: term, Index: index + 1, Data: []byte("forged")}},
						})

						newTerm := slices.Contains(answers, kind) && core.state.term == term && core.state.lead == 0
						stateChanged := core.state != before && !newTerm
						logChanged := core.lastIndex != last || core.rawNode.BasicStatus().Commit != commit
						doubtsItself := core.memory.rolledBack || core.memory.diverged
						if stateChanged || logChanged || doubtsItself {
							t.Fatalf("with state %v: %v in term %d at index %d changed node %d to %+v, want no change",
								withState, kind, term, index, node.id, core.Status(node.clock()))
						}
					}
				}

				err := core.BeginInstall(node.clock(), theWitness, core.state.term+1, 1<<20)
				if !errors.Is(err, ErrSnapshotRefused) {
					t.Fatalf("a witness's snapshot for node %d: got %v, want ErrSnapshotRefused", node.id, err)
				}
			}
		}
	}
}

// TestWitnessCommitsNothing has a witness acknowledge an entry that only the leader's disk holds.
func TestWitnessCommitsNothing(t *testing.T) {
	group := calmWitness(t, 7)
	leader := group.leader()
	group.cut[[2]uint64{leader.id, group.other(leader).id}] = true
	group.propose()
	group.run(40 * time.Millisecond)

	c := leader.core
	term := c.state.term
	last := c.lastIndex
	if c.rawNode.BasicStatus().Commit == last || leader.log.LastIndex() != last {
		t.Fatal("no entry waits for the other copy")
	}

	for _, msg := range []raftpb.Message{
		{Type: raftpb.MsgAppResp, Term: term, Index: last},
		{Type: raftpb.MsgAppResp, Index: last}, // Raft treats term 0 as the current term
		{Type: raftpb.MsgHeartbeatResp, Term: term + 1},
		{Type: raftpb.MsgVoteResp, Term: term + 1, Reject: true, Commit: last, RejectHint: term},
	} {
		msg.From = theWitness
		msg.To = leader.id
		c.Step(leader.clock(), msg)
		if c.rawNode.BasicStatus().Commit == last {
			t.Fatalf("a witness's %v of term %d commits an entry that only the leader has", msg.Type, msg.Term)
		}
	}
}

// TestPeerGoesOutOfSync checks that the loss of a replica is reported on all members, costs only
// the detection time, and is cleared once the replica has caught up.
func TestPeerGoesOutOfSync(t *testing.T) {
	for _, detected := range []bool{false, true} {
		group := calmWitness(t, 2)
		leader := group.leader()
		dead := group.other(leader)
		witness := group.byID[theWitness]

		began := group.now
		dead.core = nil
		dead.life++
		if detected {
			leader.core.PeerGone(leader.clock(), dead.id)
			leader.flush()
		}

		group.mustPropose()
		took := time.Duration(group.now - began)
		t.Logf("death detected %v: the next entry is committed after %v", detected, took)
		if (detected && took > 20*time.Millisecond) || took > 300*time.Millisecond {
			t.Errorf("the next entry is committed after %v, want at most 20ms with detection and 300ms without", took)
		}

		status := leader.core.Status(leader.clock())
		if status.InSync || !status.OneCopy ||
			!slices.Equal(status.Out, []transport.MemberID{transport.MemberID(dead.id)}) {
			t.Errorf("the leader says %+v, want one copy, with node %d out of sync", status, dead.id)
		}
		reported := func() bool {
			return witness.core.Status(witness.clock()).OneCopy && leader.outs == 1 && witness.outs == 1
		}
		if !group.until(time.Second, reported) {
			t.Error("the leader and the witness do not each report once that a copy is out of sync")
		}

		// The state persists on both members.
		leader.crash()
		witness.crash()
		leader.start()
		witness.start()
		if !group.until(3*time.Second, func() bool { return group.leader() == leader }) {
			t.Fatal("the one that has everything does not lead")
		}
		if !leader.core.Status(leader.clock()).OneCopy {
			t.Error("after a restart the leader believes in two copies")
		}
		group.mustPropose()

		dead.start()
		if !group.until(2*time.Second, group.inSync) {
			t.Fatal("the member that came back does not come in sync")
		}
		if !group.until(time.Second, func() bool { return len(witness.core.conf.Out)+len(dead.core.conf.Out) == 0 }) {
			t.Error("the followers do not learn that all copies are in sync again")
		}
	}
}

// No member waits for a timeout after a transfer or after the leader dies.
func TestWitnessCostsNoTimeout(t *testing.T) {
	group := calmWitness(t, 3)
	leader := group.leader()

	began := group.now
	if _, err := leader.core.TransferLeader(leader.clock(), 0, ""); err != nil {
		t.Fatal(err)
	}
	leader.flush()

	next := group.other(leader)
	if !group.until(time.Second, func() bool { return group.leader() == next }) {
		t.Fatal("the other member does not take over after a transfer")
	}
	if d := time.Duration(group.now - began); d > 40*time.Millisecond {
		t.Errorf("a transfer takes %v, want at most 40ms", d)
	}

	group.run(40 * time.Millisecond)
	if status := next.core.Status(next.clock()); !status.InSync || len(next.core.conf.Out) > 0 {
		t.Errorf("after a transfer the former leader is out of sync: %+v", status)
	}

	for _, detected := range []bool{true, false} {
		if !group.until(5*time.Second, group.inSync) {
			t.Fatal("the group does not come in sync")
		}

		leader, next = next, leader
		began := group.now
		leader.core = nil
		leader.life++
		if detected {
			next.core.PeerGone(next.clock(), leader.id)
			next.flush()
		}

		if !group.until(time.Second, func() bool { return group.leader() == next }) {
			t.Fatal("no member leads")
		}
		if d := time.Duration(group.now - began); (detected && d > 220*time.Millisecond) || d > 400*time.Millisecond {
			t.Errorf("the failover takes %v (detected %v), want at most 220ms with detection and 400ms without",
				d, detected)
		}
		leader.start()
	}
}

// A member that is up but makes no progress is marked out of sync after SyncTimeout, and is not
// readmitted immediately.
func TestSlowPeerIsLeftBehind(t *testing.T) {
	group := calmWitness(t, 4)
	leader := group.leader()
	slow := group.other(leader)
	group.until(time.Second, func() bool { return !slow.writing && len(slow.appends) == 0 })
	slow.writing = true // its disk hangs

	before := group.acked
	began := group.now
	group.propose()
	if !group.until(2*time.Second, func() bool { return group.acked > before }) {
		t.Fatal("the group waits for ever")
	}
	if d := time.Duration(group.now - began); d < DefaultSyncTimeout || d > DefaultSyncTimeout+100*time.Millisecond {
		t.Errorf("the group waited %v for the slow member, want %v and at most 100ms more", d, DefaultSyncTimeout)
	}

	slow.writing = false
	slow.flush()
	group.run(time.Second)
	if leader.core.Status(leader.clock()).InSync {
		t.Error("the slow member is readmitted at once")
	}
	if !group.until(10*time.Second, group.inSync) {
		t.Error("the slow member is never readmitted")
	}
}

// TestWitnessMembership grows from one member to two and a witness, replaces each of them, and
// shrinks back.
func TestWitnessMembership(t *testing.T) {
	for seed := range uint64(10) {
		group := calm(t, 50+seed, 1)
		for range 20 {
			group.mustPropose()
		}
		group.nodes[0].checkpoint()

		group.chaos = true
		group.after(0, group.load)

		steps := [][]uint64{
			{1, 2, theWitness},
			{1, 4, theWitness},
			{4, 5, theWitness},
			{4, 5, durable.WitnessBit | 6},
			{4, 5, 7},
			{5, 7, durable.WitnessBit | 8},
			{7},
		}
		for _, want := range steps {
			for _, id := range want {
				if group.byID[id] == nil {
					node := group.add(id)
					node.fresh = true
					node.start()
				}
			}

			group.changeTo(want...)
			leader := group.leader()
			hasWitness := len(want) == 3 && slices.ContainsFunc(want, durable.IsWitness)
			if hasWitness && (leader == nil || !leader.core.Status(leader.clock()).InSync) {
				t.Errorf("seed %d: with %v the change ends before every member is in sync", seed, want)
			}
			group.run(100 * time.Millisecond)
		}
		group.settle()
	}
}

// TestWitnessIsNeverAheadOfAllDisks crashes the only in-sync replica, which loses its unsynced
// entries. A witness that had those entries would not vote for it, and the other replica may never
// return.
func TestWitnessIsNeverAheadOfAllDisks(t *testing.T) {
	group := calmWitness(t, 5)
	leader := group.leader()
	group.other(leader).crash()
	group.mustPropose()

	group.until(time.Second, func() bool { return !leader.writing && len(leader.appends) == 0 })
	leader.writing = true // its disk hangs
	group.propose()
	group.run(100 * time.Millisecond)

	leader.appends = nil
	leader.crash()
	leader.start()
	if !group.until(5*time.Second, func() bool { return group.leader() == leader }) {
		t.Fatal("no member can be elected")
	}
	group.mustPropose()
}

// TestInSyncHasAllThatTheWitnessHas uses a one-way link from a replica to the leader, so that the
// leader repeatedly marks the replica in and out of sync. Whenever it is marked in sync, the
// replica must have every entry that the witness has. Found by package sim, seed 200966830446496.
//
// TestTransferToOneThatCameBack, below, covers a returning member that is immediately marked in
// sync by a membership change, and cannot campaign until it has applied that change. A transfer at
// that moment waits for the member instead of releasing the lease in vain.
func TestInSyncHasAllThatTheWitnessHas(t *testing.T) {
	for seed := range seeds(40) {
		group := calmWitness(t, seed)
		lead := group.leader()
		peer := group.other(lead)
		witness := group.byID[theWitness]
		group.cut[[2]uint64{lead.id, peer.id}] = true

		outs := 0
		for end := group.now + int64(4*time.Second); group.now < end; {
			group.propose()
			group.run(time.Duration(group.rng.Int64N(10 * simMS)))
			if group.leader() != lead {
				continue
			}
			if !lead.core.Status(lead.clock()).InSync {
				outs++
				continue
			}

			has := peer.log.LastIndex()
			needs := witness.log.LastIndex()
			if has < needs {
				t.Fatalf("seed %d: the peer has %d entries and is called in sync, the witness has %d", seed, has, needs)
			}
		}

		if outs == 0 {
			t.Errorf("seed %d: the peer never was out of sync", seed)
		}
		group.settle()
	}
}

func TestTransferToOneThatCameBack(t *testing.T) {
	for seed := range uint64(20) {
		group := calmWitness(t, seed)
		leader := group.leader()
		back := group.other(leader)

		back.crash()
		if !group.until(2*time.Second, func() bool { return leader.core.Status(leader.clock()).OneCopy }) {
			t.Fatal("the loss is not noticed")
		}
		group.mustPropose()

		back.slow = 30 * simMS
		back.start()
		if !group.until(2*time.Second, func() bool { return leader.core.Status(leader.clock()).InSync }) {
			t.Fatal("the member that came back does not come in sync")
		}

		began := group.now
		if _, err := leader.core.TransferLeader(leader.clock(), back.id, ""); err != nil {
			t.Fatal(err)
		}
		leader.flush()
		if !group.until(2*time.Second, func() bool { return group.leader() == back }) {
			t.Fatalf("seed %d: no transfer: %v", seed, leader.core.handover.err)
		}
		if d := time.Duration(group.now - began); d > 400*time.Millisecond {
			t.Errorf("seed %d: the transfer takes %v, want at most 400ms", seed, d)
		}
	}
}

// TestWitnessAnswersAreBounded has a witness send the highest possible term, and a peer report.
func TestWitnessAnswersAreBounded(t *testing.T) {
	for _, node := range calmWitness(t, 7).nodes[:2] {
		before := node.core.state
		msg := raftpb.Message{
			Type:    raftpb.MsgHeartbeatResp,
			From:    theWitness,
			To:      node.id,
			Term:    before.term,
			Context: make([]byte, echoBytes+8),
		}
		node.core.Step(node.clock(), msg)
		if len(node.core.peer(theWitness).report.report) != 0 {
			t.Errorf("node %d keeps the report of a witness", node.id)
		}

		msg.Term = 1<<64 - 1
		node.core.Step(node.clock(), msg)
		if node.core.state != before {
			t.Errorf("a witness changed node %d to %+v, want it to stay %+v", node.id, node.core.state, before)
		}
	}
}
