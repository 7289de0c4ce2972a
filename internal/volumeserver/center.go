package volumeserver

import (
	"fmt"
	"slices"

	"holdfast/internal/cluster"
)

// reaches is how many other members of a volume this node reaches in both directions.
func (s *Server) reaches(v *cluster.Volume) (n int) {
	for _, m := range v.Members {
		if m != s.node.Number && s.transport.Reached(m) {
			n++
		}
	}
	return n
}

// moveToCenter gives the lead to a member that reaches more of the others than this one, if there
// is one.
func (s *Server) moveToCenter(state *cluster.State, v *cluster.Volume, o *cluster.Observed) error {
	able := slices.DeleteFunc(state.Ranked(v.Resource(), o.Able), func(id uint64) bool {
		n := state.Node(id)
		return n == nil || n.Standby || n.Leaving
	})
	to := s.center.Decide(o.Now, o.Leader, able, o.Reaches)
	if to == 0 {
		return nil
	}
	// Also if it fails, so that it is not tried all the time.
	s.center.Moved(o.Now)
	return s.move(to, fmt.Sprintf("node %s has connections to %d of the other nodes, and node %s to %d", state.NodeName(to), o.Reaches[to], s.node.Name, o.Reaches[o.Leader]))
}
