package transport

// nodeBits is the number of bits of a member ID that hold the node ID.
const nodeBits = 40

// MemberID identifies one generation of a node's membership in a group. A node that leaves a group,
// forgets its promises and later returns gets a new generation. The group then sees a different
// member, so messages from or to the old member cannot be mistaken for the new member's.
//
// It is a distinct type so that the compiler rejects a member ID where a node ID is expected. Raft
// and package core deal only with members, as uint64.
type MemberID uint64

// MemberOf returns the member ID for a generation of a node. The ID of generation 0 equals the node
// ID. node must be less than 2^40.
func MemberOf(node uint64, generation uint32) MemberID {
	return MemberID(node | uint64(generation)<<nodeBits)
}

// Node returns the ID of the node that hosts the member.
func (m MemberID) Node() uint64 { return uint64(m) & (1<<nodeBits - 1) }
