package clustergroup

import (
	"context"
	"errors"
	"slices"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/raft/replica"
)

// governInterval is how soon the cluster's leader tries again what did not work.
const governInterval = time.Second

// Govern does what the leader of the cluster's group has to do: it makes the cluster, if there is
// none, brings the group's members to what the state says, and proposes what cluster.Plan finds. It
// runs on every node, and does nothing where the leader is elsewhere.
func (g *Group) Govern(ctx context.Context) {
	for ctx.Err() == nil {
		changed := g.Changes.Next()
		if g.leading.Load() {
			if err := g.governOnce(ctx); err != nil && ctx.Err() == nil && g.leading.Load() {
				g.cfg.Log.Warn("the cluster cannot be brought to what is configured yet; trying on", "err", err)
			}
		}
		select {
		case <-changed:
		case <-wait.Beat(governInterval):
		case <-ctx.Done():
		}
	}
}

// memberTimeout bounds one attempt to bring the group's members to what the state says: a node
// that joined and was not started yet must not stand in the way of others.
const memberTimeout = 5 * time.Second

func (g *Group) governOnce(ctx context.Context) error {
	s := g.State()
	if s.ID == "" {
		return g.makeCluster(ctx)
	}
	if a := g.alone.Load(); a != nil {
		return g.finishAlone(ctx, a)
	}
	if err := g.demandSeals(ctx); err != nil {
		return err
	}
	if err := g.fitMembers(ctx, s); err != nil {
		g.cfg.Log.Info("not all nodes take part in the cluster's decisions yet", "err", err)
	}
	for _, cmd := range g.State().Plan(replica.NodesOf(g.replica.Voters())) {
		cmd.By = "cluster"
		r, err := g.Propose(ctx, cmd)
		if err == nil {
			err = r.Err()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// makeCluster proposes the command that `holdfast init` has left.
func (g *Group) makeCluster(ctx context.Context) error {
	first, err := join.Pending(g.cfg.Data)
	if err != nil {
		return err
	}
	if first == nil {
		return errors.New("this node leads a cluster that is empty, and did not make it: its data folder is not whole")
	}
	r, err := g.Propose(ctx, cluster.Command{By: "init", Init: first})
	if err != nil {
		return err
	}
	return r.Err()
}

// fitMembers brings the group's voters to what the state says. Nodes that joined and do not answer
// yet are left for later, so that they do not stand in the way of those that do.
func (g *Group) fitMembers(ctx context.Context, s *cluster.State) error {
	have := replica.NodesOf(g.replica.Voters())
	want := s.Voters()
	slices.Sort(have)
	st := g.replica.Status()
	if slices.Equal(have, want) && !st.Joint && len(st.Learners) == 0 {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	there := slices.DeleteFunc(slices.Clone(want), func(m uint64) bool {
		return !slices.Contains(have, m) && !g.cfg.Peers.Answers(limited, m)
	})
	if len(there) == 1 && len(want) > 1 && g.replica.PairStatus().State == replica.PairAlone {
		return nil // the other one of two stays a learner until it is back
	}
	return g.replica.SetMembers(limited, replica.MemberIDs(there))
}
