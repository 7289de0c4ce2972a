package clustergroup

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
)

// A node's copy of the cluster state is a cache, which may be arbitrarily old. It is good for
// display and for finding peers. To decide on it, a node first asks the leader how far the log has
// got, and waits until it has applied that much (ReadIndex; Ongaro's thesis, section 6.4). The
// leader answers under its lease, so that costs one round trip and no write.

// ErrBehind is wrapped by the error of Confirm if the leader has responded, and this node has not
// caught up with it.
var ErrBehind = cause.Errorf(cause.Unavailable, "is behind the cluster's leader")

// Progress implements peerapi.OpProgress.
func (g *Member) Progress() peerapi.Progress {
	// The lease is checked first. A state that is read later has at least what the leader had then.
	current := g.ServingTerm() != 0 && g.aloneDecision.Load() == nil
	pending := false
	if current {
		status := g.replica.Status()
		pending = status.Last > status.Applied
	}

	state, index := g.StateAndIndex()
	return peerapi.Progress{Count: state.Count, Index: index, Current: current && state.ID != "", Pending: pending}
}

// Drain is like Confirm, but the state also has the commands that were merely proposed before the
// call. Their callers may have given up, and they can still take effect.
func (g *Member) Drain(ctx context.Context) (*cluster.State, error) {
	deadline := time.Now().Add(LeaderTimeout + g.pace.Slack())
	for {
		changed := g.Changes.Next()
		asking, cancel := context.WithDeadline(ctx, deadline)
		progress := g.leadersProgress(asking)
		cancel()
		if progress.Current && !progress.Pending {
			break
		}

		if !wait.AtMost(ctx, LeaderPoll, changed) || time.Now().After(deadline) {
			return nil, api.Errorf(http.StatusServiceUnavailable, "the cluster cannot record changes at present, "+
				"so an earlier one may yet take effect: see `holdfast status`, and then repeat this command")
		}
	}

	confirmed, err := g.Confirm(ctx, LeaderTimeout)
	return confirmed.State, err
}

// Confirm returns a state that has every command that was acknowledged before the call. It fails
// with status 503 if that takes longer than timeout, which it lengthens while the nodes are slow.
// With a timeout below LeaderTimeout, it fails at once if there has been no leader for that long.
func (g *Member) Confirm(ctx context.Context, timeout time.Duration) (cluster.Confirmed, error) {
	impatient := timeout < LeaderTimeout
	timeout += g.pace.Slack()
	// The question is this node's own, so it has neither the caller's credential nor its options.
	limited, cancel := context.WithTimeout(g.ctx, timeout)
	defer cancel()
	stop := context.AfterFunc(ctx, cancel)
	defer stop()

	hopeless := func() bool { return impatient && g.Leaderless() > timeout }
	target, found := g.awaitLeadersProgress(limited, hopeless)
	if !found {
		return cluster.Confirmed{}, api.Errorf(http.StatusServiceUnavailable,
			"node %s cannot confirm that it has the cluster's current settings: it is not in contact with "+
				"a node that manages the cluster", g.cfg.Identity.Name)
	}

	for {
		changed := g.Changes.Next()
		if state, index := g.StateAndIndex(); index >= target.Index && state.Count >= target.Count {
			return cluster.Confirmed{State: state}, nil
		}
		// An entry that does not change the state is not signaled.
		if !wait.AtMost(limited, LeaderPoll, changed) {
			return cluster.Confirmed{}, fmt.Errorf("node %s %w: use another node, and see `holdfast status`",
				g.cfg.Identity.Name, ErrBehind)
		}
	}
}

// awaitLeadersProgress returns the progress of the cluster's leader. It returns false if ctx ends
// first, or once hopeless returns true.
func (g *Member) awaitLeadersProgress(ctx context.Context, hopeless func() bool) (peerapi.Progress, bool) {
	for {
		changed := g.Changes.Next()
		if progress := g.leadersProgress(ctx); progress.Current {
			return progress, true
		}

		if hopeless() || !wait.AtMost(ctx, max(LeaderPoll, g.pace.Timing().Heartbeat), changed) {
			return peerapi.Progress{}, false
		}
	}
}

// leadersProgress asks the leader for its progress once. It returns the zero value if that fails.
func (g *Member) leadersProgress(ctx context.Context) peerapi.Progress {
	if g.Leads() {
		return g.Progress()
	}

	leader := g.Leader()
	if leader == 0 || leader == g.cfg.Identity.Node {
		return peerapi.Progress{}
	}
	client, err := g.cfg.Peers.Client(leader, "" /* by */)
	if err != nil {
		return peerapi.Progress{}
	}

	asking, stop := g.whileLeads(ctx, leader)
	defer stop()
	progress, _ := client.Progress(asking) // the caller asks again
	return progress
}

// whileLeads returns a context for a request to the leader, which ends as soon as another node
// leads. A leader that hangs or has lost its power never closes the connection.
func (g *Member) whileLeads(ctx context.Context, leader uint64) (context.Context, context.CancelFunc) {
	leaderAtStart := g.Leader()
	replaced := func() bool {
		current := g.Leader()
		return current != 0 && current != leaderAtStart && current != leader
	}

	asking, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		_ = g.Changes.Until(asking, replaced) // an error means that the request has ended
	}()
	return asking, stop
}

// Observe samples the conditions that matter only if they last. It must be called regularly.
func (g *Member) Observe() {
	g.Leaderless() // each call takes a sample

	raft := g.replica.Status()
	g.recency.Update(&raft, replica.Applied)
	g.chooseRelayed(&raft)
}

// Behind returns how long another member has lacked a committed entry. raft must be the status of
// the leader.
func (g *Member) Behind(raft *core.Status, peer *core.PeerStatus) time.Duration {
	return g.recency.Behind(peer, raft.Commit, replica.Applied)
}
