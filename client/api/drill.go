package api

import "holdfast/internal/cluster/right"

// OpDrill moves a volume while the node writes to it as a client, and measures the outage.
var OpDrill = public[DrillRequest, DrillResult]("POST /v1/volumes/{volume}/drill", right.Change, WithoutMajority)

// OpReportDrill records for the checklist that a volume has passed a drill which the caller has run
// itself.
var OpReportDrill = public[None, Change]("POST /v1/volumes/{volume}/drill/passed", right.Change)

// DrillRequest tests a failover, with the responding node as the client.
type DrillRequest struct {
	To     string `json:"to,omitempty"`     // the node; omitted means the best one
	Back   bool   `json:"back,omitempty"`   // move the volume back, and measure that too
	Export string `json:"export,omitempty"` // the export to write to; omitted means the first
}

// DrillOutage describes one move as the client experienced it.
type DrillOutage struct {
	From string `json:"from"`
	To   string `json:"to"`
	// MoveMS is how long the move took, and OutageMS is the longest pause between two acknowledged
	// writes around the move. Both are in milliseconds.
	MoveMS   float64 `json:"move_ms"`
	OutageMS float64 `json:"outage_ms"`
}

// DrillResult is the outcome of a drill.
type DrillResult struct {
	Address string        `json:"address"`
	Export  string        `json:"export"`
	Outages []DrillOutage `json:"outages"`
	Writes  uint64        `json:"writes"` // acknowledged writes of 4 KiB each
	// TypicalMS is the median time that a write took, in milliseconds.
	TypicalMS  float64 `json:"typical_ms"`
	Reconnects uint64  `json:"reconnects"`
	// Failures lists the errors that the client saw. It should be empty.
	Failures []string `json:"failures,omitempty"`
	// Warnings lists problems that did not affect the client.
	Warnings []string `json:"warnings,omitzero"`
}

// OK reports whether the client noticed nothing but a pause.
func (r *DrillResult) OK() bool { return len(r.Failures) == 0 }
