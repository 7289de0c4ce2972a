package core

import (
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
)

// TestLostRequestsForVotes checks that a group whose network recovers does not wait for the next
// election, which is up to two seconds away after many failures.
func TestLostRequestsForVotes(t *testing.T) {
	for name, role := range map[string]raft.StateType{"pre-vote": raft.StatePreCandidate, "vote": raft.StateCandidate} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(20) {
				group := calm(t, seed, 3)
				group.steady = true
				a := group.nodes[0]
				b := group.nodes[1]
				cut := func() { group.cutLink(a.id, b.id) }
				group.nodes[2].crash()
				cut()
				group.run(10 * time.Second)

				b.core.election.campaignAt += int64(time.Hour)
				b.core.election.unansweredRequests = nil // or b becomes a candidate too, and the vote is split
				if role == raft.StateCandidate {
					clear(group.cut)
					a.crawls = 20 * simMS
					if !group.until(5*time.Second, func() bool { return a.core.state.role != raft.StatePreCandidate }) {
						t.Fatalf("seed %d: no member campaigns", seed)
					}
					cut()
					group.run(50 * time.Millisecond)
					a.crawls = 0
				}

				clear(group.cut)
				if !group.until(300*time.Millisecond, group.hasLeader) {
					t.Errorf("seed %d: no member leads", seed)
				}
			}
		})
	}
}

// TestSplitVote checks that a split vote costs less than another election timeout, after which the
// vote could be split again.
func TestSplitVote(t *testing.T) {
	for seed := range uint64(50) {
		group := calm(t, seed, 3)
		group.steady = true
		group.leader().crash()
		rivals := slices.DeleteFunc(slices.Clone(group.nodes), func(node *simNode) bool { return node.core == nil })

		group.run(50 * time.Millisecond)
		for _, node := range rivals {
			node.core.election.campaignAt += int64(time.Hour)
			node.core.election.leaderGone = false // or it campaigns as soon as its promise expires
		}
		group.run(time.Second)

		for _, node := range rivals {
			node.core.election.campaign()
			node.core.afterStep()
			node.flush()
		}

		if !group.until(200*time.Millisecond, group.hasLeader) {
			t.Fatalf("seed %d: no member leads", seed)
		}
	}
}
