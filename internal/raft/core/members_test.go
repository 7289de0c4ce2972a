package core

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// newMembers picks a new membership for the current leader to implement, possibly while another
// change is in progress. In a group of three or more, a member may be lost permanently and
// replaced.
func (s *sim) newMembers() {
	if s.want != nil && s.rng.IntN(3) > 0 {
		return
	}
	var able []uint64
	for _, id := range s.members {
		if !s.byID[id].lost {
			able = append(able, id)
		}
	}
	var want []uint64
	fresh := 0
	switch s.rng.IntN(4) {
	case 0: // add
		want, fresh = able, 1
	case 1: // remove, perhaps the leader
		want = slices.Clone(able)
		if len(want) > 1 {
			want = slices.Delete(want, 0, 1)
		}
	case 2: // replace a member that may be lost
		want, fresh = slices.Clone(able), 1
		i := s.rng.IntN(len(want))
		if len(s.members) >= 3 && s.want == nil && !slices.ContainsFunc(s.nodes, (*simNode).suspect) {
			lost := s.byID[want[i]]
			lost.crash()
			lost.lost = true
		}
		want = slices.Delete(want, i, i+1)
	case 3: // replace some or all members
		s.rng.Shuffle(len(able), func(i, j int) { able[i], able[j] = able[j], able[i] })
		want, fresh = slices.Clone(able[:s.rng.IntN(len(able)+1)]), 1+s.rng.IntN(2)
	}
	if len(want)+fresh > 5 {
		want = want[:5-fresh]
	}
	for range fresh {
		n := s.add(uint64(len(s.nodes) + 1))
		n.fresh = true
		want = append(want, n.id)
		s.after(s.rng.Int64N(500*simMS), n.start)
	}
	s.want = want
}

// changeMembers advances the membership change if n is the leader.
func (n *simNode) changeMembers() {
	s := n.s
	if s.want == nil || n.core == nil || !n.core.Leads() {
		n.change = nil
		return
	}
	slices.Sort(s.want)
	if n.change == nil || n.change.term != n.core.state.term || !slices.Equal(n.change.want, s.want) {
		var err error
		if n.change, err = n.core.NewMemberChange(s.want); err != nil {
			s.t.Fatal(err)
		}
	}
	state, err := n.change.Advance(n.clock())
	switch {
	case err != nil:
		if !errors.Is(err, ErrNotLeader) && !errors.Is(err, ErrTransferring) {
			s.t.Fatal(err)
		}
		n.change = nil
	case state.HandTo != 0:
		_, _ = n.core.TransferLeader(n.clock(), state.HandTo, "")
	case state.Done:
		if got := n.core.Status(n.clock()).Voters; !slices.Equal(durable.RaftIDs(got), s.want) {
			s.t.Fatalf("the voters are %v, wanted were %v", got, s.want)
		}
		s.members = s.want
		s.want = nil
		n.change = nil
		s.changes++
		s.note(5, uint64(s.changes))
		for _, o := range s.nodes {
			if !slices.Contains(s.members, o.id) && s.rng.IntN(2) == 0 {
				o.crash() // other removed members keep running, and must not disrupt the group
				o.lost = true
			}
		}
	}
	if n.core != nil {
		n.flush()
	}
}

func TestSimulationOfMembership(t *testing.T) {
	changes := 0
	for seed := *firstSeed; seed < *firstSeed+seeds(60); seed++ {
		n := 1 + int(seed)%4
		t.Run(fmt.Sprintf("seed=%d,nodes=%d", seed, n), func(t *testing.T) {
			s := newSim(t, seed, n)
			for _, node := range s.nodes {
				node.fresh = true
			}
			s.chaos = true
			s.changing = true
			s.after(0, s.load)
			s.after(simMS*300, s.newMembers)
			s.after(simMS*500, s.injectFaults)
			s.run(15 * time.Second)
			s.settle()
			changes += s.changes
		})
	}
	if uint64(changes) < 2*seeds(60) {
		t.Errorf("only %d changes were made", changes)
	}
	t.Logf("%d changes", changes)
}

// joiner starts a new node.
func (s *sim) joiner() *simNode {
	n := s.add(uint64(len(s.nodes) + 1))
	n.fresh = true
	n.start()
	return n
}

// changeTo brings the membership to want.
func (s *sim) changeTo(want ...uint64) {
	s.t.Helper()
	s.want = want
	if !s.until(20*time.Second, func() bool { return s.want == nil }) {
		for _, n := range s.nodes {
			if n.core != nil {
				s.t.Logf("%+v", n.core.Status(n.clock()))
			}
		}
		s.t.Fatalf("the membership does not become %v", want)
	}
}

