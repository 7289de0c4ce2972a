// Package failover decides who may run a failover group, and until when, so that two nodes never
// run one at a time.
//
// The cluster's state says who has a group (cluster.FailoverGroup); a node may run what it has only
// for a time, which it renews by asking. Three parts take part in that:
//
//   - The Arbiter, at the leader of the cluster's own group, answers those who ask, and remembers
//     when it did. From that it finds out what has ended, and who is there to have a group next.
//   - The Tenant, one on each machine, turns the answers into starts and stops. It counts its time
//     from when it has asked, not from when the answer came.
//   - The machine's watchdog. The Tenant says when it may be fed: while its time runs, or when
//     nothing runs that needs it. So a machine that could not stop in time is reset.
//
// A machine whose storage hangs cannot stop its group. The Arbiter ceases to answer it, and the
// rest is as for one that is cut off. So that needs no rule of its own to be safe.
//
// A leader that is new has not given any permission, but its predecessor may have until that
// moment: it counts from its own beginning. That is enough, as it begins only after the lease has
// run out under which its predecessor answered.
//
// Nothing here reads a clock or does anything: package grouprunner does that on a machine, and the
// simulator in its own way.
package failover
