package api

import "holdfast/internal/cluster/right"

// OpWhatIf predicts what the loss of nodes would do to each volume and failover group.
var OpWhatIf = public[WhatIfOptions, WhatIf]("GET /v1/what-if", right.Read)

// Tolerance is the number of further failures that a cluster can take.
type Tolerance struct {
	// Nodes is how many more nodes can fail, whichever they are, without stopping a volume or
	// failover group that is running now.
	Nodes int `json:"nodes"`
	// Zone is set if the nodes are in several zones, and any one zone can fail.
	Zone bool `json:"zone,omitempty"`
}

// WhatIf predicts the effect of losing nodes.
type WhatIf struct {
	Without []string  `json:"without"`
	Volumes []Outcome `json:"volumes"`
	Groups  []Outcome `json:"groups"`
}

// Outcome is the predicted effect on one volume or failover group.
type Outcome struct {
	Name string `json:"name"`
	Fate Fate   `json:"fate"`
	// To lists the nodes that could take over.
	To   []string `json:"to,omitempty"`
	Text string   `json:"text"`
}

// Fate classifies an Outcome.
type Fate string

// The values of Fate.
const (
	FateUnaffected Fate = "unaffected"
	FateContinues  Fate = "continues" // on the same node, with less redundancy
	FateMoves      Fate = "moves"
	FateStops      Fate = "stops"
	FateUnknown    Fate = "unknown" // it is not known to be running now
)

// WhatIfOptions select the failures to simulate.
type WhatIfOptions struct {
	Without []string `json:"without,omitempty"` // the nodes whose loss to simulate
}
