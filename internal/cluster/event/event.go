// Package event defines the entries of the cluster's event log. It is separate from package cluster
// so that API clients can use it without depending on Raft.
package event

import (
	"strings"
	"time"
)

// Kind classifies events.
type Kind string

// The kinds of event.
const (
	Config  Kind = "config"  // the configuration changed
	Node    Kind = "node"    // a node joined, left, or changed state
	Move    Kind = "move"    // a volume has a new leader
	Member  Kind = "member"  // a volume's replicas moved
	Cluster Kind = "cluster" // the cluster as a whole
	Client  Kind = "client"  // concerns a volume's clients
	Data    Kind = "data"    // a user took, deleted or restored a snapshot, or deleted files
	Refused Kind = "refused" // a lock stopped a user's command
	Access  Kind = "access"  // an export's rules refused a client
	Alert   Kind = "alert"   // an alert was raised or cleared
)

// Kinds lists the kinds of event.
var Kinds = []Kind{Config, Node, Move, Member, Cluster, Client, Data, Refused, Access, Alert}

// Event records an occurrence and its reason for administrators.
type Event struct {
	Seq    uint64    `json:"seq"`
	Time   time.Time `json:"time"`
	Kind   Kind      `json:"kind"`
	Node   string    `json:"node,omitempty"`
	Volume string    `json:"volume,omitempty"`
	// Group is the failover group that the event concerns.
	Group string `json:"group,omitempty"`
	By    string `json:"by,omitempty"`
	Text  string `json:"text"`
	// Alert is the code of the alert that was raised or, if Over is set, cleared; see package
	// alert.
	Alert string `json:"alert,omitempty"`
	Over  bool   `json:"over,omitempty"`
	// Severity is info, warning or critical.
	Severity Severity `json:"severity,omitzero"`
	// Summary is a short sentence to show in place of the text if the changes are shown too.
	Summary string `json:"summary,omitzero"`
	// Changes lists the first changes to the configuration. Secrets are hidden, and long values are
	// abridged.
	Changes Changes `json:"changes,omitzero"`
	// MoreChanges is the number of changes that are not listed.
	MoreChanges int `json:"more_changes,omitzero"`
}

// Sentence returns the event's text, preceded by what it concerns.
func (e *Event) Sentence() string {
	var about []string
	if e.Volume != "" {
		about = append(about, "volume "+e.Volume)
	}
	if e.Group != "" {
		about = append(about, "group "+e.Group)
	}
	if e.Node != "" && e.Group == "" { // a group's events name their nodes in the text
		about = append(about, "node "+e.Node)
	}

	if about == nil {
		return e.Text
	}
	return strings.Join(about, ", ") + ": " + e.Text
}
