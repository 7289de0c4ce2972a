package node

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/node/replicas"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/monitor"
	"holdfast/internal/storage/vfs"
)

// faults returns this node's faults, excluding the faults of its volumes.
func (n *Node) faults(state *cluster.State) []api.Fault {
	return slices.Concat(
		n.linkFaults(state),
		n.peers.LinkFaults(),
		n.diskFaults(),
		n.replicas.NodeFaults(),
		n.crowdFaults(state),
		n.abandoned.Faults(),
		n.addressFaults(),
		n.newAddresses.Faults(),
		n.lockerFaults(),
		n.pair.Faults(state),
		n.groupVolumes.Faults(n.id.Name),
		n.settingFaults(state),
		n.alerts.Faults(),
		n.jobFaults(),
	)
}

// jobFaults reports the background jobs that are turned off.
func (n *Node) jobFaults() []api.Fault {
	var all []api.Fault
	for _, job := range n.jobGuard.DisabledJobs() {
		fault := n.fault(api.FaultJobOff, n.jobGuard.Path())
		fault.Setting = job
		all = append(all, fault)
	}
	return all
}

// fault returns a fault of this node.
func (n *Node) fault(kind api.FaultKind, detail string) api.Fault {
	return api.Fault{Kind: kind, Node: n.id.Name, Detail: detail}
}

// dataLossFaults returns the faults of a replica that is missing data, or that has data the other
// replicas are missing. If several conditions hold, only the first in the order below is reported.
func (n *Node) dataLossFaults(status *core.Status) []api.Fault {
	switch {
	case status.Ahead:
		return []api.Fault{n.fault(api.FaultAhead, "" /* detail */)}
	case status.PowerLost:
		return []api.Fault{n.fault(api.FaultPowerLost, "" /* detail */)}
	case status.RolledBack:
		return []api.Fault{n.fault(api.FaultRolledBack, "" /* detail */)}
	case status.Role == core.RoleBlank || status.Recovering:
		return []api.Fault{n.fault(api.FaultFilesGone, "" /* detail */)}
	}
	return nil
}

// linkFaults returns the network faults between this node and its peers. A peer on which Holdfast
// is not running is not a link fault.
func (n *Node) linkFaults(state *cluster.State) []api.Fault {
	kinds := map[transport.LinkCode]api.FaultKind{
		transport.LinkLossy:  api.FaultLossy,
		transport.LinkSmall:  api.FaultLargeLost,
		transport.LinkSilent: api.FaultNoLink,
	}

	var all []api.Fault
	for _, link := range n.transport.Links() {
		if kind := kinds[link.Code]; kind != "" && state.Node(link.Node) != nil {
			all = append(all, api.Fault{
				Kind:    kind,
				Node:    n.id.Name,
				Peer:    state.NodeName(link.Node),
				Percent: int(math.Round(100 * link.LossRate)),
				For:     link.For,
			})
		}
	}
	return all
}

// diskFaults reports what the supervisors of the disks have found. Unless that explains it, it adds
// a fault if a replica is slow, or has made no progress for core.DefaultDiskTimeout. A leader hands
// over after that time, which is before a supervisor can tell which disk it is.
func (n *Node) diskFaults() []api.Fault {
	faults := n.disks.Faults()
	if slices.ContainsFunc(faults, func(f api.Fault) bool { return f.Kind != api.FaultDiskFailed }) {
		return faults
	}
	return append(faults, n.stallFaults()...)
}

func (n *Node) stallFaults() []api.Fault {
	clusterStatus := n.cluster.Status()
	hungFor := clusterStatus.DiskHangsNS
	latency := clusterStatus.DiskLatencyNS
	for _, member := range n.replicas.Members() {
		status := member.Raft().Status()
		hungFor = max(hungFor, int64(replicas.StalledFor(member, &status)))
		latency = max(latency, status.DiskLatencyNS)
	}

	switch {
	case vfs.Awaiting():
		// Storage is waiting for file descriptors or memory, so the disk is not the cause.
		return nil
	case hungFor >= int64(core.DefaultDiskTimeout):
		fault := n.fault(api.FaultDiskHangs, "" /* detail */)
		fault.For = time.Duration(hungFor)
		return []api.Fault{fault}
	case latency >= int64(monitor.DiskSlow):
		rounded := time.Duration(latency).Round(10 * time.Millisecond)
		return []api.Fault{n.fault(api.FaultDiskSlow, rounded.String())}
	default:
		return nil
	}
}

// crowdFaults reports a fault if this node holds too many volumes.
func (n *Node) crowdFaults(state *cluster.State) []api.Fault {
	if crowd := overload(n.volumesHere(state), runtime.NumCPU()); crowd != "" {
		return []api.Fault{n.fault(api.FaultCrowded, crowd)}
	}
	return nil
}

// volumesHere returns the number of volumes assigned to this node.
func (n *Node) volumesHere(state *cluster.State) int {
	here := 0
	for i := range state.Volumes {
		if slices.Contains(state.Volumes[i].Members, n.id.Node) {
			here++
		}
	}
	return here
}

// addressFaults reports a fault if this node's peer address does not belong to its machine.
func (n *Node) addressFaults() []api.Fault {
	if join.CheckLocal(n.ctx, n.id.PeerAddress) == nil {
		return nil
	}
	return []api.Fault{n.fault(api.FaultForeign, n.id.PeerAddress)}
}

// volumesPerCPU is how many volumes one processor can handle. Even an idle volume uses CPU time for
// heartbeats and for disk and network checks, and a failure creates work for all volumes at the
// same time.
const volumesPerCPU = 75

// overload describes the overload if a node holds more volumes than its processors can handle.
// Otherwise it returns "".
func overload(volumes, cpus int) string {
	if volumes <= cpus*volumesPerCPU {
		return ""
	}
	return fmt.Sprintf("%d volumes, but can handle only %d (%d for each processor)",
		volumes, cpus*volumesPerCPU, volumesPerCPU)
}