// TestNonMemberVotes covers a replica that was removed, or does not yet know that it was added.
// Members that count it as a voter may request its vote, and may need that vote to win.
func TestNonMemberVotes(t *testing.T) {
	s := calm(t, 20, 3)
	s.mustPropose()
	joiner := s.joiner()
	s.changeTo(1, 3)
	removed := s.nodes[1]
	s.run(time.Second)
	for _, n := range []*simNode{joiner, removed} {
		n.crash()
		n.lost = false
		n.start()
	}
	for _, n := range []*simNode{joiner, removed} {
		s.run(5 * time.Second)
		if st := n.core.Status(n.clock()); n == joiner && st.Role != RoleFollower {
			t.Errorf("%d, which was never a member, campaigns: %+v", n.id, st)
		}
		n.core.Step(n.clock(), raftpb.Message{Type: raftpb.MsgVote, From: 1, To: n.id, Term: 50, Index: 1000, LogTerm: 49})
		if st := n.core.Status(n.clock()); st.Term != 50 {
			t.Errorf("%d does not vote: %+v", n.id, st)
		}
	}
}

// TestOnlyVoterDiesAsAnotherBecomesOne crashes the only voter of a group just after it has made
// another replica a voter and sent it more entries than are on its own disk. Found by package sim,
// seed 56191148274348.
func TestOnlyVoterDiesAsAnotherBecomesOne(t *testing.T) { dieAsVotersChange(t, 0, 1, 2) }

// TestNewOnlyVoterDies cuts the power of a leader just as it has replaced another member as the
// only voter. It may have sent more entries than were on its own disk and forgotten that the change
// is committed, while the other member has seen the commit and has no vote. Found by package sim.
func TestNewOnlyVoterDies(t *testing.T) { dieAsVotersChange(t, 1, 2) }

// dieAsVotersChange joins a second node to a group of one, changes the voters, and cuts the power
// of a node as soon as any member sees the change. The node's last messages are lost.
func dieAsVotersChange(t *testing.T, victim int, voters ...uint64) {
	for seed := range seeds(400) {
		s := calm(t, seed, 1)
		s.mustPropose()
		s.joiner()
		s.want = voters
		changed := func(n *simNode) bool { return slices.Equal(n.core.voters[0], voters) }
		for limit := s.now + 20_000*simMS; !slices.ContainsFunc(s.nodes, changed); {
			if s.now > limit {
				t.Fatal("the voters do not change")
			}
			s.propose()
			s.run(50 * time.Microsecond)
		}
		s.propose()
		s.run(time.Duration(s.rng.Int64N(simMS / 2)))
		dead := s.nodes[victim]
		other := s.nodes[1-victim]
		s.cut[[2]uint64{dead.id, other.id}] = true
		dead.crash()
		s.run(100 * time.Millisecond)
		s.settle()
	}
}

// TestRemovedMemberDoesNotAnswerProbes removes one of two members and then wipes the remaining
// member's disk. The removed member may be unaware of its removal, but must not revive its stale
// state. Found by package sim.
func TestRemovedMemberDoesNotAnswerProbes(t *testing.T) {
	unaware := 0
	for seed := range uint64(20) {
		s := calm(t, seed, 2)
		s.mustPropose()
		first, second := s.nodes[0], s.nodes[1]
		s.want = []uint64{2}
		if !s.until(20*time.Second, func() bool { return slices.Equal(second.core.voters[0], s.want) && s.leader() == second }) {
			t.Fatal("the second is not left alone")
		}
		s.mustPropose()
		if !slices.Equal(first.core.voters[0], s.want) {
			unaware++
		}
		second.wipe()
		second.start()
		if s.until(3*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatalf("seed %d: node %d leads", seed, s.leader().id)
		}
	}
	if unaware == 0 {
		t.Error("the first always knew that it was removed")
	}
}

func TestReplaceEveryMember(t *testing.T) {
	s := calm(t, 21, 3)
	for range 20 {
		s.mustPropose()
	}
	for _, n := range s.nodes {
		n.checkpoint() // newcomers may need a snapshot
	}
	var want []uint64
	for range 3 {
		want = append(want, s.joiner().id)
	}
	s.changeTo(want...)
	for _, n := range s.nodes[:3] {
		n.crash()
		n.lost = true
	}
	if !s.until(3*time.Second, func() bool { return s.leader() != nil }) {
		t.Fatal("no member leads")
	}
	s.mustPropose()
	s.settle()
}

func TestMoveSingleMember(t *testing.T) {
	s := calm(t, 22, 1)
	s.mustPropose()
	n := s.joiner()
	s.changeTo(n.id)
	s.nodes[0].crash()
	s.nodes[0].lost = true
	if !s.until(3*time.Second, func() bool { return s.leader() == n }) {
		t.Fatal("the new member does not lead")
	}
	s.mustPropose()
}

// A snapshot can make a member incomplete after the removal of a voter has been proposed.
func TestChangeLastsWhileLeaderFetchesData(t *testing.T) {
	s := calm(t, 24, 3)
	l := s.leader()
	s.want = []uint64{min(l.id, l.id%3+1), max(l.id, l.id%3+1)}
	s.until(time.Second, func() bool { return l.change != nil && l.change.wait > 0 })
	l.fetching = true
	s.run(5 * time.Second)
	if s.want == nil || len(l.core.conf.Voters) != 2 {
		t.Fatalf("done: %t, with the voters %v", s.want == nil, l.core.conf.Voters)
	}
	l.fetching = false
	s.changeTo(s.want...)
}

