package volumeserver

import (
	"context"

	"holdfast/internal/raft/replica"
)

// Member is this node's part in a volume's group.
type Member struct{ *replica.Replica }

// Transfer hands leadership to a node, or to the best if it is 0; see replica.Replica.Transfer.
func (m Member) Transfer(ctx context.Context, node uint64) error {
	return m.Replica.Transfer(ctx, m.voterAt(node))
}

// Resign gives up leadership in favour of a node; see replica.Replica.Resign.
func (m Member) Resign(ctx context.Context, node uint64, why string) error {
	return m.Replica.Resign(ctx, m.voterAt(node), why)
}

// voterAt returns the voter at a node. If there is none, raft refuses the number that it returns.
func (m Member) voterAt(node uint64) replica.MemberID {
	for _, id := range m.Voters() {
		if id.Node() == node {
			return id
		}
	}
	return replica.MemberID(node)
}

// names returns the names of members' nodes.
func (s *Server) names(members []replica.MemberID) []string {
	var names []string
	for _, id := range members {
		names = append(names, s.nodeName(id.Node()))
	}
	return names
}
