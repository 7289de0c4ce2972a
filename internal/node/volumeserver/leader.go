package volumeserver

import (
	"context"
	"net/http"

	"holdfast/client/api"
	"holdfast/internal/network/forward"
)

// AwaitLeader returns the leader as soon as it differs from known, or when ctx is done.
func (s *Server) AwaitLeader(ctx context.Context, known uint64) (api.LeaderResult, error) {
	for {
		leader, changed := s.leader.Get()
		result := api.LeaderResult{ID: s.number, Node: leader, Term: s.replica.Status().Term}
		if leader != known {
			return result, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return result, nil
		case <-s.ctx.Done():
			return api.LeaderResult{}, api.Errorf(http.StatusServiceUnavailable, "node %s is releasing volume %s", s.node.Name, s.name)
		}
	}
}

// Leader returns the node that leads the volume according to this node, or 0.
func (s *Server) Leader() uint64 {
	leader, _ := s.leader.Get()
	return leader
}

// Serving reports whether this node serves the volume. The channel is closed when it may have begun
// to.
func (s *Server) Serving() (bool, <-chan struct{}) {
	t := s.target()
	return t.Local, t.Changed
}

// target returns where this volume's clients are served.
func (in *instance) target() forward.Target {
	node, changed := in.leader.Get()
	if node == in.node.Number {
		return forward.Target{Local: in.IsServing(), Changed: changed}
	}
	return forward.Target{Node: node, Changed: changed}
}
