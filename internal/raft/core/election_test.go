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
				s := calm(t, seed, 3)
				s.steady = true
				a, b := s.nodes[0], s.nodes[1]
				cut := func() { s.cut[[2]uint64{a.id, b.id}], s.cut[[2]uint64{b.id, a.id}] = true, true }
				s.nodes[2].crash()
				cut()
				s.run(10 * time.Second)
				b.core.election.campaignAt += int64(time.Hour)
				b.core.election.unanswered = nil // or b becomes a candidate too, and the vote is split
				if role == raft.StateCandidate {
					clear(s.cut)
					a.crawls = 20 * simMS
					if !s.until(5*time.Second, func() bool { return a.core.state.role != raft.StatePreCandidate }) {
						t.Fatalf("seed %d: no member campaigns", seed)
					}
					cut()
					s.run(50 * time.Millisecond)
					a.crawls = 0
				}
				clear(s.cut)
				if !s.until(300*time.Millisecond, func() bool { return s.leader() != nil }) {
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
		s := calm(t, seed, 3)
		s.steady = true
		s.leader().crash()
		rivals := slices.DeleteFunc(slices.Clone(s.nodes), func(n *simNode) bool { return n.core == nil })
		s.run(50 * time.Millisecond)
		for _, n := range rivals {
			n.core.election.campaignAt += int64(time.Hour)
		}
		s.run(time.Second)
		for _, n := range rivals {
			n.core.election.campaign()
			n.core.afterStep()
			n.flush()
		}
		if !s.until(200*time.Millisecond, func() bool { return s.leader() != nil }) {
			t.Fatalf("seed %d: no member leads", seed)
		}
	}
}
