package volumeserver

import (
	"context"
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/pace"
	"holdfast/internal/network/forward"
	"holdfast/internal/nfs/serving"
)

// AwaitLeader implements peerapi.OpLeader. With options.Wait, it waits until the leader differs
// from options.Known. The end of ctx is not an error: the unchanged leader is returned.
func (s *Server) AwaitLeader(ctx context.Context, options peerapi.LeaderOptions) (peerapi.LeaderResult, error) {
	for {
		leader, changed := s.leader.Get()
		result := peerapi.LeaderResult{ID: s.number, Node: leader, Term: s.replica.Status().Term}
		mustWait := options.Wait && leader == options.Known
		if !mustWait {
			return result, nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return result, nil
		case <-s.ctx.Done():
			return peerapi.LeaderResult{}, api.Errorf(http.StatusServiceUnavailable, "node %s is releasing volume %s",
				s.node.Name, s.name)
		}
	}
}

// Leader implements leader.Server.
func (s *Server) Leader() (node uint64, changed <-chan struct{}) { return s.leader.Get() }

// Serving reports whether this node serves the volume. The channel is closed when the leader
// changes or this node begins to serve, after which the caller should ask again.
func (s *Server) Serving() (bool, <-chan struct{}) {
	t := s.target()
	return t.Local, t.Changed
}

// target returns where this volume's clients are served.
func (s *Server) target() forward.Target {
	node, changed := s.leader.Get()
	if node == s.node.Number {
		return forward.Target{Local: s.IsServing(), Changed: changed}
	}
	return forward.Target{Node: node, Changed: changed}
}

// IsServing reports whether this node is serving clients.
func (s *Server) IsServing() bool {
	return s.serving.Phase() == serving.Serving && s.replica.Serving()
}

// KeepsClients reports whether clients should connect to this node. While the nodes are slow, that
// includes a short lapse of the lease, during which requests wait. Otherwise a balancer would drop
// its connections, and each forwarded client would repeat its handshake.
func (s *Server) KeepsClients() bool {
	return s.serving.Admits() && s.replica.ServedWithin(pace.From(s.ctx).Allowance())
}
