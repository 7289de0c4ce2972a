package durable

import "holdfast/internal/raft/transport"

// MemberIDs converts Raft IDs to member IDs. In the cluster's own Raft group, member IDs equal node
// IDs.
func MemberIDs(numbers []uint64) []transport.MemberID {
	ids := make([]transport.MemberID, len(numbers))
	for i, n := range numbers {
		ids[i] = transport.MemberID(n)
	}
	return ids
}

// RaftIDs converts member IDs to Raft IDs.
func RaftIDs(members []transport.MemberID) []uint64 {
	ids := make([]uint64, len(members))
	for i, id := range members {
		ids[i] = uint64(id)
	}
	return ids
}

// NodesOf returns the IDs of the nodes that host the members.
func NodesOf(members []transport.MemberID) []uint64 {
	nodes := make([]uint64, len(members))
	for i, id := range members {
		nodes[i] = id.Node()
	}
	return nodes
}

// WitnessBit is set in the IDs of witnesses. A witness is a voter that stores the terms and indexes
// of log entries, but not their payloads. It never leads, and has no state unless
// core.Config.WitnessState gives it the payloads too. It lets a group with two replicas of the data
// continue when one is lost (core/DESIGN.md, "The witness").
const WitnessBit = 1 << 32

// IsWitness reports whether id is the ID of a witness.
func IsWitness(id uint64) bool { return id&WitnessBit != 0 }
