package clustergroup

import (
	"context"
	"errors"
	"slices"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

// reconcileInterval is the delay before the cluster leader retries a failed step.
const reconcileInterval = time.Second

// Reconcile performs the duties of the cluster leader. It creates the cluster if necessary, adjusts
// the group's membership to match the state, and proposes the commands that cluster.Plan returns.
// It runs on every node but acts only on the leader.
func (g *Member) Reconcile(ctx context.Context) {
	for ctx.Err() == nil {
		changed := g.Changes.Next()
		if g.leading.Load() {
			if err := g.reconcileOnce(ctx); err != nil && ctx.Err() == nil && g.leading.Load() {
				g.cfg.Log.Warn("failed to apply the cluster configuration; retrying", "err", err)
				changed = nil // a refused command changes the state too, and would end the pause
			}
		}
		wait.AtMost(ctx, wait.UntilBeat(reconcileInterval), changed)
	}
}

// memberTimeout limits one attempt to adjust the group's membership, so that a node that has joined
// but not started does not block other nodes.
const memberTimeout = 5 * time.Second

// reconcileOnce performs one round of the duties that Reconcile describes.
func (g *Member) reconcileOnce(ctx context.Context) error {
	state := g.State()
	if state.ID == "" {
		return g.createCluster(ctx)
	}
	if decision := g.aloneDecision.Load(); decision != nil {
		return g.finishAlone(ctx, decision)
	}

	if err := g.reconcileMembers(ctx, state); err != nil {
		g.cfg.Log.Info("not all nodes are voting in the cluster yet", "err", err)
	}

	for _, cmd := range g.State().Plan(durable.NodesOf(g.replica.Voters())) {
		cmd.By = cluster.ByCluster
		result, err := g.Propose(ctx, cmd)
		if err != nil {
			return err
		}
		if err := result.Err(); err != nil {
			return err
		}
	}
	return nil
}

// createCluster proposes the command that `holdfast init` saved.
func (g *Member) createCluster(ctx context.Context) error {
	first, err := join.PendingInit(g.cfg.Data)
	if err != nil {
		return err
	}
	if first == nil {
		return errors.New("this node leads an empty cluster that it did not create: its data directory is incomplete")
	}

	first.SealedBy = cluster.NewSealer(g.cfg.Vault.ClusterKey(g.State())).Public()
	result, err := g.Propose(ctx, cluster.Command{By: "init", Init: first})
	if err != nil {
		return err
	}
	return result.Err()
}

// reconcileMembers adjusts the group's voters to match the state. New nodes that are not responding
// yet are added later, so that they do not hold up the others.
func (g *Member) reconcileMembers(ctx context.Context, state *cluster.State) error {
	have := durable.NodesOf(g.replica.Voters())
	want := state.Voters()

	// Only members receive the state, from which a volume's leader learns where its copies go.
	for _, node := range cluster.LeavingSources(state) {
		if g.cfg.Peers.Answers(ctx, node) {
			want = append(want, node)
		}
	}

	slices.Sort(have)
	slices.Sort(want)
	status := g.replica.Status()
	changing := status.Joint || len(status.Learners) > 0
	if slices.Equal(have, want) && !changing {
		return nil
	}

	limited, cancel := context.WithTimeout(ctx, memberTimeout+g.pace.Slack())
	defer cancel()

	voters := make([]uint64, 0, len(want))
	for _, node := range want {
		if slices.Contains(have, node) || g.cfg.Peers.Answers(limited, node) {
			voters = append(voters, node)
		}
	}

	othersMissing := len(voters) == 1 && len(want) > 1
	if othersMissing && g.replica.PairStatus().State == core.PairAlone {
		return nil // the other node of the pair stays a learner until it is back
	}
	return g.replica.SetMembers(limited, durable.MemberIDs(voters))
}
