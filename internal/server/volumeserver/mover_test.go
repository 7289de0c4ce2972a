package volumeserver

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/outage"
)

// election is a replica on node 1 whose successors are too slow. Each transfer ends with a
// leaderless period, after which a node from wins is the leader.
type election struct {
	wins   []uint64
	fails  error // returned by all transfers
	tries  int
	leader uint64
	quiet  int // number of Status calls that report no leader
	news   *wait.Changes
}

func (e *election) Transfer(context.Context, uint64, outage.Handover) error {
	e.tries++
	if e.fails != nil {
		return e.fails
	}

	e.leader = e.wins[e.tries-1]
	e.quiet = 2
	return core.ErrNotTakenOver
}

func (e *election) Status() core.Status {
	if e.quiet > 0 {
		e.quiet--
		e.news.Signal()
		return core.Status{}
	}
	return core.Status{Leader: transport.MemberID(e.leader)}
}

func (e *election) News() *wait.Changes {
	e.news = new(wait.Changes)
	return e.news
}

func (e *election) Serving() bool { return e.leader == 1 }

// TestSlowSuccessor checks a move whose successor does not take over in time. The move succeeds if
// the successor eventually leads, is retried if the old leader does, and fails if a third node
// does.
func TestSlowSuccessor(t *testing.T) {
	for _, tt := range []struct {
		name     string
		election election
		to       uint64
		tries    int
		want     error
	}{
		{"it leads in the end", election{wins: []uint64{2}}, 2, 1, nil},
		{"the old leader leads, then the successor", election{wins: []uint64{1, 1, 2}}, 2, 3, nil},
		{
			"the old leader leads, whatever is tried",
			election{wins: []uint64{1, 1, 1}},
			2,
			moveTries,
			core.ErrNotTakenOver,
		},
		{"a third leads", election{wins: []uint64{3}}, 2, 1, core.ErrNotTakenOver},
		{"a third leads and any will do", election{wins: []uint64{1, 3}}, 0, 2, nil},
		{"another error", election{fails: core.ErrNoSuccessor}, 2, 1, core.ErrNoSuccessor},
	} {
		t.Run(tt.name, func(t *testing.T) {
			anyNode := tt.to == 0
			err := transferLeadership(t.Context(), &tt.election, 1, 2, anyNode, outage.Handover{}, 0)
			if !errors.Is(err, tt.want) || tt.election.tries != tt.tries {
				t.Errorf("got %v after %d tries, want %v after %d", err, tt.election.tries, tt.want, tt.tries)
			}
		})
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := transferLeadership(ctx, &election{wins: []uint64{0}}, 1, 2, false /* any node */, outage.Handover{}, 0)
	if !errors.Is(err, core.ErrNotTakenOver) {
		t.Errorf("with no leader: got %v, want %v", err, core.ErrNotTakenOver)
	}
}

// TestAwaitApplied has a follower work off a backlog of 300 ms at twice the leader's speed.
func TestAwaitApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		status := func() core.Status {
			ms := uint64(time.Since(began).Milliseconds())
			commit := 600 + ms
			follower := core.PeerStatus{ID: 2, Active: true, Applied: min(2*ms, commit)}
			return core.Status{Commit: commit, Peers: []core.PeerStatus{follower, {ID: 3, Active: true}}}
		}

		awaitApplied(t.Context(), status, 2)
		if st := status(); st.Commit-st.Peers[0].Applied > 50 || time.Since(began) > time.Second {
			t.Errorf("got %+v after %v, want node 2 at most 50 entries behind within a second", st, time.Since(began))
		}
	})
}
