package volumeserver

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/activity"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/network/forward"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/heal"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

// instance is the open replica of a volume, on which all parts of a Server work. Its fields do not
// change after Open, except for spec.
type instance struct {
	platform platform.Platform
	host     Host
	node     Node
	number   uint32
	name     string
	dir      string // holds the replica's files
	log      *slog.Logger
	// spec is the volume's configuration. It is replaced as a whole.
	spec atomic.Pointer[config.VolumeSpec]

	disk        *capacity.Disk
	space       *space
	wal         *wal.Log
	volume      *volume.Volume
	healer      *heal.Healer
	nfs4        *nfs4.Program
	replica     Member
	gate        *gateway.Gateway
	serving     *serving.Server
	leader      forward.Leader
	worker      *worker
	inheritance *inheritance
	features    *featureSet

	// changes is signaled by applied entries, Raft events and changes of the configuration.
	changes wait.Changes

	volumeMetrics *metrics.Volume
	meter         *activity.Meter
	problems      *report.Problems

	ctx   context.Context // canceled when the server stops
	work  tasks           // the server's goroutines
	users *wait.Users     // administrative reads of the volume
}

// IsServing reports whether this node is serving clients.
func (in *instance) IsServing() bool {
	return in.serving.Phase() == serving.Serving && in.replica.Serving()
}

// nodeName returns a node's name, or "" for 0.
func (in *instance) nodeName(number uint64) string { return in.host.State().NodeName(number) }

// fault returns a fault of this node.
func (in *instance) fault(kind api.FaultKind, detail string) api.Fault {
	return api.Fault{Kind: kind, Node: in.node.Name, Detail: detail}
}

// leads reports whether this node is the leader in the given term, with or without the lease.
func (in *instance) leads(term uint64) bool {
	st := in.replica.Status()
	return st.Role == core.RoleLeader && st.Term == term
}

// names returns the names of members' nodes.
func (in *instance) names(members []transport.MemberID) []string {
	var names []string
	for _, id := range members {
		names = append(names, in.nodeName(id.Node()))
	}
	return names
}

// recordEvent records an event about this replica in the background.
func (in *instance) recordEvent(text string) {
	in.host.Note(event.Event{Kind: event.Member, Volume: in.name, Node: in.node.Name, Text: text})
}

// paths finds a name for as many of the given files as it can within pathSearch.
func (in *instance) paths(ctx context.Context, inos []schema.Ino) (paths map[schema.Ino]string, err error) {
	limited, cancel := context.WithTimeout(ctx, pathSearch)
	defer cancel()
	slices.Sort(inos)
	err = in.users.Do(limited, func(ctx context.Context) (err error) {
		paths, err = in.volume.Paths(ctx, slices.Compact(inos))
		return err
	})
	return paths, err
}

// slack returns what a timeout around an election or a heartbeat must add for the cluster's tick.
func (in *instance) slack() time.Duration { return in.host.State().Timing.Slack() }
