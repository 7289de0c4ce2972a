// Package placement decides which member of a volume may lead it, and which should.
//
// Raft elects a leader by the length of its log. That keeps the data safe, but says nothing about
// whether clients are served. The leader therefore gathers facts about itself and the other members
// (Gather), and asks Decide whether it should transfer leadership, to which member and why. Decide
// is a pure function of those facts and of the leader's History, which holds the back-off.
//
// Everything that transfers leadership on purpose gets its answer here: the leader's own loop,
// `holdfast move`, and a node that stops. The status carries each member's Reasons, from which
// `holdfast standby`, `drain` and `roll` know whether the leader will find a successor.
//
// Package replica keeps only the transfers that cannot wait for this package: from a leader whose
// disk hangs, that has no valid state, or that was removed from the group. If such a transfer or an
// election ends at a poor member, that member's next decision corrects it.
//
// To add a fault: give it a Reason, report it in Gather, and say in the table of causes which
// transfers tolerate it.
package placement
