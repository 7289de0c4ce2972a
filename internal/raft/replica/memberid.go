package replica

import "holdfast/internal/raft/transport"

// MemberID is the number of a member of a group, which is not that of its node. Raft, and with it
// Core and ConfState, know members only, and call them uint64.
type MemberID = transport.MemberID

// MemberIDs returns the members that raft has under these numbers. The members of the cluster's own
// group have the numbers of their nodes.
func MemberIDs(numbers []uint64) []MemberID {
	ids := make([]MemberID, len(numbers))
	for i, n := range numbers {
		ids[i] = MemberID(n)
	}
	return ids
}

// RaftIDs returns the numbers that raft has for members.
func RaftIDs(members []MemberID) []uint64 {
	ids := make([]uint64, len(members))
	for i, id := range members {
		ids[i] = uint64(id)
	}
	return ids
}

// NodesOf returns the numbers of the nodes that members are on.
func NodesOf(members []MemberID) []uint64 {
	nodes := make([]uint64, len(members))
	for i, id := range members {
		nodes[i] = id.Node()
	}
	return nodes
}
