// Package replica runs one replica of a replicated state machine: a member of one Raft group, with
// its lease, its log, snapshot transfer and leadership transfer.
//
// It has two layers. Core is the protocol. It is single-threaded and has no goroutines, clock, disk
// or network: time, messages and completed work go in through methods, and Take returns the
// messages to send and the work to do. Replica is the production driver. It feeds a Core in loop
// iterations, each run by the goroutine that has new input (loop.go), and has a ticker goroutine
// and workers that append to the log, apply entries and take checkpoints. A simulator instead
// drives the Cores of a whole cluster in one goroutine, following the same rules as the workers
// (see the work types in work.go).
//
// Members are added, replaced and removed at run time (SetMembers). A group with two replicas of
// the data may have a witness, a third voter that stores no data (WitnessBit).
//
// DESIGN.md in this directory explains why the lease, leadership transfer, the return of a node
// that lost its disk and membership changes are safe, and why a group with a witness survives the
// loss of any one member.
//
// A loop iteration never waits for the network, or for a lock that is held across I/O. It waits for
// the disk in one rare case: it reads membership changes that are no longer in memory. Any storage
// failure stops the replica permanently: Config.Fatal is called and the process is expected to
// exit, because the state of the page cache is unknown after a failed fsync.
package replica
