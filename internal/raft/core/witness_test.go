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
	s := newSim(t, seed, 0)
	for _, id := range []uint64{1, 2, theWitness} {
		s.add(id).fresh = true
		s.first = append(s.first, id)
	}
	return s.begin()
}

func calmWitness(t *testing.T, seed uint64) *sim {
	t.Helper()
	s := newWitnessSim(t, seed)
	if !s.until(5*time.Second, s.inSync) {
		t.Fatal("the group does not come in sync")
	}
	return s
}

// inSync reports whether all members are up and a leader reports both replicas as complete.
func (s *sim) inSync() bool {
	l := s.leader()
	if l == nil {
		return false
	}
	st := l.core.Status(l.clock())
	up := !slices.ContainsFunc(st.Peers, func(p PeerStatus) bool { return !p.Active })
	return st.InSync && up
}

func (s *sim) other(n *simNode) *simNode { return s.nodes[2-n.id] }

func TestSimulationOfWitness(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+seeds(60); seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			s := newWitnessSim(t, seed)
			s.chaos = true
			s.after(0, s.load)
			s.after(simMS*500, s.injectFaults)
			s.run(15 * time.Second)
			s.settle()
			if !s.until(10*time.Second, s.inSync) {
				t.Error("the copies do not come in sync")
			}
		})
	}
}

// loseOneAtATime fails members one at a time at the worst moments, each time after the group has
// reported being in sync. It returns a description of how the group failed to continue, or "".
func loseOneAtATime(s *sim, rounds int) string {
	if !s.until(5*time.Second, s.inSync) {
		return "the group does not come in sync"
	}
	var load func()
	load = func() {
		s.propose()
		s.after(s.rng.Int64N(30*simMS), load)
	}
	load()
	for round := range rounds {
		s.run(time.Duration(s.rng.Int64N(200 * simMS)))
		if !s.until(20*time.Second, s.inSync) {
			return fmt.Sprintf("round %d: the group does not come in sync", round)
		}
		n := s.nodes[s.rng.IntN(3)]
		if s.rng.IntN(2) == 0 {
			n = s.leader()
		}
		what := s.rng.IntN(6)
		heal := func() { n.start() }
		switch what {
		case 0, 1:
			n.crash()
		case 2:
			s.isolate(n)
			heal = func() { clear(s.cut) }
		case 3:
			n.paused = s.now + int64(2*time.Second) + s.rng.Int64N(500*simMS)
			heal = func() {}
		case 5: // a link
			o := s.nodes[(slices.Index(s.nodes, n)+1+s.rng.IntN(2))%3]
			s.cut[[2]uint64{n.id, o.id}], s.cut[[2]uint64{o.id, n.id}] = true, true
			heal = func() { clear(s.cut) }
		case 4: // a restart, which may lose unsynced data
			n.crash()
			n.start()
		}
		acked := s.acked
		if !s.until(3*time.Second, func() bool { return s.acked > acked && s.leader() != nil }) {
			return fmt.Sprintf("round %d: the group does not go on without node %d (%d)", round, n.id, what)
		}
		s.run(time.Duration(s.rng.Int64N(1000 * simMS)))
		heal()
	}
	load = func() {}
	s.settle()
	return ""
}

func TestWitnessGroupSurvivesAnyLoss(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+seeds(20); seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			s := newWitnessSim(t, seed)
			if failure := loseOneAtATime(s, 30); failure != "" {
				for _, n := range s.nodes {
					if n.core != nil {
						t.Logf("%+v", n.core.Status(n.clock()))
					}
				}
				t.Fatalf("%v: %s", time.Duration(s.now), failure)
			}
		})
	}
}

func TestWitnessThatRunsAheadIsFound(t *testing.T) {
	for seed := range uint64(40) {
		s := newWitnessSim(t, seed)
		s.ahead = true
		if failure := loseOneAtATime(s, 30); failure != "" {
			t.Logf("seed %d: %s", seed, failure)
			return
		}
	}
	t.Error("a witness that runs ahead does no harm that the check would notice")
}

