package replica

import "holdfast/internal/raft/transport"

// MemberID identifies a member of a group, and is distinct from its node's ID. Raft, Core and
// ConfState deal only with members, and represent them as uint64.
type MemberID = transport.MemberID

// MemberIDs converts Raft IDs to member IDs. In the cluster's own Raft group, member IDs equal node
// IDs.
func MemberIDs(numbers []uint64) []MemberID {
	ids := make([]MemberID, len(numbers))
	for i, n := range numbers {
		ids[i] = MemberID(n)
	}
	return ids
}

// RaftIDs converts member IDs to Raft IDs.
func RaftIDs(members []MemberID) []uint64 {
	ids := make([]uint64, len(members))
	for i, id := range members {
		ids[i] = uint64(id)
	}
	return ids
}

// NodesOf returns the IDs of the nodes that host the members.
func NodesOf(members []MemberID) []uint64 {
	nodes := make([]uint64, len(members))
	for i, id := range members {
		nodes[i] = id.Node()
	}
	return nodes
}
