package api

import (
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/right"
)

// OpFailovers returns the reports of failovers and moves, newest first.
var OpFailovers = public[FailoverOptions, []Failover]("GET /v1/failovers", right.Read)

// FailoverOptions select failover reports.
type FailoverOptions struct {
	Name  string `json:"name,omitempty"`  // a volume or failover group; omitted means all
	Limit uint64 `json:"limit,omitempty"` // the maximum number of reports; omitted means all
}

// The parts of a failover report, which the cluster state stores in the same form.
type (
	// Failover is the report of one failover or move.
	Failover = event.Failover
	// FailoverPhase is one step of a Failover.
	FailoverPhase = event.FailoverPhase
	// ClientWait describes how long a client waited during a Failover.
	ClientWait = event.ClientWait
)