func TestWitnessHoldsNothing(t *testing.T) {
	s := calmWitness(t, 1)
	for range 50 {
		s.mustPropose()
	}
	w := s.byID[theWitness]
	if !s.until(time.Second, func() bool { return w.core.applied >= s.acked }) {
		t.Fatal("the witness does not follow")
	}
	entries, err := w.log.Entries(1, w.log.LastIndex()+1, 1<<30)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if e.Type == raftpb.EntryNormal && len(e.Data) > 0 {
			t.Fatalf("entry %d holds %d bytes", e.Index, len(e.Data))
		}
	}
	// The witness restarts at the start of its log, and receives a snapshot if the other members'
	// logs start later.
	l := s.leader()
	w.checkpoint()
	w.crash()
	for range 100 {
		s.mustPropose()
	}
	l.checkpoint()
	if l.log.FirstIndex() <= w.log.LastIndex()+1 {
		t.Fatal("no snapshot is needed")
	}
	w.start()
	if !s.until(5*time.Second, func() bool { return w.core.applied >= s.acked }) {
		t.Fatal("the witness does not catch up")
	}
	for id := range uint64(2) {
		n := s.nodes[id]
		if to, err := n.core.handover.successor(theWitness, 0); n.core.Leads() && err == nil {
			t.Errorf("%d may take over", to)
		}
	}
}

// TestWitnessSendsEverything has a witness send every type of Raft message, to the leader and to a
// follower, in both kinds of group. No message may make it the leader or reach the log, and only a
// response may start a new term. Packages api and node have tests of the same name for the other
// protocols.
func TestWitnessSendsEverything(t *testing.T) {
	answers := []raftpb.MessageType{raftpb.MsgAppResp, raftpb.MsgHeartbeatResp, raftpb.MsgVoteResp, raftpb.MsgPreVoteResp}
	for _, withState := range []bool{false, true} {
		var s *sim
		for kind := range raftpb.MessageType(256) {
			if s == nil || slices.Contains(answers, kind-1) {
				s = calmWitness(t, 7)
			}
			for _, n := range s.nodes[:2] {
				c := n.core
				c.cfg.WitnessState = withState
				for _, term := range []uint64{0, c.state.term, c.state.term + 1, math.MaxUint64} {
					for _, index := range []uint64{0, c.last, c.last + 1, math.MaxUint64} {
						before, last, commit := c.state, c.last, c.rawNode.BasicStatus().Commit
						c.Step(n.clock(), raftpb.Message{
							Type: kind, From: theWitness, To: n.id, Term: term, LogTerm: before.term, Index: index, Commit: index,
							Context: []byte(campaignTransfer), Entries: []raftpb.Entry{{Term: term, Index: index + 1, Data: []byte("forged")}},
						})
						newTerm := slices.Contains(answers, kind) && c.state.term == term && c.state.lead == 0
						if (c.state != before && !newTerm) || c.last != last || c.rawNode.BasicStatus().Commit != commit || c.memory.rolledBack || c.memory.ahead {
							t.Fatalf("with state %v: %v in term %d at index %d changed node %d to %+v", withState, kind, term, index, n.id, c.Status(n.clock()))
						}
					}
				}
				if err := c.BeginInstall(n.clock(), theWitness, c.state.term+1, 1<<20); !errors.Is(err, ErrSnapshotRefused) {
					t.Fatalf("node %d takes a snapshot of a witness: %v", n.id, err)
				}
			}
		}
	}
}

// TestWitnessCommitsNothing has a witness acknowledge an entry that only the leader's disk holds.
func TestWitnessCommitsNothing(t *testing.T) {
	s := calmWitness(t, 7)
	l := s.leader()
	s.cut[[2]uint64{l.id, s.other(l).id}] = true
	s.propose()
	s.run(40 * time.Millisecond)
	c := l.core
	term, last := c.state.term, c.last
	if c.rawNode.BasicStatus().Commit == last || l.log.LastIndex() != last {
		t.Fatal("no entry waits for the other copy")
	}
	for _, m := range []raftpb.Message{
		{Type: raftpb.MsgAppResp, Term: term, Index: last},
		{Type: raftpb.MsgAppResp, Index: last}, // Raft treats term 0 as the current term
		{Type: raftpb.MsgHeartbeatResp, Term: term + 1},
		{Type: raftpb.MsgVoteResp, Term: term + 1, Reject: true, Commit: last, RejectHint: term},
	} {
		m.From = theWitness
		m.To = l.id
		c.Step(l.clock(), m)
		if c.rawNode.BasicStatus().Commit == last {
			t.Fatalf("%v of term %d commits the entry", m.Type, m.Term)
		}
	}
}

