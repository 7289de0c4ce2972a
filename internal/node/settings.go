package node

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/inbound"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// settingFaults lists the settings that are not in effect on this node, and the ports to which new
// clients cannot connect.
func (n *Node) settingFaults(state *cluster.State) []api.Fault {
	all := n.problems.Faults(n.id.Name)
	add := func(kind api.FaultKind, setting, format string, args ...any) {
		all = append(all, api.Fault{
			Kind:    kind,
			Node:    n.id.Name,
			Setting: setting,
			Detail:  fmt.Sprintf(format, args...),
		})
	}

	if why := inbound.Shortage(); why != "" {
		add(api.FaultShutOut, "the ports", "%s", why)
	}

	mapped := n.portmap.Status()
	for _, ip := range slices.SortedFunc(maps.Keys(mapped), netip.Addr.Compare) {
		if err := mapped[ip]; err != nil {
			add(api.FaultShutOut, "the NFSv3 port mapper at "+ip.String(), "%v", err)
		}
	}

	want := uint64(n.local.Limits.Connections)
	have := inbound.DescriptorsForConns()
	if want > have {
		add(api.FaultNotInEffect, string(api.SettingConnections),
			"the process has file descriptors for %d connections, not %d; raise LimitNOFILE in the systemd unit",
			have, want)
	}

	self := state.Node(n.id.Node)
	fencedByReservation := self != nil && self.Fence.Disk() != ""
	if fencedByReservation && !state.IsPair() {
		add(api.FaultNotInEffect, "fencing by reservation",
			"it works only between two data nodes that both use it and have no witness")
	}
	return all
}

// configFileInterval is how often a node rereads its configuration file.
const configFileInterval = 10 * time.Second

// watchFile reports edits of the node's configuration file, which take effect only at a restart.
// It also rereads the page's certificate, and notices when crashed jobs are turned on again.
func (n *Node) watchFile() {
	for n.ctx.Err() == nil {
		n.problems.SetResult(api.FaultNotInEffect, "the file "+n.local.File(), n.settings.Load().CheckFile())
		n.reloadPageCertificate()
		n.jobGuard.CheckFile()
		wait.Pause(n.ctx, wait.UntilBeat(configFileInterval))
	}
}
