// Package placement decides which member of a volume may lead it, and which should.
//
// Raft elects a leader by the length of its log. That keeps the data safe, but does not ensure that
// clients are served. The leader therefore gathers facts about itself and the other members
// (Gather), and asks Decide whether it should transfer leadership, to which member and why. Decide
// is a pure function of those facts and of the leader's History, which holds the back-off.
//
// Every deliberate leadership transfer is decided here: by the leader's own loop, by `holdfast
// move`, and by a node that is stopping. The status carries each member's Reasons, from which
// `holdfast standby` and `node roll` know whether the leader will find a successor.
//
// Package core handles only the transfers that cannot wait for this package: from a leader whose
// disk hangs, that has no valid state, or that was removed from the group. If one of these
// transfers or an election picks a poor leader, that leader's next decision corrects it.
//
// To add a fault, give it a Reason, report it in Gather, and specify in the table of causes which
// transfers tolerate it.
package placement