// TestPeerGoesOutOfSync checks that the loss of a replica is reported on all members, costs only
// the detection time, and is cleared once the replica has caught up.
func TestPeerGoesOutOfSync(t *testing.T) {
	for _, detected := range []bool{false, true} {
		s := calmWitness(t, 2)
		l := s.leader()
		dead, w := s.other(l), s.byID[theWitness]
		began := s.now
		dead.core = nil
		dead.life = dead.life + 1
		if detected {
			l.core.PeerGone(l.clock(), dead.id)
			l.flush()
		}
		s.mustPropose()
		took := time.Duration(s.now - began)
		t.Logf("death detected %v: the next entry is committed after %v", detected, took)
		if (detected && took > 20*time.Millisecond) || took > 300*time.Millisecond {
			t.Errorf("the next entry is committed after %v", took)
		}
		if st := l.core.Status(l.clock()); st.InSync || !st.OneCopy || !slices.Equal(st.Out, []transport.MemberID{transport.MemberID(dead.id)}) {
			t.Errorf("the leader says %+v", st)
		}
		if !s.until(time.Second, func() bool { return w.core.Status(w.clock()).OneCopy && l.outs == 1 && w.outs == 1 }) {
			t.Error("the witness is not told")
		}
		// The state persists on both members.
		l.crash()
		w.crash()
		l.start()
		w.start()
		if !s.until(3*time.Second, func() bool { return s.leader() == l }) {
			t.Fatal("the one that has everything does not lead")
		}
		if !l.core.Status(l.clock()).OneCopy {
			t.Error("after a restart the leader believes in two copies")
		}
		s.mustPropose()
		dead.start()
		if !s.until(2*time.Second, s.inSync) {
			t.Fatal("the member that came back does not come in sync")
		}
		if !s.until(time.Second, func() bool { return len(w.core.conf.Out)+len(dead.core.conf.Out) == 0 }) {
			t.Error("the others are not told")
		}
	}
}

// No member waits for a timeout after a transfer or after the leader dies.
func TestWitnessCostsNoTimeout(t *testing.T) {
	s := calmWitness(t, 3)
	l := s.leader()
	began := s.now
	if _, err := l.core.TransferLeader(l.clock(), 0, ""); err != nil {
		t.Fatal(err)
	}
	l.flush()
	next := s.other(l)
	if !s.until(time.Second, func() bool { return s.leader() == next }) {
		t.Fatal("no transfer")
	}
	if d := time.Duration(s.now - began); d > 40*time.Millisecond {
		t.Errorf("a transfer takes %v", d)
	}
	s.run(40 * time.Millisecond)
	if st := next.core.Status(next.clock()); !st.InSync || len(next.core.conf.Out) > 0 {
		t.Errorf("after a transfer the former leader is out of sync: %+v", st)
	}
	for _, detected := range []bool{true, false} {
		if !s.until(5*time.Second, s.inSync) {
			t.Fatal("the group does not come in sync")
		}
		l, next = next, l
		began := s.now
		l.core = nil
		l.life = l.life + 1
		if detected {
			next.core.PeerGone(next.clock(), l.id)
			next.flush()
		}
		if !s.until(time.Second, func() bool { return s.leader() == next }) {
			t.Fatal("no member leads")
		}
		if d := time.Duration(s.now - began); (detected && d > 220*time.Millisecond) || d > 400*time.Millisecond {
			t.Errorf("the failover takes %v (detected %v)", d, detected)
		}
		l.start()
	}
}

// A member that is up but makes no progress is marked out of sync after SyncTimeout, and is not
// readmitted immediately.
func TestSlowPeerIsLeftBehind(t *testing.T) {
	s := calmWitness(t, 4)
	l := s.leader()
	slow := s.other(l)
	s.until(time.Second, func() bool { return !slow.writing && len(slow.appends) == 0 })
	slow.writing = true // its disk hangs
	before, began := s.acked, s.now
	s.propose()
	if !s.until(2*time.Second, func() bool { return s.acked > before }) {
		t.Fatal("the group waits for ever")
	}
	if d := time.Duration(s.now - began); d < DefaultSyncTimeout || d > DefaultSyncTimeout+100*time.Millisecond {
		t.Errorf("it waits for %v", d)
	}
	slow.writing = false
	slow.flush()
	s.run(time.Second)
	if l.core.Status(l.clock()).InSync {
		t.Error("it is taken back at once")
	}
	if !s.until(10*time.Second, s.inSync) {
		t.Error("it is never taken back")
	}
}

