package volumeserver

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/pace"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// environment says which replica a part of a Server works for, where it reports, and how long it
// lives. It is complete before the first part exists, and each part has its own copy. It must not
// lead to a part or to the volume's state: a part names those in its own fields.
type environment struct {
	node   Node
	number uint32
	name   string
	dir    string // holds the replica's files
	// memoryGroup stands for this server in the pools of the node's memory.
	memoryGroup uint32
	// inForce holds the volume's settings in effect, and spec the configuration among them. Each is
	// replaced as a whole, and spec only if it differs.
	inForce *atomic.Pointer[cluster.Settings]
	spec    *atomic.Pointer[config.VolumeSpec]

	host     Host
	log      *slog.Logger
	problems *report.Problems

	ctx  context.Context // canceled when the server stops
	work *tasks          // the server's goroutines
}

// nodeName returns a node's name, or "" for 0.
func (e *environment) nodeName(number uint64) string { return e.host.State().NodeName(number) }

// fault returns a fault of this node.
func (e *environment) fault(kind api.FaultKind, detail string) api.Fault {
	return api.Fault{Kind: kind, Node: e.node.Name, Detail: detail}
}

// recordEvent records an event about this replica in the background.
func (e *environment) recordEvent(severity event.Severity, text string) {
	e.host.Note(event.Event{Kind: event.Member, Severity: severity, Volume: e.name, Node: e.node.Name, Text: text})
}

// slack returns the time to add to a timeout that spans an election or a heartbeat. Both take
// longer while nodes or their links are slow.
func (e *environment) slack() time.Duration { return pace.From(e.ctx).Slack() }
