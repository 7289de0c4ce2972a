// Package pair decides which of two nodes continues alone when there is no third vote.
//
// With two voters, every committed entry is on both disks, so either node could continue alone
// without losing data. Three rules ensure that they never both do so, whether at the same time or
// one after the other:
//
//   - A member of a Raft group may continue alone only with a voucher from the other member. The
//     voucher certifies that its holder is missing no data. Vouchers are kept in memory, so a node
//     that has just started has none, and neither fences nor continues alone until it has contacted
//     the other node.
//   - Before a node continues alone, it destroys the other node's vouchers and waits for
//     confirmation. A fencing device destroys them by powering off the machine. With a shared disk,
//     vouchers are valid only while the machine's key stays registered, and only a machine with a
//     key can remove another key. A node that shuts down cleanly discards its own vouchers, and
//     one whose copy of a volume is unusable confirms that it has none for that volume.
//   - A confirmation is valid only if the node has issued no voucher since it gave the fencing
//     order.
//
// If both nodes fence at the same time, both may end up powered off, and they continue together
// when they return. To make that rare, one node waits before it fences. Safety does not depend on
// that delay, or on any other timing in this package.
//
// This package reads no clock and has no side effects. Package paircontrol drives it on a node, and
// package grouprunner operates the devices. The simulation in package replica substitutes its own
// code for both.
package pair
