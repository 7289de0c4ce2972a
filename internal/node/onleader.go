package node

import (
	"context"
	"errors"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/backing"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/nodeport"
	"holdfast/internal/node/volumeserver"
)

// findLeader returns the node that leads a volume, according to this node or the nodes that hold
// its replicas.
func (n *Node) findLeader(ctx context.Context, v *cluster.Volume) (uint64, error) {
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
	return 0, api.Errorf(statusNotLeader, "%s", backing.Of(&v.Spec).WhyUnserved())
}

// changeTimeout is how long a leader-only operation waits for the volume to have a leader. It is
// many times the duration of an election.
const changeTimeout = 3 * time.Second

// onLeader runs an operation on the volume's leader. If this node is the leader, it calls the first
// function with the local server; otherwise it calls the second with a client for the leader.
// During a leader change it waits and retries, which is safe because the operation has not run.
func onLeader[T any](ctx context.Context, n *Node, by, name string, here func(s *volumeserver.Server) (T, error), there func(c *peerapi.Client) (T, error)) (T, error) {
	limited, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for {
		v, err := tryOnLeader(limited, ctx, n, by, name, here, there)
		if !hasStatus(err, statusNotLeader) {
			return v, err
		}
		if wait.Pause(limited, clustergroup.LeaderPoll); limited.Err() != nil || apiserver.Forwarded(ctx) {
			return v, err
		}
	}
}

// statusNotLeader is the HTTP status that a node returns if it was mistaken for a volume's leader
// or knows of no leader. It guarantees that the operation has not run.
const statusNotLeader = http.StatusMisdirectedRequest

// tryOnLeader makes one attempt for onLeader. The first context bounds the search for the leader,
// and ctx bounds the operation itself.
func tryOnLeader[T any](limited, ctx context.Context, n *Node, by, name string, here func(s *volumeserver.Server) (T, error), there func(c *peerapi.Client) (T, error)) (T, error) {
	var none T
	v, err := n.cluster.Volume(name)
	if err != nil {
		return none, err
	}
	leader, err := n.findLeader(limited, v)
	if err != nil {
		return none, err
	}
	if leader == n.id.Node {
		if s := n.server(v.ID); s != nil {
			return here(s)
		}
	}
	if apiserver.Forwarded(ctx) {
		return none, api.Errorf(statusNotLeader, "the leader of volume %s is changing: try again", name)
	}
	c, err := n.peers.Client(leader, by)
	if err != nil {
		return none, err
	}
	return there(c)
}

// isAnswer reports whether an error is a response from another node rather than a failure to reach
// it.
func isAnswer(err error) bool {
	var refused *api.Error
	return errors.As(err, &refused)
}

// hasStatus reports whether an error is a response with the given HTTP status.
func hasStatus(err error, status int) bool {
	var refused *api.Error
	return errors.As(err, &refused) && refused.Status == status
}

// Transfer implements publicapi.Leaders.
func (n *Node) Transfer(ctx context.Context, by, name, to string) (api.TransferResult, error) {
	v, err := n.cluster.Volume(name)
	if err != nil {
		return api.TransferResult{}, err
	}
	return n.kindOf(&v.Spec).move(ctx, by, v, to)
}

// move implements volumeKind.
func (k replicatedVolume) move(ctx context.Context, by string, v *cluster.Volume, to string) (api.TransferResult, error) {
	n, name := k.n, v.Spec.Name
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) (api.TransferResult, error) { return s.Transfer(ctx, by, to) },
		func(c *peerapi.Client) (api.TransferResult, error) { return c.MoveVolume(ctx, name, to) })
}

// Explain implements publicapi.Leaders.
func (n *Node) Explain(ctx context.Context, by, name string) (api.Explanation, error) {
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) (api.Explanation, error) { return s.Explain() },
		func(c *peerapi.Client) (api.Explanation, error) { return c.Explain(ctx, name) })
}

// Check implements publicapi.Leaders. If leadership moves or the leader dies during a check, the
// check restarts on the next leader.
func (n *Node) Check(ctx context.Context, by, name string) (api.CheckResult, error) {
	began := time.Now()
	var silent time.Time // when the leader stopped responding
	for {
		answered := true
		res, err := onLeader(ctx, n, by, name,
			func(s *volumeserver.Server) (api.CheckResult, error) { return s.Check(ctx) },
			func(c *peerapi.Client) (api.CheckResult, error) {
				res, err := c.Check(ctx, name)
				answered = err == nil || isAnswer(err)
				return res, err
			})
		switch {
		case err == nil || ctx.Err() != nil || apiserver.Forwarded(ctx):
			return res, err
		case answered && (!hasStatus(err, volumeserver.StatusLeadershipLost) || time.Since(began) > volumeserver.CheckLimit):
			return res, err
		case answered:
			silent = time.Time{}
		case silent.IsZero():
			silent = time.Now()
		case time.Since(silent) > changeTimeout:
			return res, err
		}
		wait.Pause(ctx, clustergroup.LeaderPoll)
	}
}

// Locks implements publicapi.Leaders.
func (n *Node) Locks(ctx context.Context, by, name string) ([]api.LockStatus, error) {
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) ([]api.LockStatus, error) { return s.Locks(ctx) },
		func(c *peerapi.Client) ([]api.LockStatus, error) { return c.Locks(ctx, name) })
}

// Release implements publicapi.Leaders.
func (n *Node) Release(ctx context.Context, by, name, client string) ([]api.ClientStatus, error) {
	return onLeader(ctx, n, by, name,
		func(s *volumeserver.Server) ([]api.ClientStatus, error) { return s.Release(ctx, by, client) },
		func(c *peerapi.Client) ([]api.ClientStatus, error) { return c.Release(ctx, name, client) })
}

// Leader implements peerapi.Replicas.
func (n *Node) Leader(ctx context.Context, name string, known uint64) (api.LeaderResult, error) {
	v, err := n.cluster.Volume(name)
	if err != nil {
		return api.LeaderResult{}, err
	}
	s := n.server(v.ID)
	if s == nil {
		return api.LeaderResult{}, api.Errorf(http.StatusConflict, "node %s holds no copy of volume %s", n.id.Name, name)
	}
	limited, cancel := context.WithTimeout(ctx, nodeport.LeaderHold)
	defer cancel()
	return s.AwaitLeader(limited, known)
}
