// Package pair decides which of two nodes goes on alone, where there is no third vote.
//
// With two voters nothing is committed that is not on both disks. So either could go on and lose
// nothing. What must never happen is that both do, at the same time or one after the other:
//
//   - A member of a raft group may go on alone only with a voucher of the other one, which says
//     that it lacks nothing. Vouchers are kept in memory. So a node that has just started has none,
//     and neither fences nor goes on before it has heard the other.
//   - Before a node goes on alone it destroys the other's vouchers, and has that confirmed. A
//     fencing device does so by turning the machine off. On a shared disk vouchers count only as
//     long as the machine's key stays registered, and only a machine with a key can remove another.
//     A node that is stopped in order gives its own up.
//   - A confirmation counts only if the node has given no voucher since it gave the order.
//
// If both fence at once, both may be off afterwards, and go on together when they are back. To make
// that rare, one of them waits. Safety does not rest on that, nor on any other time here.
//
// Nothing here reads a clock or does anything: package paircontrol does that at a node, package
// grouprunner works the devices, and the simulation in package replica does both in its own way.
package pair
