package node

import (
	"context"
	"errors"
	"net/http"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/nodeport"
	"holdfast/internal/node/volumeserver"
)

// whoLeads returns the node that leads a volume, as far as this node or those that keep the volume
// know.
func (n *Node) whoLeads(ctx context.Context, v *cluster.Volume) (uint64, error) {
	if s := n.server(v.ID); s != nil {
		if leader := s.Raft().Status().Leader.Node(); leader != 0 {
			return leader, nil
		}
	} else {
		state := n.state()
		for _, m := range state.Servers(v) {
			c, err := n.peers.Client(m, "")
			if err != nil {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, peers.AnswerTimeout)
			st, err := c.Status(limited, true)
			cancel()
			if err != nil {
				continue
			}
			for i := range st.Volumes {
				if st.Volumes[i].Name == v.Spec.Name && st.Volumes[i].Leader != "" {
					if leader := state.NodeNamed(st.Volumes[i].Leader); leader != nil {
						return leader.Number, nil
					}
				}
			}
		}
	}
	if v.OnGroup() {
		return 0, api.Errorf(statusNotLeader, "nobody serves volume %s at the moment: `holdfast group show %s` says why", v.Spec.Name, v.Spec.Group)
	}
	return 0, api.Errorf(statusNotLeader, "volume %s has no leader at the moment: most of the nodes that keep it must be up", v.Spec.Name)
}

// changePatience is how long what only a volume's leader can do waits for one: many times what an
// election takes.
const changePatience = 3 * time.Second

// onLeader runs here if this node leads the volume, or there at the node that does. While the
// leader changes it waits for the next one; nothing has been done then.
func onLeader[T any](ctx context.Context, n *Node, by, name string, here func(s *volumeserver.Server) (T, error), there func(c *api.Client) (T, error)) (T, error) {
	limited, cancel := context.WithTimeout(ctx, changePatience)
	defer cancel()
	for {
		v, err := tryOnLeader(limited, ctx, n, by, name, here, there)
		if !hasStatus(err, statusNotLeader) {
			return v, err
		}
		if wait.Pause(limited, clustergroup.LeaderPoll); limited.Err() != nil || api.PassedOn(ctx) {
			return v, err
		}
	}
}

// statusNotLeader is the answer of a node that was taken for the leader of a volume, or knows of
// none, and so has done nothing.
const statusNotLeader = http.StatusMisdirectedRequest

// tryOnLeader looks for the leader until limited ends; what it does then may take as long as ctx.
func tryOnLeader[T any](limited, ctx context.Context, n *Node, by, name string, here func(s *volumeserver.Server) (T, error), there func(c *api.Client) (T, error)) (T, error) {
	var none T
	v, err := n.cluster.Volume(name)
	if err != nil {
		return none, err
	}
	leader, err := n.whoLeads(limited, v)
	if err != nil {
		return none, err
	}
	if leader == n.id.Node {
		if s := n.server(v.ID); s != nil {
			return here(s)
		}
	}
	if api.PassedOn(ctx) {
		return none, api.Errorf(statusNotLeader, "volume %s is changing its leader: try again", name)
	}
	c, err := n.peers.Client(leader, by)
	if err != nil {
		return none, err
	}
	return there(c)
}

// isAnswer reports whether an error is what another node answered, and not that it cannot be
// reached.
func isAnswer(err error) bool {
	var refused *api.Error
	return errors.As(err, &refused)
}

// hasStatus reports whether an error is an answer with an HTTP status.
func hasStatus(err error, status int) bool {
	var refused *api.Error
	return errors.As(err, &refused) && refused.Status == status
}

// Transfer implements api.Backend.
func (n *Node) Transfer(ctx context.Context, by, name, to string) (api.TransferResult, error) {
	if v := n.state().Volume(name); v != nil && v.OnGroup() {
		return n.moveWithGroup(ctx, by, v, to)
	}
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) (api.TransferResult, error) { return s.Transfer(ctx, to) },
		func(c *api.Client) (api.TransferResult, error) { return c.Transfer(ctx, name, to) })
}

// Explain implements api.Backend.
func (n *Node) Explain(ctx context.Context, by, name string) (api.Explanation, error) {
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) (api.Explanation, error) { return s.Explain() },
		func(c *api.Client) (api.Explanation, error) { return c.Explain(ctx, name) })
}

// Check implements api.Backend. A check that loses its leader, be it moved or dead, starts again on
// the next one.
func (n *Node) Check(ctx context.Context, by, name string) (api.CheckResult, error) {
	began := time.Now()
	var silent time.Time // since when the leader does not answer
	for {
		answered := true
		res, err := onLeader(ctx, n, by, name,
			func(s *volumeserver.Server) (api.CheckResult, error) { return s.Check(ctx) },
			func(c *api.Client) (api.CheckResult, error) {
				res, err := c.Check(ctx, name)
				answered = err == nil || isAnswer(err)
				return res, err
			})
		switch {
		case err == nil || ctx.Err() != nil || api.PassedOn(ctx):
			return res, err
		case answered && (!hasStatus(err, volumeserver.StatusLeadLost) || time.Since(began) > volumeserver.CheckLimit):
			return res, err
		case answered:
			silent = time.Time{}
		case silent.IsZero():
			silent = time.Now()
		case time.Since(silent) > changePatience:
			return res, err
		}
		wait.Pause(ctx, clustergroup.LeaderPoll)
	}
}

// Locks implements api.Backend.
func (n *Node) Locks(ctx context.Context, by, name string) ([]api.LockStatus, error) {
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) ([]api.LockStatus, error) { return s.Locks(ctx) },
		func(c *api.Client) ([]api.LockStatus, error) { return c.Locks(ctx, name) })
}

// Release implements api.Backend.
func (n *Node) Release(ctx context.Context, by, name, client string) ([]api.ClientStatus, error) {
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) ([]api.ClientStatus, error) { return s.Release(ctx, by, client) },
		func(c *api.Client) ([]api.ClientStatus, error) { return c.Release(ctx, name, client) })
}

// Leader implements api.Backend.
func (n *Node) Leader(ctx context.Context, name string, known uint64) (api.LeaderResult, error) {
	v, err := n.cluster.Volume(name)
	if err != nil {
		return api.LeaderResult{}, err
	}
	s := n.server(v.ID)
	if s == nil {
		return api.LeaderResult{}, api.Errorf(http.StatusConflict, "node %s keeps no copy of volume %s", n.id.Name, name)
	}
	limited, cancel := context.WithTimeout(ctx, nodeport.LeaderHold)
	defer cancel()
	return s.AwaitLeader(limited, known)
}
