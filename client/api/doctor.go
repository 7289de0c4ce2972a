package api

import (
	"strings"
	"time"

	"holdfast/internal/cluster/right"
)

// OpDoctor checks the node's machine for problems.
var OpDoctor = public[None, []Finding]("GET /v1/doctor", right.Read, Costly)

// Finding is the outcome of one check of a machine.
type Finding struct {
	// Node is the node that was checked, in results that cover several nodes.
	Node string `json:"node,omitempty"`
	// ID identifies the check for programs and never changes. Name is the human-readable name.
	ID   string `json:"id"`
	Name string `json:"name"`
	// Status is the status of the worst observation.
	Status FindingStatus `json:"status"`
	// Found describes the observations in one or more sentences.
	Found string `json:"found"`
	// Advice says what to do. It is empty if no action is needed.
	Advice string `json:"advice,omitempty"`
	// Took is the duration of the check, in nanoseconds.
	Took time.Duration `json:"took_ns"`
	// Facts holds the check's observations for programs. Most checks have none, and nodes of
	// release 1.0 report none at all.
	Facts *MachineFacts `json:"facts,omitzero"`
}

// MachineFacts describes a machine. Each check sets only the fields that it has examined.
type MachineFacts struct {
	// Cores is the number of logical processors that the node may use.
	Cores        int    `json:"cores,omitzero"`
	Architecture string `json:"architecture,omitzero"` // such as amd64
	MemoryBytes  uint64 `json:"memory_bytes,omitzero"`
	Kernel       string `json:"kernel,omitzero"`     // the kernel's release
	Filesystem   string `json:"filesystem,omitzero"` // such as ext4
	// DiskKind is rotating, solid-state, nvme or virtual, according to the kernel.
	DiskKind string `json:"disk_kind,omitzero"`
	// Flush is the median time of a durable 4 KiB write.
	Flush time.Duration `json:"flush_ns,omitzero"`
	// RoundTrips maps the names of the other nodes that responded to their round-trip times.
	RoundTrips map[string]time.Duration `json:"round_trips_ns,omitzero"`
}

// FindingStatus ranks a Finding.
type FindingStatus string

// The values of FindingStatus.
const (
	FindingOK      FindingStatus = "ok"
	FindingWarning FindingStatus = "warning" // works, but is suboptimal or worth knowing about
	FindingProblem FindingStatus = "problem" // will not work, or puts data at risk
	FindingPending FindingStatus = "pending" // stands in the way until the old server is stopped
	FindingSkipped FindingStatus = "skipped" // does not apply, or could not be determined
)

// String formats the finding on one line.
func (f *Finding) String() string {
	text := strings.TrimSpace(f.Name + ": " + f.Found + " " + f.Advice)
	if f.Node != "" {
		return "node " + f.Node + ", " + text
	}
	return text
}
