// Package failover decides which node may run a failover group, and until when, so that two nodes
// never run a group at the same time.
//
// The cluster state records each group's holder (cluster.FailoverGroup). The holder may run the
// group only under a lease, which it renews periodically. Three components are involved:
//
//   - The Arbiter runs on the leader of the cluster's Raft group. It answers lease requests and
//     records the time of each answer. From those times it determines which groups have stopped and
//     which nodes are available to take over.
//   - The LeaseHolder runs on each machine and starts and stops groups according to the answers. It
//     measures its lease from the time it sent the request, not from the time the answer arrived.
//   - The watchdog resets a machine that fails to stop its groups in time. The LeaseHolder allows
//     the watchdog to be fed only while the lease is valid, or while no running group needs a
//     watchdog.
//
// A machine whose storage hangs cannot stop its group. The Arbiter stops renewing the machine's
// lease, after which the machine is handled as if it were partitioned, so this case needs no safety
// rule of its own.
//
// The holder of an unmanaged group keeps it without a lease. The Arbiter therefore does not let
// that lease expire until the holder has acknowledged that it manages the group again.
//
// A new leader has granted no leases, but its predecessor may have granted some right up to the
// takeover. The new leader therefore assumes that every lease was renewed when its own leadership
// started. That is sufficient, because its leadership starts only after the predecessor's leader
// lease has expired.
//
// The length of the leases follows the timing of elections (Arbiter.PlanLease). The cluster state
// records the longest length that a running lease can have, and every leader waits for that.
//
// This package reads no clock and has no side effects. On a real machine, package grouprunner
// supplies the time and performs the actions; in a simulation, the simulator does.
package failover
