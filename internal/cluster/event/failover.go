package event

import (
	"slices"
	"time"
)

// Failover reports one failover or planned move, and what it cost clients.
type Failover struct {
	// ID identifies the report within the cluster.
	ID uint64 `json:"id"`
	// Time is when the outage began.
	Time time.Time `json:"time"`
	// Volume is empty if the report is about a failover group, which includes its volumes.
	Volume string `json:"volume,omitempty"`
	Group  string `json:"group,omitempty"`
	// From equals To if the same node resumed after an outage.
	From string `json:"from"`
	To   string `json:"to"`
	// Planned is set if the former node was serving, and handed over in an orderly way.
	Planned bool   `json:"planned,omitempty"`
	Cause   string `json:"cause"`
	By      string `json:"by,omitempty"` // the user that requested the move, if any
	// Outage is the time until the service was available again, whether or not a client used it.
	Outage time.Duration `json:"outage_ns"`
	// AtLeast is set if the outage may have begun before Time, because no running node saw it
	// begin.
	AtLeast bool `json:"at_least,omitempty"`
	// Unfinished is set if the service was not yet available when the report was last updated.
	Unfinished bool `json:"unfinished,omitempty"`
	// Phases are consecutive, and start at Time. A failover group has none.
	Phases []FailoverPhase `json:"phases,omitempty"`
	// Clients lists the clients that waited longest, longest first. ClientCount and MedianWait
	// cover all clients that returned at once. MedianWait is an upper bound.
	Clients     []ClientWait  `json:"clients,omitempty"`
	ClientCount int           `json:"client_count"`
	MedianWait  time.Duration `json:"median_wait_ns,omitempty"`
	// LateClients counts the others that returned within 30 seconds. They were idle or held up.
	LateClients int `json:"late_clients,omitempty"`
	// LastReturn is the time from the start of the outage until the last of them got a reply.
	LastReturn time.Duration `json:"last_return_ns,omitempty"`
}

// MaxClients limits the length of Failover.Clients.
const MaxClients = 16

// FailoverPhase is one step of a failover.
type FailoverPhase struct {
	Name string        `json:"name"` // such as detection, election, address or first reply
	Took time.Duration `json:"took_ns"`
}

// The names of the phases. docs/how-to/run-a-drill.md defines them.
const (
	PhaseDetection  = "detection"
	PhaseElection   = "election"
	PhaseCatchUp    = "catch-up"
	PhaseAddress    = "address"
	PhaseFirstReply = "first reply"
)

// ClientWait is how long one client waited during a failover.
type ClientWait struct {
	Address string `json:"address"`
	// Waited is the time from the start of the outage to the first reply that the client got. It
	// is an upper bound, because the client may have sent its request later.
	Waited time.Duration `json:"waited_ns"`
}

// Extend adds a phase to the outage. It does not modify the array of f.Phases, which other copies
// of the report share.
func (f *Failover) Extend(phase string, took time.Duration) {
	took = max(took, 0)
	f.Phases = append(slices.Clip(f.Phases), FailoverPhase{Name: phase, Took: took})
	f.Outage += took
}
