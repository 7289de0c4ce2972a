// Package cluster holds the replicated state of a cluster: its nodes, its join tokens, its volumes,
// and which nodes should hold and lead each volume.
//
// It is a small state machine that Raft group 0 replicates to all nodes, including the witness.
// Commands come from administrators (through package api) and from the leaders' reconciliation, and
// each is applied atomically. State is never modified in place, so readers may keep a *State for as
// long as they like.
//
// Plan and Place are pure functions of a State and of observations, so callers can ask what they
// would do and why.
package cluster
