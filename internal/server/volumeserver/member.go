package volumeserver

import (
	"context"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/outage"
)

// Member is this node's member of a volume's Raft group.
type Member struct{ *replica.Replica }

// Transfer transfers leadership to a node, or to the best node if node is 0. See
// replica.Replica.Transfer.
func (m Member) Transfer(ctx context.Context, node uint64, handover outage.Handover) error {
	return m.Replica.Transfer(ctx, voterAt(m.Voters(), node), handover.Encode())
}

// Resign steps down in favor of a node. See replica.Replica.Resign.
func (m Member) Resign(ctx context.Context, node uint64, handover outage.Handover) error {
	return m.Replica.Resign(ctx, voterAt(m.Voters(), node), handover.Cause, handover.Encode())
}

// voterAt returns the voter on a node. If there is none, it returns an ID that Raft rejects.
func voterAt(voters []transport.MemberID, node uint64) transport.MemberID {
	for _, id := range voters {
		if id.Node() == node {
			return id
		}
	}
	return transport.MemberID(node)
}

// isLeader reports whether this node is the leader, with or without the lease.
func (m Member) isLeader() bool { return m.Status().Role == core.RoleLeader }

// leads reports whether this node is the leader in the given term, with or without the lease.
func (m Member) leads(term uint64) bool {
	raft := m.Status()
	return raft.Role == core.RoleLeader && raft.Term == term
}
