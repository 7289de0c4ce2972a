// Package failover decides which node may run a failover group, and until when, so that two nodes
// never run a group at the same time.
//
// The cluster state records each group's holder (cluster.FailoverGroup). The holder may run the
// group only under a lease, which it renews periodically. Three components are involved:
//
//   - The Arbiter runs on the leader of the cluster's Raft group. It answers lease requests and
//     records when it did. From that it determines which groups have stopped and which nodes are
//     available to take over.
//   - The LeaseHolder runs on each machine and turns the answers into starts and stops. It measures
//     its lease from the time it sent the request, not from the time the answer arrived.
//   - The machine's watchdog. The LeaseHolder allows it to be fed only while the lease is valid, or
//     while no group that needs it is running. A machine that fails to stop in time is therefore
//     reset.
//
// A machine whose storage hangs cannot stop its group. The Arbiter stops renewing its lease, and it
// is then handled like a partitioned machine, so this case needs no safety rule of its own.
//
// A new leader has granted no leases, but its predecessor may have granted them until the moment of
// the takeover, so the new leader counts from the start of its own leadership. That is sufficient,
// because its leadership starts only after the leader lease under which its predecessor answered
// has expired.
//
// This package reads no clock and has no side effects. Package grouprunner provides both on a real
// machine, and the simulator provides its own.
package failover
