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
		want = able
		fresh = 1
	case 1: // remove, perhaps the leader
		want = slices.Clone(able)
		if len(want) > 1 {
			want = slices.Delete(want, 0, 1)
		}
	case 2: // replace a member that may be lost
		want = slices.Clone(able)
		fresh = 1
		i := s.rng.IntN(len(want))
		if len(s.members) >= 3 && s.want == nil && !slices.ContainsFunc(s.nodes, (*simNode).suspect) {
			lost := s.byID[want[i]]
			lost.crash()
			lost.lost = true
		}
		want = slices.Delete(want, i, i+1)
	case 3: // replace some or all members
		s.rng.Shuffle(len(able), func(i, j int) { able[i], able[j] = able[j], able[i] })
		kept := s.rng.IntN(len(able) + 1)
		want = slices.Clone(able[:kept])
		fresh = 1 + s.rng.IntN(2)
	}

	if len(want)+fresh > 5 {
		want = want[:5-fresh]
	}
	for range fresh {
		node := s.add(uint64(len(s.nodes) + 1))
		node.fresh = true
		want = append(want, node.id)
		s.after(s.rng.Int64N(500*simMS), node.start)
	}
	s.want = want
}

// changeMembers advances the membership change if n is the leader.
func (n *simNode) changeMembers() {
	group := n.s
	if group.want == nil || n.core == nil || !n.core.Leads() {
		n.change = nil
		return
	}

	slices.Sort(group.want)
	if n.change == nil || n.change.term != n.core.state.term || !slices.Equal(n.change.wantedVoters, group.want) {
		var err error
		if n.change, err = n.core.NewMemberChange(group.want); err != nil {
			group.t.Fatal(err)
		}
	}

	state, err := n.change.Advance(n.clock())
	switch {
	case err != nil:
		if !errors.Is(err, ErrNotLeader) && !errors.Is(err, ErrTransferring) {
			group.t.Fatal(err)
		}
		n.change = nil
	case state.HandTo != 0:
		_, _ = n.core.TransferLeader(n.clock(), state.HandTo, "")
	case state.Done:
		if got := n.core.Status(n.clock()).Voters; !slices.Equal(durable.RaftIDs(got), group.want) {
			group.t.Fatalf("the voters are %v, wanted were %v", got, group.want)
		}

		group.members = group.want
		group.want = nil
		n.change = nil
		group.changes++
		group.note(traceChange, uint64(group.changes))

		for _, other := range group.nodes {
			if !slices.Contains(group.members, other.id) && group.rng.IntN(2) == 0 {
				other.crash() // other removed members keep running, and must not disrupt the group
				other.lost = true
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
			group := newSim(t, seed, n)
			for _, node := range group.nodes {
				node.fresh = true
			}

			group.chaos = true
			group.changing = true
			group.after(0, group.load)
			group.after(simMS*300, group.newMembers)
			group.after(simMS*500, group.injectFaults)
			group.run(15 * time.Second)
			group.settle()
			changes += group.changes
		})
	}

	if uint64(changes) < 2*seeds(60) {
		t.Errorf("only %d changes were made, want at least %d", changes, 2*seeds(60))
	}
	t.Logf("%d changes", changes)
}

// joiner starts a new node.
func (s *sim) joiner() *simNode {
	node := s.add(uint64(len(s.nodes) + 1))
	node.fresh = true
	node.start()
	return node
}

// changeTo brings the membership to want.
func (s *sim) changeTo(want ...uint64) {
	s.t.Helper()
	s.want = want
	if !s.until(20*time.Second, func() bool { return s.want == nil }) {
		for _, node := range s.nodes {
			if node.core != nil {
				s.t.Logf("%+v", node.core.Status(node.clock()))
			}
		}
		s.t.Fatalf("the membership does not become %v", want)
	}
}

