package transport

// nodeBits is how many bits of a member's number are its node's.
const nodeBits = 40

// MemberID is the number of a node's part in a group. A node that gave its part up, has forgotten
// what it promised in it, and comes again gets another part, so to the group it is another member:
// nothing that was said by the old one or to it can be mistaken.
//
// It is a type of its own, so that the compiler refuses a member's number where a node's is asked
// for. Raft itself, and with it the inside of package replica, knows members only, as uint64.
type MemberID uint64

// MemberOf returns the number of a node's part. Part 0 is the one that has the node's own number;
// node must be less than 2^40.
func MemberOf(node uint64, part uint32) MemberID { return MemberID(node | uint64(part)<<nodeBits) }

// Node returns the number of the node that the member is on.
func (m MemberID) Node() uint64 { return uint64(m) & (1<<nodeBits - 1) }
