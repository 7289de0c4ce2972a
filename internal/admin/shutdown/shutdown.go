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
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strconv"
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
	// outageTime is how long a volume may be unreachable before its mounts are given up. It allows
	// for the slowest failovers.
	outageTime = time.Minute

	pollInterval = 500 * time.Millisecond
)

// Machine is the state of a node's machine.
type Machine struct {
	Node         string `json:"node"`
	ShuttingDown bool   `json:"shutting_down,omitempty"`
	// Mounts lists the volumes that the machine has mounted.
	Mounts []string `json:"mounts,omitempty"`
}

// Volume is a volume of the cluster.
type Volume struct {
	Name    string           `json:"name"`
	Servers []netip.AddrPort `json:"servers"`
	// Voters lists the nodes of which it needs a majority.
	Voters []string `json:"voters"`
	// Joint means that Voters has both the old and the new voters, any of which may be needed.
	Joint bool `json:"joint,omitzero"`
}

// View is what a node knows about a shutdown.
type View struct {
	Self Machine `json:"self"`
	// Others has the other nodes that have responded.
	Others  []Machine `json:"others,omitempty"`
	Volumes []Volume  `json:"volumes,omitempty"`
}

// neededBy returns the name of a node whose machine needs this one to keep running, or "". elapsed
// is the time since this machine's shutdown began.
//
// Each machine announces its shutdown before it asks the others. Of two that shut down together, at
// least one therefore knows of the other.
func (v *View) neededBy(elapsed time.Duration) string {
	for _, volume := range v.Volumes {
		if v.survives(volume) {
			continue
		}
		for _, other := range v.Others {
			if slices.Contains(other.Mounts, volume.Name) && (other.ShuttingDown || elapsed < followTime) {
				return other.Node
			}
		}
	}
	return ""
}

// survives reports whether a volume can do without this node once the shutdowns are over.
func (v *View) survives(volume Volume) bool {
	if !slices.Contains(volume.Voters, v.Self.Node) {
		return true
	}
	if volume.Joint {
		return false
	}

	staying := 0
	for _, other := range v.Others {
		if !other.ShuttingDown && slices.Contains(volume.Voters, other.Node) {
			staying++
		}
	}
	return 2*staying > len(volume.Voters)
}

// Mount is an NFS mount of a volume.
type Mount struct {
	Point  string
	Volume string
	Server netip.AddrPort
}

// MountsOf returns the mounts of the given volumes in a table like /proc/self/mounts.
func MountsOf(table string, volumes []Volume) (mounts []Mount) {
	names := map[netip.AddrPort]string{}
	for _, volume := range volumes {
		for _, server := range volume.Servers {
			names[server] = volume.Name
		}
	}

	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 4 || !strings.HasPrefix(fields[2], "nfs") {
			continue
		}
		if server := serverOf(fields[3]); names[server] != "" {
			mounts = append(mounts, Mount{Point: unescape.Replace(fields[1]), Volume: names[server], Server: server})
		}
	}
	return mounts
}

// serverOf returns the server in the options of an NFS mount. It is invalid if they name none.
func serverOf(options string) netip.AddrPort {
	const nfsPort = 2049
	var addr netip.Addr
	var port uint64
	for option := range strings.SplitSeq(options, ",") {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "addr":
			addr, _ = netip.ParseAddr(value)
		case "port":
			port, _ = strconv.ParseUint(value, 10, 16)
		}
	}
	return netip.AddrPortFrom(addr, uint16(cmp.Or(port, nfsPort)))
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
	// RetryUnmount unmounts a mount that the service manager has given up on because it was busy,
	// if it no longer is. It does nothing to others, which programs may still need.
	RetryUnmount(ctx context.Context, mount Mount)
}

// Await returns when the local node may stop: when no mount of its own machine or of another one
// needs it, or after Limit.
func Await(ctx context.Context, host Host, log *slog.Logger) {
	ctx, cancel := context.WithTimeout(ctx, Limit)
	defer cancel()

	began := time.Now()
	var view View
	var said string
	unreachableSince := map[netip.AddrPort]time.Time{}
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
		for _, mount := range MountsOf(host.MountTable(), view.Volumes) {
			reason = "waiting until " + mount.Point + " is unmounted"
			since, wasUnreachable := unreachableSince[mount.Server]
			switch {
			case host.Reaches(ctx, mount.Server):
				delete(unreachableSince, mount.Server)
				host.RetryUnmount(ctx, mount)
			case !wasUnreachable:
				unreachableSince[mount.Server] = time.Now()
			case time.Since(since) > outageTime:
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