// TestNonMemberVotes covers a replica that was removed, or does not yet know that it was added.
// Members that count it as a voter may request its vote, and may need that vote to win.
func TestNonMemberVotes(t *testing.T) {
	group := calm(t, 20, 3)
	group.mustPropose()
	joiner := group.joiner()
	group.changeTo(1, 3)
	removed := group.nodes[1]
	group.run(time.Second)

	for _, node := range []*simNode{joiner, removed} {
		node.crash()
		node.lost = false
		node.start()
	}

	for _, node := range []*simNode{joiner, removed} {
		group.run(5 * time.Second)
		if status := node.core.Status(node.clock()); node == joiner && status.Role != RoleFollower {
			t.Errorf("node %d, which was never a member, has the status %+v, want RoleFollower", node.id, status)
		}

		node.core.Step(node.clock(), raftpb.Message{
			Type:    raftpb.MsgVote,
			From:    1,
			To:      node.id,
			Term:    50,
			Index:   1000,
			LogTerm: 49,
		})
		if status := node.core.Status(node.clock()); status.Term != 50 {
			t.Errorf("after a request for its vote, node %d has the status %+v, want term 50", node.id, status)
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
		group := calm(t, seed, 1)
		group.mustPropose()
		group.joiner()

		group.want = voters
		changed := func(node *simNode) bool { return slices.Equal(node.core.voters[0], voters) }
		for limit := group.now + 20_000*simMS; !slices.ContainsFunc(group.nodes, changed); {
			if group.now > limit {
				t.Fatal("the voters do not change")
			}
			group.propose()
			group.run(50 * time.Microsecond)
		}

		group.propose()
		group.run(time.Duration(group.rng.Int64N(simMS / 2)))
		dead := group.nodes[victim]
		other := group.nodes[1-victim]
		group.cut[[2]uint64{dead.id, other.id}] = true
		dead.crash()
		group.run(100 * time.Millisecond)
		group.settle()
	}
}

// TestRemovedMemberDoesNotAnswerProbes removes one of two members and then wipes the remaining
// member's disk. The removed member may be unaware of its removal, but must not revive its stale
// state. Found by package sim.
func TestRemovedMemberDoesNotAnswerProbes(t *testing.T) {
	unaware := 0
	for seed := range uint64(20) {
		group := calm(t, seed, 2)
		group.mustPropose()
		first := group.nodes[0]
		second := group.nodes[1]

		group.want = []uint64{2}
		alone := func() bool { return slices.Equal(second.core.voters[0], group.want) && group.leader() == second }
		if !group.until(20*time.Second, alone) {
			t.Fatal("the second member does not come to lead as the only voter")
		}
		group.mustPropose()
		if !slices.Equal(first.core.voters[0], group.want) {
			unaware++
		}

		second.wipe()
		second.start()
		if group.until(3*time.Second, group.hasLeader) {
			t.Fatalf("seed %d: node %d leads, although the only voter has lost its disk", seed, group.leader().id)
		}
	}

	if unaware == 0 {
		t.Error("the removed member knew of its removal with every seed, want at least one with which it does not")
	}
}

func TestReplaceEveryMember(t *testing.T) {
	group := calm(t, 21, 3)
	for range 20 {
		group.mustPropose()
	}
	for _, node := range group.nodes {
		node.checkpoint() // newcomers may need a snapshot
	}

	var want []uint64
	for range 3 {
		want = append(want, group.joiner().id)
	}
	group.changeTo(want...)

	for _, node := range group.nodes[:3] {
		node.crash()
		node.lost = true
	}

	if !group.until(3*time.Second, group.hasLeader) {
		t.Fatal("no member leads")
	}
	group.mustPropose()
	group.settle()
}

func TestMoveSingleMember(t *testing.T) {
	group := calm(t, 22, 1)
	group.mustPropose()

	node := group.joiner()
	group.changeTo(node.id)
	group.nodes[0].crash()
	group.nodes[0].lost = true

	if !group.until(3*time.Second, func() bool { return group.leader() == node }) {
		t.Fatal("the new member does not lead")
	}
	group.mustPropose()
}

// A snapshot can make a member incomplete after the removal of a voter has been proposed.
func TestChangeLastsWhileLeaderFetchesData(t *testing.T) {
	group := calm(t, 24, 3)
	leader := group.leader()
	group.want = []uint64{min(leader.id, leader.id%3+1), max(leader.id, leader.id%3+1)}
	group.until(time.Second, func() bool { return leader.change != nil && leader.change.awaitedIndex > 0 })

	leader.fetching = true
	group.run(5 * time.Second)
	if group.want == nil || len(leader.core.conf.Voters) != 2 {
		t.Fatalf("done: %t, with the voters %v; want an unfinished change with two voters",
			group.want == nil, leader.core.conf.Voters)
	}

	leader.fetching = false
	group.changeTo(group.want...)
}

// A member that has not learned of a removal can still elect the former voter, and take entries
// from it that keep the other member from being elected.
func TestChangeLastsUntilMajorityKnows(t *testing.T) {
	group := calm(t, 24, 3)
	leader := group.leader()
	other := group.nodes[leader.id%3]
	other.crash()
	group.run(time.Second)

	group.want = []uint64{min(leader.id, other.id), max(leader.id, other.id)}
	group.run(5 * time.Second)
	if group.want == nil || len(leader.core.conf.Voters) != 2 {
		t.Fatalf("done: %t, with the voters %v; want an unfinished change with two voters",
			group.want == nil, leader.core.conf.Voters)
	}

	other.start()
	group.changeTo(group.want...)
}

// A voter that leaves may hold the only copy of data that another is fetching, even while it is
// down.
func TestLeaverStaysWhileDataIsFetched(t *testing.T) {
	group := calm(t, 24, 3)
	leader := group.leader()
	leaver := group.nodes[leader.id%3]
	fetcher := group.nodes[(leader.id+1)%3]
	fetcher.fetching = true
	group.run(time.Second)

	leaver.crash()
	group.want = []uint64{min(leader.id, fetcher.id), max(leader.id, fetcher.id)}
	group.run(5 * time.Second)
	if !slices.Contains(leader.core.conf.Voters, leaver.id) {
		t.Fatal("the voter was removed while another member was fetching data")
	}

	fetcher.fetching = false
	group.changeTo(group.want...)
}

// A removed member that keeps running campaigns forever, because it is never notified. It must not
// affect the other members.
func TestRemovedMemberDoesNotDisrupt(t *testing.T) {
	group := calm(t, 23, 4)
	leader := group.leader()
	var want []uint64
	removed := group.nodes[leader.id%4]
	for _, node := range group.nodes {
		if node != removed {
			want = append(want, node.id)
		}
	}

	group.cutOff(removed.id) // so that it does not learn of its removal
	group.changeTo(want...)
	clear(group.cut)
	if removed.lost {
		removed.lost = false
		removed.start()
	}

	term := leader.core.state.term
	readies := group.stats.readies
	for range 100 {
		group.mustPropose()
		group.run(50 * time.Millisecond)
		if group.leader() != leader {
			t.Fatal("the leader does not serve")
		}
	}

	if leader.core.state.term != term || group.stats.readies != readies {
		t.Error("the removed member caused an election")
	}
	for _, p := range leader.core.Status(leader.clock()).Peers {
		if p.ID.Node() == removed.id {
			t.Error("the leader still counts the removed member")
		}
	}
}

func TestLowPriorityMemberIsLast(t *testing.T) {
	for seed := range uint64(20) {
		group := calm(t, 30+seed, 3)
		leader := group.leader()
		standby := group.nodes[leader.id%3]
		other := group.nodes[(leader.id+1)%3]
		standby.core.SetLowPriority(true)
		group.run(100 * time.Millisecond)

		if to, err := leader.core.handover.successor(0, 0); err != nil || to != other.id {
			t.Fatalf("the successor is %d, %v; want %d", to, err, other.id)
		}
		if to, err := leader.core.handover.successor(standby.id, 0); err != nil || to != standby.id {
			t.Fatalf("when the member in standby is named, the successor is %d, %v; want %d", to, err, standby.id)
		}

		leader.crash()
		if !group.until(3*time.Second, group.hasLeader) || group.leader() != other {
			t.Fatal("the member that is not in standby did not take over")
		}

		other.crash()
		leader.start()
		if !group.until(5*time.Second, group.hasLeader) {
			t.Fatal("no member leads")
		}
	}
}

// A member in standby is often the only one with the dead leader's last entry.
func TestLowPriorityMemberWithLongestLog(t *testing.T) {
	for seed := range uint64(20) {
		group := calm(t, 30+seed, 3)
		leader := group.leader()
		standby := group.nodes[leader.id%3]
		other := group.nodes[(leader.id+1)%3]
		standby.core.SetLowPriority(true)

		other.crash()
		group.propose()
		group.run(100 * time.Millisecond)
		leader.crash()
		other.start()

		limit := 2 * standby.core.cfg.Timing.ElectionTimeout()
		if !group.until(limit, group.hasLeader) {
			t.Fatalf("seed %d: no member leads after %v", seed, limit)
		}
	}
}

func TestOnlyVoterRestartsWithinTimeout(t *testing.T) {
	group := calm(t, 24, 1)
	only := group.leader()
	limit := only.core.cfg.Timing.ElectionTimeout() - time.Millisecond
	only.crash()
	only.start()
	if !group.until(limit, group.hasLeader) {
		t.Errorf("the only voter does not lead after %v", limit)
	}
}

func TestBadMembers(t *testing.T) {
	group := calm(t, 24, 1)
	for _, want := range [][]uint64{nil, {0}, {1, 1}} {
		if _, err := group.nodes[0].core.NewMemberChange(want); !errors.Is(err, ErrBadMembers) {
			t.Errorf("NewMemberChange(%v): got %v, want ErrBadMembers", want, err)
		}
	}
}

// TestRemovedWhileAppending completes a leader's own append after the change that removed the
// leader was applied.
func TestRemovedWhileAppending(t *testing.T) {
	group := calm(t, 1, 3)
	leader := group.leader()
	var others []uint64
	for _, node := range group.nodes {
		if node != leader {
			others = append(others, node.id)
		}
	}

	leader.core.rawNode.ApplyConfChange(raftpb.ConfChange{Type: raftpb.ConfChangeRemoveNode, NodeID: leader.id}.AsV2())
	if c := leader.core.rawNode.Status().Config.Voters; len(c.IDs()) != len(others) {
		t.Fatalf("the members are %v, want %v", c, others)
	}

	msg := raftpb.Message{
		Type:  raftpb.MsgAppResp,
		From:  leader.id,
		To:    leader.id,
		Term:  leader.core.state.term,
		Index: leader.core.Applied(),
	}
	leader.core.AppendDone(leader.clock(), &AppendWork{responses: []raftpb.Message{msg}})
}

// The others learn that a promotion is committed from the leader's next message. Until then, the
// group depends on its two former voters, as it did before the promotion.
func TestLeaderDiesAfterPromotion(t *testing.T) {
	tests := []struct {
		name       string
		delay      time.Duration // from the leader's applying the promotion to its crash
		mustReturn bool
	}{
		{"at once", 0, true},
		{"after a heartbeat", 30 * time.Millisecond, false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			for seed := range uint64(20) {
				group := calm(t, seed, 2)
				group.mustPropose()
				leader := group.leader()

				group.want = []uint64{1, 2, group.joiner().id}
				if !group.until(20*time.Second, func() bool { return len(leader.core.conf.Voters) == 3 }) {
					t.Fatalf("seed %d: the learner is not promoted", seed)
				}
				group.run(test.delay)
				leader.crash()

				if test.mustReturn {
					group.run(3 * time.Second)
					leader.start()
				}
				if !group.until(3*time.Second, group.hasLeader) {
					t.Fatalf("seed %d: the group has no leader", seed)
				}
				group.mustPropose()
			}
		})
	}
}
