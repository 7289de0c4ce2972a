// Package core is the protocol of one member of a Raft group: go.etcd.io/raft with a lease,
// leadership transfer, membership changes, witnesses, and the return of members that lost data.
//
// A Core is deterministic. It is single-threaded and has no goroutines, clock, disk or network:
// time, messages and completed work go in through methods, and Take returns the messages to send
// and the work to do. Package replica is the production driver. A simulator instead drives the
// Cores of a whole cluster in one goroutine, following the rules of the work types in work.go.
//
// DESIGN.md in this directory explains why the lease, leadership transfer, the return of a node
// that lost its disk and membership changes are safe, and why a group with a witness survives the
// loss of any one member.
package core
