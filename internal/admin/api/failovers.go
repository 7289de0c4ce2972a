package api

import "time"

// FailoverOptions select failover reports.
type FailoverOptions struct {
	Name string `json:"name,omitempty"` // a volume or failover group; omitted means all
}

// Failover reports one failover or planned move, and what it cost clients.
type Failover struct {
	// ID identifies the report within the cluster.
	ID uint64 `json:"id"`
	// Time is when the outage began.
	Time time.Time `json:"time"`
	// Volume is empty if the report is about a failover group alone.
	Volume string `json:"volume,omitempty"`
	Group  string `json:"group,omitempty"`
	From   string `json:"from"`
	To     string `json:"to"`
	// Planned is set if the former node handed over in an orderly way.
	Planned bool   `json:"planned,omitempty"`
	Cause   string `json:"cause"`
	By      string `json:"by,omitempty"` // the user who requested the move, if any
	// Outage is the time until the service was available again, whether or not a client used it.
	Outage time.Duration `json:"outage_ns"`
	// Phases are consecutive, and start at Time.
	Phases []FailoverPhase `json:"phases"`
	// Clients lists the clients that waited longest, longest first. ClientCount and MedianWait
	// cover all clients that had to wait.
	Clients     []ClientWait  `json:"clients,omitempty"`
	ClientCount int           `json:"client_count"`
	MedianWait  time.Duration `json:"median_wait_ns,omitempty"`
}

// FailoverPhase is one step of a failover.
type FailoverPhase struct {
	Name string        `json:"name"` // such as detection, election, address or first reply
	Took time.Duration `json:"took_ns"`
}

// ClientWait is how long one client waited during a failover.
type ClientWait struct {
	Address string        `json:"address"`
	Waited  time.Duration `json:"waited_ns"`
}
