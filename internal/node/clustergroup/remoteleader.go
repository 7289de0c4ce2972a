package clustergroup

import (
	"cmp"
	"context"
	"sync"
	"time"

	"holdfast/internal/admin/peers"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// A node that has lost its link to the leader gets no Raft messages, but can still call the leader
// through a third node. That is enough to keep its failover groups running.

// findLeaderEvery is how often a node without a leader asks the other nodes whether they lead.
const findLeaderEvery = 300 * time.Millisecond

// ReportedLeader returns the result of Leader or, if Raft knows of no leader, the node that
// FindLeader last found to lead. That node may have no link to this one, and may no longer lead.
func (g *Member) ReportedLeader() uint64 { return cmp.Or(g.Leader(), g.remoteLeader.Load()) }

// FindLeader maintains the result of ReportedLeader until ctx is canceled.
func (g *Member) FindLeader(ctx context.Context) {
	for ctx.Err() == nil {
		changed := g.Changes.Next()
		state := g.State()
		if len(state.Failover) == 0 {
			// Only failover groups need the result, so there is nothing to do until one exists.
			g.remoteLeader.Store(0)
			_ = wait.For(ctx, changed)
			continue
		}

		if leader := g.Leader(); leader != 0 {
			g.remoteLeader.Store(leader) // most likely it still leads when the link to it fails
		} else {
			g.askForLeader(ctx, state)
		}
		wait.Pause(ctx, findLeaderEvery)
	}
}

// askForLeader asks all other nodes at once, and remembers one that says that it leads.
func (g *Member) askForLeader(ctx context.Context, state *cluster.State) {
	ctx, cancel := pace.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()

	var asking sync.WaitGroup
	for i := range state.Nodes {
		number := state.Nodes[i].Number
		if number == g.cfg.Identity.Node {
			continue
		}
		client, err := g.cfg.Peers.Client(number, "" /* by */)
		if err != nil {
			continue // a witness
		}

		asking.Go(func() {
			if status, err := client.Status(ctx, true /* local */); err == nil && status.Quorum.Serving {
				g.remoteLeader.Store(number)
			}
		})
	}
	asking.Wait()
}
