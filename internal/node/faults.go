package node

import (
	"maps"
	"math"
	"runtime"
	"slices"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/node/monitor"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs"
)

// faults are all that is wrong at this node, apart from its volumes.
func (n *Node) faults(state *cluster.State) []api.Fault {
	return slices.Concat(n.linkFaults(state), n.diskFaults(), n.exhaustionFaults(), n.crowdFaults(state), n.keptFaults(), n.returnedFaults(), n.addressFaults(), n.lockerFaults(), n.pair.Faults(state),
		n.groupVolumes.Faults(n.id.Name), n.settingFaults(state))
}

// fault is something wrong here.
func (n *Node) fault(kind api.FaultKind, detail string) api.Fault {
	return api.Fault{Kind: kind, Node: n.id.Name, Detail: detail}
}

// lapses are what a replica lacks, or has and should not be alone with.
func (n *Node) lapses(st *replica.Status) []api.Fault {
	switch {
	case st.Ahead:
		return []api.Fault{n.fault(api.FaultAhead, "")}
	case st.SetBack:
		return []api.Fault{n.fault(api.FaultSetBack, "")}
	case st.Role == replica.RoleBlank || st.Recovering:
		return []api.Fault{n.fault(api.FaultFilesGone, "")}
	}
	return nil
}

// linkFaults are what is wrong between this node and others. That Holdfast does not run on one is
// not.
func (n *Node) linkFaults(state *cluster.State) []api.Fault {
	kinds := map[transport.LinkCode]api.FaultKind{
		transport.LinkLossy: api.FaultLossy, transport.LinkSmall: api.FaultLargeLost, transport.LinkOneWay: api.FaultOneWay, transport.LinkSilent: api.FaultNoLink,
	}
	var all []api.Fault
	for _, l := range n.transport.Links() {
		if kind := kinds[l.Code]; kind != "" && state.Node(l.Node) != nil {
			all = append(all, api.Fault{Kind: kind, Node: n.id.Name, Peer: state.NodeName(l.Node), Percent: int(math.Round(100 * l.Lost)), For: l.For})
		}
	}
	return all
}

// diskFaults says that this node's disk hangs, if one of its replicas has got nothing done for so
// long that a leader would have handed over, or that it is slow.
func (n *Node) diskFaults() []api.Fault {
	of := n.cluster.Status()
	hangs, takes := of.DiskHangsNS, of.DiskTakesNS
	for _, g := range n.allGroups() {
		s := g.Raft().Status()
		hangs, takes = max(hangs, s.DiskHangsNS), max(takes, s.DiskTakesNS)
	}
	f := n.fault(api.FaultDiskHangs, "")
	switch {
	case vfs.Awaiting(): // the delay is not the disk's
		return nil
	case hangs >= int64(replica.DefaultDiskTimeout):
		f.For = time.Duration(hangs)
	case takes >= int64(monitor.DiskSlow):
		f.Kind, f.Detail = api.FaultDiskSlow, time.Duration(takes).Round(10*time.Millisecond).String()
	default:
		return nil
	}
	return []api.Fault{f}
}

// exhaustionFaults reports that storage waits for descriptors or memory, or that a volume could
// not be opened without them.
func (n *Node) exhaustionFaults() []api.Fault {
	n.mu.Lock()
	defer n.mu.Unlock()
	if vfs.Awaiting() || slices.ContainsFunc(slices.Collect(maps.Values(n.broken)), vfs.Exhausted) {
		return []api.Fault{n.fault(api.FaultExhausted, "")}
	}
	return nil
}

// crowdFaults says that this node keeps too many volumes, if it does.
func (n *Node) crowdFaults(state *cluster.State) []api.Fault {
	if crowd := doctor.Crowd(n.volumesHere(state), runtime.NumCPU()); crowd != "" {
		return []api.Fault{n.fault(api.FaultCrowded, crowd)}
	}
	return nil
}

// volumesHere is how many volumes this node is to keep.
func (n *Node) volumesHere(state *cluster.State) int {
	here := 0
	for i := range state.Volumes {
		if slices.Contains(state.Volumes[i].Members, n.id.Node) {
			here++
		}
	}
	return here
}

// addressFaults says that others look for this node where its machine is not.
func (n *Node) addressFaults() []api.Fault {
	if join.CheckOwn(n.id.PeerAddress) == nil {
		return nil
	}
	return []api.Fault{n.fault(api.FaultForeign, n.id.PeerAddress)}
}
