package alert

import (
	"cmp"
	"slices"

	"holdfast/internal/admin/api"
)

// groupStopped reports failover groups that should be running but are not.
func groupStopped(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.State == api.GroupUnknown && g.Node != "" && s.Quorum.Leaderless > 0 && !s.isolated {
			found(api.Alert{Group: g.Name, Node: g.Node, For: s.Quorum.Leaderless, Text: "failover group " + g.Name + " is not running because the cluster has no leader"})
		}
		if g.Down == 0 {
			continue
		}
		a := api.Alert{Group: g.Name, Node: g.Node, For: g.Down, Text: "failover group " + g.Name + " is not running"}
		if g.Stuck {
			a.For = 0 // it will not recover automatically
		}
		if why := cmp.Or(g.Problem, g.Plan); why != "" {
			a.Text += ": " + why
		}
		found(a)
	}
}

// groupUnsettled reports failover groups that should be running but are not known to be, until the
// condition has lasted long enough for groupStopped.
func groupUnsettled(s *view, found func(api.Alert)) {
	why := map[api.GroupState]string{
		api.GroupStarting: "it is starting", api.GroupStopping: "it is stopping", api.GroupWaiting: "it is waiting for a node",
		api.GroupSilent: "its node is not responding", api.GroupUnknown: "the cluster's leader is unreachable",
	}
	for i := range s.Groups {
		g := &s.Groups[i]
		stopped := slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Group == g.Name && a.Severity == api.SeverityDown })
		if why[g.State] != "" && !stopped && !s.isolated {
			found(api.Alert{Group: g.Name, Node: g.Node, Text: "failover group " + g.Name + " may not be running: " + why[g.State], Remedy: "Check again shortly"})
		}
	}
}

// groupUnguarded reports failover groups that cannot leave a failed machine without an
// administrator's confirmation.
func groupUnguarded(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Guard != api.GuardManual {
			continue
		}
		a := api.Alert{
			Group: g.Name, Node: g.Node, Text: "failover group " + g.Name + " has no watchdog on node " + g.Node,
			Remedy: "To allow automatic failover, load a watchdog there (`modprobe softdog`) and restart the group with `holdfast move " + g.Name + "`",
		}
		if g.Unguarded != "" {
			a.Text += ": " + g.Unguarded
		}
		found(a)
	}
}

// groupFence reports fencing devices that would be unable to power off their machines.
func groupFence(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		for _, f := range g.Unfenceable {
			found(api.Alert{Group: g.Name, Node: f.Node, Text: "no other node can use the fencing device of node " + f.Node + ", a candidate for failover group " + g.Name + ": " + f.Why})
		}
		if g.Fencing != "" {
			found(api.Alert{Group: g.Name, Node: g.Node, Text: "no other node can use the fencing device of node " + g.Node + ", which runs failover group " + g.Name + ": " + g.Fencing})
		}
	}
}

// groupSingleNode reports failover groups that would not survive the loss of their node.
func groupSingleNode(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Alone() {
			found(api.Alert{
				Group: g.Name, Node: g.Node, Text: "failover group " + g.Name + " can run only on node " + g.Node,
				Remedy: "Run `holdfast explain " + g.Name + " --without " + g.Node + "` to see why",
			})
		}
	}
}

// groupFailed reports failures from which a failover group has recovered, until they expire.
func groupFailed(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Stuck || g.State == api.GroupOff {
			continue
		}
		for _, f := range g.Failures {
			then := ""
			if f.Node == g.Node {
				then = " and was restarted"
			}
			found(api.Alert{
				Group: g.Name, Node: f.Node, Text: "failover group " + g.Name + " failed on node " + f.Node + then + ": " + f.Why,
				Remedy: "Wait ten minutes for the failure to expire, or clear it with `holdfast group retry " + g.Name + "`",
			})
		}
	}
}

// groupVolumeDown explains why a volume on a failover group's storage is not served, and gives the
// remedy.
func groupVolumeDown(g *api.GroupStatus) (why, remedy string) {
	on := "Its storage belongs to group " + g.Name
	show := "For details, run `holdfast explain " + g.Name + "`"
	switch g.State {
	case api.GroupOff:
		return on + ", which was stopped", "Run `holdfast group start " + g.Name + "`"
	case api.GroupRunning, api.GroupStarting, api.GroupStopping:
		return on + ", which " + string(g.State) + " on node " + g.Node, show
	case api.GroupUnknown:
		return on + ", which cannot run without a cluster leader", "Make sure that a majority of the nodes are up and connected"
	}
	return on + ": " + cmp.Or(g.Problem, g.Plan), show
}
