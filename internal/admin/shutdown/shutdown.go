// Package shutdown lets machines that are both nodes and clients shut down with their volumes
// mounted.
//
// Each machine stops its programs, unmounts, and stops its node. Left alone, the first two machines
// would take the majority with them while the third still has data to write, and the third would
// hang. So a machine that shuts down announces that, and keeps its node running while another one
// needs it. If the majority is gone all the same, the machine gives up its unwritten data instead
// of hanging.
package shutdown

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/wait"
)

const (
	// Limit bounds the whole wait. It allows for virtual machines, which libvirt gives five
	// minutes.
	Limit = 6 * time.Minute
	// followTime is how long a node without which there is no majority waits for another machine to
	// begin its shutdown. Scripts and UPS daemons tell the machines one after the other.
	followTime = time.Minute
	// outageTime is how long a volume may be unreachable before its mounts are given up, and
	// deadTime the same if it has been so from the start. The first allows for failovers.
	outageTime, deadTime = 30 * time.Second, 3 * time.Second

	pollInterval = 500 * time.Millisecond
)

// Machine is the state of a node's machine.
type Machine struct {
	Node         string `json:"node"`
	ShuttingDown bool   `json:"shutting_down,omitempty"`
	// Mounts means that the machine has mounted one of the cluster's volumes.
	Mounts bool `json:"mounts,omitempty"`
}

// View is what a node knows about a shutdown.
type View struct {
	Self Machine `json:"self"`
	// Others has the other nodes that have responded, and Nodes counts all nodes.
	Others []Machine `json:"others,omitempty"`
	Nodes  int       `json:"nodes"`
	// Servers lists the addresses of the cluster's volumes.
	Servers []netip.AddrPort `json:"servers,omitempty"`
}

// neededBy returns the name of a node whose machine needs this one to keep running, or "". elapsed
// is the time since this machine's shutdown began.
//
// Each machine announces its shutdown before it asks the others. Of two that shut down together, at
// least one therefore knows of the other.
func (v *View) neededBy(elapsed time.Duration) string {
	staying := 0
	for _, other := range v.Others {
		if !other.ShuttingDown {
			staying++
		}
	}
	if majorityStays := 2*staying > v.Nodes; majorityStays {
		return ""
	}

	for _, other := range v.Others {
		if other.Mounts && (other.ShuttingDown || elapsed < followTime) {
			return other.Node
		}
	}
	return ""
}

// Mount is an NFS mount of a volume.
type Mount struct {
	Point  string
	Server netip.AddrPort
}

// MountsOf returns the mounts of the given servers in a table like /proc/self/mounts.
func MountsOf(table string, servers []netip.AddrPort) (mounts []Mount) {
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 4 || !strings.HasPrefix(fields[2], "nfs") {
			continue
		}

		options := strings.Split(fields[3], ",")
		isServer := func(server netip.AddrPort) bool { return slices.Contains(options, "addr="+server.Addr().String()) }
		if i := slices.IndexFunc(servers, isServer); i >= 0 {
			mounts = append(mounts, Mount{Point: unescape.Replace(fields[1]), Server: servers[i]})
		}
	}
	return mounts
}

// Host is the machine that is shutting down.
type Host interface {
	// Announce tells the local node of the shutdown, and returns its view.
	Announce(ctx context.Context) (View, error)
	// MountTable returns the content of /proc/self/mounts.
	MountTable() string
	// Reaches reports whether a server accepts connections.
	Reaches(ctx context.Context, server netip.AddrPort) bool
	// Abort fails the requests of a mount that are waiting for its server. It must not block.
	Abort(mount Mount)
}

// Await returns when the local node may stop: when no mount of its own machine or of another one
// needs it, or after Limit.
func Await(ctx context.Context, host Host, log *slog.Logger) {
	ctx, cancel := context.WithTimeout(ctx, Limit)
	defer cancel()

	began := time.Now()
	var view View
	var said string
	reachedAt := map[netip.AddrPort]time.Time{}
	for {
		// If the node has failed meanwhile, the mounts still need watching.
		latest, err := host.Announce(ctx)
		view.Others = nil
		if err == nil {
			view = latest
		}

		var reason string
		if node := view.neededBy(time.Since(began)); node != "" {
			reason = "keeping the node running, because the machine of node " + node + " still has a volume mounted"
		}
		for _, mount := range MountsOf(host.MountTable(), view.Servers) {
			reason = "waiting until " + mount.Point + " is unmounted"
			if host.Reaches(ctx, mount.Server) {
				reachedAt[mount.Server] = time.Now()
			} else if isLost(reachedAt[mount.Server], began) {
				reason = "the volume at " + mount.Point + " is not served, so what has not been written to it is lost"
				host.Abort(mount)
			}
		}

		if reason != said && reason != "" {
			log.Info(reason)
			said = reason
		}
		if reason == "" || !wait.Pause(ctx, pollInterval) {
			return
		}
	}
}

// isLost reports whether to give up a server that is unreachable. reachedAt is zero if it has not
// been reached since the shutdown began.
func isLost(reachedAt, began time.Time) bool {
	if reachedAt.IsZero() {
		return time.Since(began) > deadTime
	}
	return time.Since(reachedAt) > outageTime
}
