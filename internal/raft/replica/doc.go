// Package replica runs one replica of a replicated state machine: a member of one Raft group, with
// its lease, its log, snapshot transfer and leadership transfer.
//
// Package core has the protocol and its safety arguments, and package durable has the state on
// disk. Replica is their driver. It feeds a Core in loop iterations, each run by the goroutine that
// has new input (loop.go), and has workers that append to the log, apply entries and take
// checkpoints. All replicas of a process share one goroutine for their ticks (Ticks).
//
// Members are added, replaced and removed at run time (SetMembers). A group with two replicas of
// the data may have a witness, a third voter that stores no data (WitnessBit).
//
// A loop iteration never waits for the network, or for a lock that is held across I/O. It waits for
// the disk in one rare case: it reads membership changes that are no longer in memory. Any storage
// failure stops the replica permanently: Config.Fatal is called and the owner must close the
// replica, because the state of the page cache is unknown after a failed fsync.
package replica
