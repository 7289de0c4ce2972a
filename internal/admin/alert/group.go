package alert

import (
	"cmp"
	"slices"

	"holdfast/internal/admin/api"
)

// groupStopped is about failover groups that should run and do not.
func groupStopped(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.State == api.GroupsUnknown && g.Node != "" && s.Group.Leaderless > 0 && !s.apart {
			found(api.Alert{Group: g.Name, Node: g.Node, For: s.Group.Leaderless, Text: "failover group " + g.Name + " does not run: the cluster has no leader that could permit it"})
		}
		if g.Down == 0 {
			continue
		}
		a := api.Alert{Group: g.Name, Node: g.Node, For: g.Down, Text: "failover group " + g.Name + " does not run"}
		if g.Stuck {
			a.For = 0 // it will not be better by itself
		}
		if why := cmp.Or(g.Problem, g.Plan); why != "" {
			a.Text += ": " + why
		}
		found(a)
	}
}

// groupUnsettled is about failover groups that should run and are not known to, before that has
// lasted long enough for groupStopped.
func groupUnsettled(s *view, found func(api.Alert)) {
	why := map[api.GroupState]string{
		api.GroupStarts: "it is starting", api.GroupStops: "it is stopping", api.GroupWaits: "it waits for a node",
		api.GroupSilent: "its node does not answer", api.GroupsUnknown: "the cluster's leader cannot be asked",
	}
	for i := range s.Groups {
		g := &s.Groups[i]
		stopped := slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Group == g.Name && a.Severity == api.SeverityDown })
		if why[g.State] != "" && !stopped && !s.apart {
			found(api.Alert{Group: g.Name, Node: g.Node, Text: "failover group " + g.Name + " is not known to run: " + why[g.State], Cure: "Ask again"})
		}
	}
}

// groupUnguarded is about failover groups that only a person can free from a lost machine.
func groupUnguarded(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Guard != api.GuardPerson {
			continue
		}
		a := api.Alert{
			Group: g.Name, Node: g.Node, Text: "failover group " + g.Name + " has no watchdog on node " + g.Node,
			Cure: "If that machine is lost, the group starts elsewhere only when a person has confirmed that it is off. Load a watchdog there (`modprobe softdog`), and let the group begin anew with `holdfast group move " + g.Name + "`",
		}
		if g.Unguarded != "" {
			a.Text += ": " + g.Unguarded
		}
		found(a)
	}
}

// groupFence is about fencing devices that could not turn off the machine that they are for.
func groupFence(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		for _, f := range g.Unfenceable {
			found(api.Alert{Group: g.Name, Node: f.Node, Text: "no other node can use the fencing device of node " + f.Node + ", which may take over failover group " + g.Name + ": " + f.Why})
		}
		if g.Fencing != "" {
			found(api.Alert{Group: g.Name, Node: g.Node, Text: "no other node can use the fencing device of node " + g.Node + ", which has failover group " + g.Name + ": " + g.Fencing})
		}
	}
}

// groupAlone is about failover groups that would not survive the loss of their node.
func groupAlone(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Alone() {
			found(api.Alert{
				Group: g.Name, Node: g.Node, Text: "failover group " + g.Name + " can run only on node " + g.Node,
				Cure: "`holdfast group plan " + g.Name + " --without " + g.Node + "` says why",
			})
		}
	}
}

// groupFailed is about failures that a failover group has got over, as long as they count.
func groupFailed(s *view, found func(api.Alert)) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Stuck || g.State == api.GroupOff {
			continue
		}
		for _, f := range g.Failures {
			then := ""
			if f.Node == g.Node {
				then = ", and was restarted"
			}
			found(api.Alert{
				Group: g.Name, Node: f.Node, Text: "failover group " + g.Name + " has failed on node " + f.Node + then + ": " + f.Why,
				Cure: "This is forgotten after ten minutes, or at once with `holdfast group retry " + g.Name + "`",
			})
		}
	}
}

// groupVolumeDown says why nobody serves a volume on the storage of a group, and what to do.
func groupVolumeDown(g *api.GroupStatus) (why, cure string) {
	on := "It is on the storage of group " + g.Name
	show := "`holdfast group show " + g.Name + "` has more"
	switch g.State {
	case api.GroupOff:
		return on + ", which was stopped", "`holdfast group start " + g.Name + "`"
	case api.GroupRuns, api.GroupStarts, api.GroupStops:
		return on + ", which " + string(g.State) + " on node " + g.Node, show
	case api.GroupsUnknown:
		return on + ", which runs only while the cluster has a leader", "Most nodes must be up and reach each other"
	}
	return on + ": " + cmp.Or(g.Problem, g.Plan), show
}
