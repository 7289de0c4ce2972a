package nodestatus

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/inbound"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/node/replicas"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/monitor"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/wire/rpc"
)

// faults returns this node's faults, excluding the faults of its volumes.
func (c *Collector) faults(state *cluster.State) []api.Fault {
	return slices.Concat(
		c.linkFaults(state),
		c.cfg.Peers.LinkFaults(),
		c.diskFaults(),
		c.cfg.Replicas.NodeFaults(),
		c.crowdFaults(state),
		c.cfg.Abandoned.Faults(),
		c.addressFaults(),
		c.cfg.NewAddresses.Faults(),
		c.lockerFaults(),
		c.cfg.Exposure.Faults(),
		c.cfg.Pair.Faults(state),
		c.cfg.GroupVolumes.Faults(c.cfg.Identity.Name),
		c.settingFaults(state),
		c.cfg.Alerts.Faults(),
		c.jobFaults(),
	)
}

// jobFaults reports the background jobs that are turned off.
func (c *Collector) jobFaults() []api.Fault {
	var all []api.Fault
	for _, job := range c.cfg.Jobs.DisabledJobs() {
		fault := c.fault(api.FaultJobOff, c.cfg.Jobs.Path())
		fault.Setting = job
		all = append(all, fault)
	}
	return all
}

// fault returns a fault of this node.
func (c *Collector) fault(kind api.FaultKind, detail string) api.Fault {
	return api.Fault{Kind: kind, Node: c.cfg.Identity.Name, Detail: detail}
}

// dataLossFaults returns the faults of a replica that is missing data, or that has data the other
// replicas are missing. If several conditions hold, only the first in the order below is reported.
func (c *Collector) dataLossFaults(status *core.Status) []api.Fault {
	switch {
	case status.Ahead:
		return []api.Fault{c.fault(api.FaultAhead, "" /* detail */)}
	case status.PowerLost:
		return []api.Fault{c.fault(api.FaultPowerLost, "" /* detail */)}
	case status.RolledBack:
		return []api.Fault{c.fault(api.FaultRolledBack, "" /* detail */)}
	case status.Role == core.RoleBlank || status.Recovering:
		return []api.Fault{c.fault(api.FaultFilesGone, "" /* detail */)}
	}
	return nil
}

// linkFaults returns the network faults between this node and its peers. A peer on which Holdfast
// is not running is not a link fault.
func (c *Collector) linkFaults(state *cluster.State) []api.Fault {
	kinds := map[transport.LinkCode]api.FaultKind{
		transport.LinkLossy:  api.FaultLossy,
		transport.LinkSmall:  api.FaultLargeLost,
		transport.LinkSilent: api.FaultNoLink,
	}

	var all []api.Fault
	for _, link := range c.cfg.Transport.Links() {
		if kind := kinds[link.Code]; kind != "" && state.Node(link.Node) != nil {
			all = append(all, api.Fault{
				Kind:    kind,
				Node:    c.cfg.Identity.Name,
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
func (c *Collector) diskFaults() []api.Fault {
	faults := c.cfg.Disks.Faults()
	if slices.ContainsFunc(faults, func(f api.Fault) bool { return f.Kind != api.FaultDiskFailed }) {
		return faults
	}
	return append(faults, c.stallFaults()...)
}

func (c *Collector) stallFaults() []api.Fault {
	clusterStatus := c.cfg.Cluster.Status()
	hungFor := clusterStatus.DiskHangsNS
	latency := clusterStatus.DiskLatencyNS
	for _, member := range c.cfg.Replicas.Members() {
		status := member.Raft().Status()
		hungFor = max(hungFor, int64(replicas.StalledFor(member, &status)))
		latency = max(latency, status.DiskLatencyNS)
	}

	switch {
	case vfs.Awaiting():
		// Storage is waiting for file descriptors or memory, so the disk is not the cause.
		return nil
	case hungFor >= int64(core.DefaultDiskTimeout):
		fault := c.fault(api.FaultDiskHangs, "" /* detail */)
		fault.For = time.Duration(hungFor)
		return []api.Fault{fault}
	case latency >= int64(monitor.DiskSlow):
		rounded := time.Duration(latency).Round(10 * time.Millisecond)
		return []api.Fault{c.fault(api.FaultDiskSlow, rounded.String())}
	default:
		return nil
	}
}

// crowdFaults reports a fault if this node holds too many volumes.
func (c *Collector) crowdFaults(state *cluster.State) []api.Fault {
	if crowd := overload(c.volumesHere(state), runtime.NumCPU()); crowd != "" {
		return []api.Fault{c.fault(api.FaultCrowded, crowd)}
	}
	return nil
}

// volumesHere returns the number of volumes assigned to this node.
func (c *Collector) volumesHere(state *cluster.State) int {
	here := 0
	for i := range state.Volumes {
		if slices.Contains(state.Volumes[i].Members, c.cfg.Identity.Node) {
			here++
		}
	}
	return here
}

// addressFaults reports a fault if this node's peer address does not belong to its machine.
func (c *Collector) addressFaults() []api.Fault {
	if join.CheckLocal(c.ctx, c.cfg.Identity.PeerAddress) == nil {
		return nil
	}
	return []api.Fault{c.fault(api.FaultForeign, c.cfg.Identity.PeerAddress)}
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

// settingFaults lists the settings that are not in effect on this node, and the ports to which new
// clients cannot connect.
func (c *Collector) settingFaults(state *cluster.State) []api.Fault {
	all := c.cfg.Problems.Faults(c.cfg.Identity.Name)
	add := func(kind api.FaultKind, setting, format string, args ...any) {
		all = append(all, api.Fault{
			Kind:    kind,
			Node:    c.cfg.Identity.Name,
			Setting: setting,
			Detail:  fmt.Sprintf(format, args...),
		})
	}

	if why := inbound.Shortage(); why != "" {
		add(api.FaultShutOut, "the ports", "%s", why)
	}

	mapped := c.cfg.Portmap.Status()
	for _, ip := range slices.SortedFunc(maps.Keys(mapped), netip.Addr.Compare) {
		if err := mapped[ip]; err != nil {
			add(api.FaultShutOut, "the NFSv3 port mapper at "+ip.String(), "%v", err)
		}
	}

	want := uint64(c.cfg.Local.Limits.Connections)
	have := inbound.DescriptorsForConns()
	if want > have {
		add(api.FaultNotInEffect, string(api.SettingConnections),
			"the process has file descriptors for %d connections, not %d; raise LimitNOFILE in the systemd unit",
			have, want)
	}

	self := state.Node(c.cfg.Identity.Node)
	fencedByReservation := self != nil && self.Fence.Disk() != ""
	if fencedByReservation && !state.IsPair() {
		add(api.FaultNotInEffect, "fencing by reservation",
			"it works only between two data nodes that both use it and have no witness")
	}
	return all
}

// lockerFaults reports a fault if rpcbind directs clients to this machine's own lock manager or
// status monitor instead of Holdfast's.
func (c *Collector) lockerFaults() []api.Fault {
	programNames := map[uint32]string{rpc.ProgNLM: "the lock manager", rpc.ProgNSM: "the status monitor"}
	var names []string
	for _, prog := range c.cfg.Portmap.OccupiedPrograms() {
		names = append(names, programNames[prog])
	}

	if len(names) == 0 {
		return nil
	}
	return []api.Fault{c.fault(api.FaultLockers, strings.Join(names, " and "))}
}
