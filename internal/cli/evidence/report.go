// Package evidence produces the report of `holdfast drill --report`, which shows how a cluster
// performs on its owner's hardware, and is meant to be published.
//
// The report is anonymous by construction, not by redaction. Its text is rendered from a Report
// alone, and a Report has no field for a name, a path, an address, a date or a message.
package evidence

import (
	"regexp"
	"slices"
	"time"

	"holdfast/internal/cli/loadgen"
)

// Word is text that no user has chosen: a constant of this package, a result of oneOf or versionOf,
// or the code of an alert. It is the only kind of text in a Report, and is empty if unknown.
type Word string

// oneOf returns text if it is empty or in the vocabulary, and "other" if not.
func oneOf(text string, vocabulary ...string) Word {
	if text == "" || slices.Contains(vocabulary, text) {
		return Word(text)
	}
	return "other"
}

var versionNumbers = regexp.MustCompile(`^\d+\.\d+(\.\d+)?`)

// versionOf returns the leading numbers of a release. The rest may name a company or a machine.
func versionOf(release string) Word { return Word(versionNumbers.FindString(release)) }

// releaseOf is like versionOf for Holdfast, but does not let another build pass for a release.
func releaseOf(release string) Word {
	switch version := versionOf(release); version {
	case Word(release):
		return version
	case "":
		return "unreleased"
	default:
		return version + " (unreleased)"
	}
}

// The outcomes of the measurement and of the drill.
const (
	Passed     Word = "passed"
	Failed     Word = "failed"
	NoSpace    Word = "no-space"    // of the measurement only
	WrongData  Word = "wrong-data"  // of the measurement only
	NotStarted Word = "not-started" // of the drill only
	SingleCopy Word = "single-copy" // of the drill only
)

// Report holds everything that is published. Nodes are numbered from 1, and 0 means none.
type Report struct {
	Client  Machine `json:"client"`
	Cluster Cluster `json:"cluster"`
	Nodes   []Node  `json:"nodes"`

	SpeedOutcome Word          `json:"speed_outcome"`
	Speed        loadgen.Speed `json:"speed"`
	DrillOutcome Word          `json:"drill_outcome"`
	DrillWrites  uint64        `json:"drill_writes"`
	Moves        []Move        `json:"moves,omitzero"`

	// Failovers are the volume's latest unplanned failovers, newest first.
	Failovers      []Failover `json:"failovers,omitzero"`
	FailoversKnown bool       `json:"failovers_known"`
}

// Machine describes the machine that ran the command.
type Machine struct {
	Node         int  `json:"node"` // the node on this machine
	Release      Word `json:"release"`
	System       Word `json:"system"`
	Architecture Word `json:"architecture"`
	Cores        int  `json:"cores"`
}

// Cluster describes the cluster and the volume before the measurement.
type Cluster struct {
	Pair       bool          `json:"pair"`
	Tick       time.Duration `json:"tick_ns,omitzero"`
	Volumes    int           `json:"volumes"`
	Alerts     []Word        `json:"alerts,omitzero"`
	Leader     int           `json:"leader"`
	Servers    int           `json:"servers"`  // the number of nodes that could serve the volume
	OnGroup    bool          `json:"on_group"` // the volume is on a failover group's storage
	Durability Word          `json:"durability"`
}

// Node describes a node. Facts that it did not report are zero.
type Node struct {
	Number   int  `json:"number"`
	Role     Word `json:"role"`
	Zone     int  `json:"zone,omitzero"` // zones are numbered too
	Member   bool `json:"member"`        // of the volume
	Answered bool `json:"answered"`
	Release  Word `json:"release,omitzero"`

	Cores        int     `json:"cores,omitzero"`
	CPULimit     float64 `json:"cpu_limit,omitzero"`
	MemoryBytes  uint64  `json:"memory_bytes,omitzero"`
	Architecture Word    `json:"architecture,omitzero"`
	Kernel       Word    `json:"kernel,omitzero"`
	Disk         Disk    `json:"disk,omitzero"` // the one with the volume's copy
	FastPart     *Disk   `json:"fast_part,omitzero"`

	RoundTrips []RoundTrip `json:"round_trips,omitzero"`
	Checks     []Check     `json:"checks,omitzero"`
}

// Disk describes a disk and its file system.
type Disk struct {
	Kind       Word          `json:"kind,omitzero"`
	Filesystem Word          `json:"filesystem,omitzero"`
	Flush      time.Duration `json:"flush_ns,omitzero"`
}

// RoundTrip is the round-trip time to another node.
type RoundTrip struct {
	To   int           `json:"to"`
	Took time.Duration `json:"took_ns"`
}

// Check is the result of one of the doctor's checks.
type Check struct {
	ID     Word `json:"id"`
	Status Word `json:"status"`
}

// Move is one move of the drill.
type Move struct {
	From     int     `json:"from"`
	To       int     `json:"to"`
	OutageMS float64 `json:"outage_ms"`
}

// Failover is the part of an api.Failover that can be published. The cause is missing, because the
// cluster records it only as a sentence with names.
type Failover struct {
	From       int           `json:"from"`
	To         int           `json:"to"`
	Resumed    bool          `json:"resumed"` // the same node served afterward
	Age        time.Duration `json:"age_ns"`
	Outage     time.Duration `json:"outage_ns"`
	AtLeast    bool          `json:"at_least"`
	Unfinished bool          `json:"unfinished"`
	Phases     []Phase       `json:"phases,omitzero"`
	// LongestWait is an upper bound on the waits of the clients that returned at once.
	LongestWait time.Duration `json:"longest_wait_ns,omitzero"`
}

// Phase is one step of a Failover.
type Phase struct {
	Name Word          `json:"name"`
	Took time.Duration `json:"took_ns"`
}