// A member that has not learned of a removal can still elect the former voter, and take entries
// from it that keep the other member from being elected.
func TestChangeLastsUntilMajorityKnows(t *testing.T) {
	s := calm(t, 24, 3)
	l := s.leader()
	other := s.nodes[l.id%3]
	other.crash()
	s.run(time.Second)
	s.want = []uint64{min(l.id, other.id), max(l.id, other.id)}
	s.run(5 * time.Second)
	if s.want == nil || len(l.core.conf.Voters) != 2 {
		t.Fatalf("done: %t, with the voters %v", s.want == nil, l.core.conf.Voters)
	}
	other.start()
	s.changeTo(s.want...)
}

// A voter that leaves may hold the only copy of data that another is fetching, even while it is
// down.
func TestLeaverStaysWhileDataIsFetched(t *testing.T) {
	s := calm(t, 24, 3)
	l := s.leader()
	leaver := s.nodes[l.id%3]
	fetcher := s.nodes[(l.id+1)%3]
	fetcher.fetching = true
	s.run(time.Second)
	leaver.crash()
	s.want = []uint64{min(l.id, fetcher.id), max(l.id, fetcher.id)}
	s.run(5 * time.Second)
	if !slices.Contains(l.core.conf.Voters, leaver.id) {
		t.Fatal("the voter was removed")
	}
	fetcher.fetching = false
	s.changeTo(s.want...)
}

// A removed member that keeps running campaigns forever, because it is never notified. It must not
// affect the other members.
func TestRemovedMemberDoesNotDisrupt(t *testing.T) {
	s := calm(t, 23, 4)
	l := s.leader()
	var want []uint64
	removed := s.nodes[l.id%4]
	for _, n := range s.nodes {
		if n != removed {
			want = append(want, n.id)
		}
	}
	s.isolate2(removed.id) // so that it does not learn of its removal
	s.changeTo(want...)
	clear(s.cut)
	if removed.lost {
		removed.lost = false
		removed.start()
	}
	term := l.core.state.term
	readies := s.stats.readies
	for range 100 {
		s.mustPropose()
		s.run(50 * time.Millisecond)
		if s.leader() != l {
			t.Fatal("the leader does not serve")
		}
	}
	if l.core.state.term != term || s.stats.readies != readies {
		t.Error("there was an election")
	}
	for _, p := range l.core.Status(l.clock()).Peers {
		if p.ID.Node() == removed.id {
			t.Error("the leader still counts the removed member")
		}
	}
}

func TestLowPriorityMemberIsLast(t *testing.T) {
	for seed := range uint64(20) {
		s := calm(t, 30+seed, 3)
		l := s.leader()
		standby := s.nodes[l.id%3]
		other := s.nodes[(l.id+1)%3]
		standby.core.SetLowPriority(true)
		s.run(100 * time.Millisecond)
		if to, err := l.core.handover.successor(0, 0); err != nil || to != other.id {
			t.Fatalf("%d is picked: %v", to, err)
		}
		if to, err := l.core.handover.successor(standby.id, 0); err != nil || to != standby.id {
			t.Fatalf("named, %d is picked: %v", to, err)
		}
		l.crash()
		if !s.until(3*time.Second, func() bool { return s.leader() != nil }) || s.leader() != other {
			t.Fatal("the member in standby leads")
		}
		other.crash()
		l.start()
		if !s.until(5*time.Second, func() bool { return s.leader() != nil }) {
			t.Fatal("no member leads")
		}
	}
}

func TestBadMembers(t *testing.T) {
	s := calm(t, 24, 1)
	for _, want := range [][]uint64{nil, {0}, {1, 1}} {
		if _, err := s.nodes[0].core.NewMemberChange(want); !errors.Is(err, ErrBadMembers) {
			t.Errorf("%v: %v", want, err)
		}
	}
}

// TestRemovedWhileAppending completes a leader's own append after the change that removed the
// leader was applied.
func TestRemovedWhileAppending(t *testing.T) {
	s := calm(t, 1, 3)
	l := s.leader()
	var others []uint64
	for _, n := range s.nodes {
		if n != l {
			others = append(others, n.id)
		}
	}
	l.core.rawNode.ApplyConfChange(raftpb.ConfChange{Type: raftpb.ConfChangeRemoveNode, NodeID: l.id}.AsV2())
	if c := l.core.rawNode.Status().Config.Voters; len(c.IDs()) != len(others) {
		t.Fatalf("the members are %v", c)
	}
	m := raftpb.Message{Type: raftpb.MsgAppResp, From: l.id, To: l.id, Term: l.core.state.term, Index: l.core.Applied()}
	l.core.AppendDone(l.clock(), &AppendWork{responses: []raftpb.Message{m}})
}