// TestWitnessMembership grows from one member to two and a witness, replaces each of them, and
// shrinks back.
func TestWitnessMembership(t *testing.T) {
	for seed := range uint64(10) {
		s := calm(t, 50+seed, 1)
		for range 20 {
			s.mustPropose()
		}
		s.nodes[0].checkpoint()
		s.chaos = true
		s.after(0, s.load)
		steps := [][]uint64{{1, 2, theWitness}, {1, 4, theWitness}, {4, 5, theWitness}, {4, 5, durable.WitnessBit | 6}, {4, 5, 7}, {5, 7, durable.WitnessBit | 8}, {7}}
		for _, want := range steps {
			for _, id := range want {
				if s.byID[id] == nil {
					n := s.add(id)
					n.fresh = true
					n.start()
				}
			}
			s.changeTo(want...)
			if l := s.leader(); len(want) == 3 && slices.ContainsFunc(want, durable.IsWitness) && (l == nil || !l.core.Status(l.clock()).InSync) {
				t.Errorf("seed %d: with %v the change ends before every member is in sync", seed, want)
			}
			s.run(100 * time.Millisecond)
		}
		s.settle()
	}
}

// TestWitnessIsNeverAheadOfAllDisks crashes the only in-sync replica, which loses its unsynced
// entries. A witness that had those entries would not vote for it, and the other replica may never
// return.
func TestWitnessIsNeverAheadOfAllDisks(t *testing.T) {
	s := calmWitness(t, 5)
	l := s.leader()
	s.other(l).crash()
	s.mustPropose()
	s.until(time.Second, func() bool { return !l.writing && len(l.appends) == 0 })
	l.writing = true // its disk hangs
	s.propose()
	s.run(100 * time.Millisecond)
	l.appends = nil
	l.crash()
	l.start()
	if !s.until(5*time.Second, func() bool { return s.leader() == l }) {
		t.Fatal("no member can be elected")
	}
	s.mustPropose()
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
		s := calmWitness(t, seed)
		lead := s.leader()
		peer := s.other(lead)
		witness := s.byID[theWitness]
		s.cut[[2]uint64{lead.id, peer.id}] = true
		outs := 0
		for end := s.now + int64(4*time.Second); s.now < end; {
			s.propose()
			s.run(time.Duration(s.rng.Int64N(10 * simMS)))
			if s.leader() != lead {
				continue
			}
			if !lead.core.Status(lead.clock()).InSync {
				outs++
			} else if has, needs := peer.log.LastIndex(), witness.log.LastIndex(); has < needs {
				t.Fatalf("seed %d: the peer has %d entries and is called in sync, the witness has %d", seed, has, needs)
			}
		}
		if outs == 0 {
			t.Errorf("seed %d: the peer never was out of sync", seed)
		}
		s.settle()
	}
}

func TestTransferToOneThatCameBack(t *testing.T) {
	for seed := range uint64(20) {
		s := calmWitness(t, seed)
		l := s.leader()
		back := s.other(l)
		back.crash()
		if !s.until(2*time.Second, func() bool { return l.core.Status(l.clock()).OneCopy }) {
			t.Fatal("the loss is not noticed")
		}
		s.mustPropose()
		back.slow = 30 * simMS
		back.start()
		if !s.until(2*time.Second, func() bool { return l.core.Status(l.clock()).InSync }) {
			t.Fatal("the member that came back does not come in sync")
		}
		began := s.now
		if _, err := l.core.TransferLeader(l.clock(), back.id, ""); err != nil {
			t.Fatal(err)
		}
		l.flush()
		if !s.until(2*time.Second, func() bool { return s.leader() == back }) {
			t.Fatalf("seed %d: no transfer: %v", seed, l.core.handover.err)
		}
		if d := time.Duration(s.now - began); d > 400*time.Millisecond {
			t.Errorf("seed %d: the transfer takes %v", seed, d)
		}
	}
}

// TestWitnessAnswersAreBounded has a witness send the highest possible term, and a peer report.
func TestWitnessAnswersAreBounded(t *testing.T) {
	for _, n := range calmWitness(t, 7).nodes[:2] {
		before := n.core.state
		m := raftpb.Message{Type: raftpb.MsgHeartbeatResp, From: theWitness, To: n.id, Term: before.term, Context: make([]byte, echoBytes+8)}
		n.core.Step(n.clock(), m)
		if len(n.core.peer(theWitness).report.report) != 0 {
			t.Errorf("node %d keeps the report of a witness", n.id)
		}
		m.Term = 1<<64 - 1
		n.core.Step(n.clock(), m)
		if n.core.state != before {
			t.Errorf("a witness changed node %d to %+v", n.id, n.core.state)
		}
	}
}
