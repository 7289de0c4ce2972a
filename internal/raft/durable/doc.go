// Package durable defines the state that a member of a Raft group keeps on disk: its log, its state
// machine, and its Meta, which holds the membership. It also has the operations on the files of a
// stopped member: recovery at startup (Load), and forcing a new quorum (ContinueAlone).
package durable
