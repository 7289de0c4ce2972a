package alert

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/client/api"
)

// eachGroup builds a rule that applies a check to every failover group. An alert is about the
// group's node unless it names another.
func eachGroup(one func(s *view, g *api.GroupStatus, found func(api.Alert))) func(s *view, found func(api.Alert)) {
	return func(s *view, found func(api.Alert)) {
		for i := range s.Groups {
			g := &s.Groups[i]
			one(s, g, func(a api.Alert) {
				a.Group, a.Node = g.Name, cmp.Or(a.Node, g.Node)
				found(a)
			})
		}
	}
}

// fixCause begins the remedy of an alert that sets NamesCause.
const fixCause = "Fix this cause"

// startOrConfirm returns the remedy for a node that may be running without responding.
func startOrConfirm(node string) string {
	return "Start node " + node + " or, if you are sure that it is powered off, run `holdfast node confirm-off " + node + "`"
}

// groupRemedy returns the remedy for a failover group that is not running, and whether it refers to
// the result of groupCause.
func (s *view) groupRemedy(g *api.GroupStatus) (remedy string, namesCause bool) {
	silent := slices.DeleteFunc(s.nodesIn(api.NodeSilent), func(n string) bool { return !slices.Contains(g.Nodes, n) })
	switch {
	case g.State == api.GroupOff:
		return "Run `holdfast group start " + g.Name + "`", false
	case g.State == api.GroupUnmanaged:
		return "Run `holdfast group set " + g.Name + " --unmanaged=false`", false
	case g.State == api.GroupUnknown:
		return "Start a majority of the nodes and check the network between them", false
	case g.State == api.GroupSilent && g.Stuck:
		holder := s.NodeNamed(g.Node)
		if holder != nil && holder.Responds() {
			return "Check the service holdfast-groups and the network on node " + g.Node, false
		}
		return s.unlessRunning(g.Node, startOrConfirm(g.Node)), false
	case inTransition(g):
		return "Wait, or check `journalctl -u holdfast-groups` on node " + g.Node, false
	case g.State == api.GroupWaiting && len(silent) > 0:
		return "Start " + plural(silent, "node ", "nodes ") + api.List(silent), false
	case groupCause(g) == "":
		return "Check `journalctl -u holdfast -u holdfast-groups` on the group's nodes", false
	case g.State == api.GroupWaiting && len(g.Failures) > 0:
		return fixCause + ", then run `holdfast group retry " + g.Name + "`", true
	}
	return fixCause, true
}

// inTransition reports whether a group is starting or stopping, and nothing is known to be wrong.
// Its plan then only explains its placement.
func inTransition(g *api.GroupStatus) bool {
	return (g.State == api.GroupStarting || g.State == api.GroupStopping) && g.Problem == "" && !g.Stuck
}

// groupCause returns the reason that a group is not running, if there is one.
func groupCause(g *api.GroupStatus) string {
	if inTransition(g) || g.State == api.GroupRunning {
		return g.Problem
	}
	return cmp.Or(g.Problem, g.Plan)
}

// groupStopped reports failover groups that should be running but are not.
var groupStopped = eachGroup(func(s *view, g *api.GroupStatus, found func(api.Alert)) {
	a := api.Alert{For: g.DownFor, Text: "failover group " + g.Name + " is not running", Detail: groupCause(g)}
	a.Remedy, a.NamesCause = s.groupRemedy(g)
	switch {
	case g.State == api.GroupUnknown && g.Node != "" && s.Quorum.Leaderless > 0 && !s.isolated:
		a.For = s.Quorum.Leaderless
		a.Text = a.Text + " because the cluster has no leader"
	case g.DownFor == 0, g.State == api.GroupStarting && inTransition(g) && g.DownFor < groupStartGrace:
		return
	case g.Stuck:
		a.For, a.Detail = 0, cmp.Or(g.Problem, g.Plan) // it will not recover automatically
	case inTransition(g):
		a.Text += " because it is still " + string(g.State) + " on node " + g.Node
	}
	found(a)
})

// groupUnsettled reports failover groups that may not be running although they should be. If the
// condition persists, groupStopped reports it instead.
var groupUnsettled = eachGroup(func(s *view, g *api.GroupStatus, found func(api.Alert)) {
	text := map[api.GroupState]string{
		api.GroupStarting: "is starting on node " + g.Node,
		api.GroupStopping: "is stopping on node " + g.Node,
		api.GroupWaiting:  "is waiting for a node",
		api.GroupSilent:   "is on node " + g.Node + ", which is not responding",
		api.GroupUnknown:  "is in an unknown state because the cluster's leader is unreachable",
	}[g.State]
	stopped := slices.ContainsFunc(s.alerts, func(a api.Alert) bool { return a.Group == g.Name && a.Severity == api.SeverityDown })
	if text != "" && !stopped && !s.isolated {
		found(api.Alert{Text: "failover group " + g.Name + " " + text, Remedy: "Check again shortly"})
	}
})

// groupUnmanaged reports failover groups that the cluster leaves alone.
var groupUnmanaged = eachGroup(func(_ *view, g *api.GroupStatus, found func(api.Alert)) {
	if g.State == api.GroupUnmanaged {
		found(api.Alert{
			Text:   "failover group " + g.Name + " is unmanaged, so it is neither monitored nor failed over",
			Remedy: "Run `holdfast group set " + g.Name + " --unmanaged=false` when you have finished", Detail: g.Plan,
		})
	}
})

// groupUnguarded reports failover groups that have no watchdog and therefore cannot fail over until
// an administrator confirms that the failed machine is off.
var groupUnguarded = eachGroup(func(_ *view, g *api.GroupStatus, found func(api.Alert)) {
	if g.Guard != api.GuardManual {
		return
	}
	found(api.Alert{
		Text:   "failover group " + g.Name + " has no watchdog on node " + g.Node + ", so it cannot fail over automatically",
		Remedy: "Run `modprobe softdog` there, then restart the group with `holdfast move " + g.Name + "`", Detail: g.WatchdogProblem,
	})
})

// groupFence reports fencing devices that would be unable to power off their machines.
var groupFence = eachGroup(func(_ *view, g *api.GroupStatus, found func(api.Alert)) {
	for _, f := range g.UnfenceableNodes {
		found(api.Alert{Node: f.Node, Text: "no other node can use the fencing device of node " + f.Node + ", a candidate for failover group " + g.Name, Remedy: fixCause, NamesCause: true, Detail: f.Why})
	}
	if g.FencingProblem != "" {
		found(api.Alert{Text: "no other node can use the fencing device of node " + g.Node + ", which runs failover group " + g.Name, Remedy: fixCause, NamesCause: true, Detail: g.FencingProblem})
	}
})

// groupSingleNode reports failover groups that would not survive the loss of their node.
var groupSingleNode = eachGroup(func(_ *view, g *api.GroupStatus, found func(api.Alert)) {
	if g.Alone() {
		found(api.Alert{
			Text:       "failover group " + g.Name + " can run only on node " + g.Node,
			Remedy:     "Make another of its nodes able to run it",
			Detail:     strings.Join(g.Obstacles, "; "),
			NamesCause: true,
		})
	}
})

// groupFailed reports recent failures from which a failover group has recovered. Each failure is
// reported until it expires.
var groupFailed = eachGroup(func(_ *view, g *api.GroupStatus, found func(api.Alert)) {
	if g.Stuck || g.State == api.GroupOff {
		return
	}
	for _, f := range g.Failures {
		then := ""
		if f.Node == g.Node {
			then = " and was restarted"
		}
		found(api.Alert{
			Node: f.Node, Text: "failover group " + g.Name + " failed on node " + f.Node + then, Detail: f.Why,
			Remedy: fixCause + ", then run `holdfast group retry " + g.Name + "`", NamesCause: true,
		})
	}
})

// groupVolumeDown describes the group of a volume that is not being served.
func groupVolumeDown(g *api.GroupStatus) string {
	switch g.State {
	case api.GroupOff:
		return "it is not being served because group " + g.Name + " was stopped"
	case api.GroupStarting, api.GroupStopping:
		return "it is not being served while group " + g.Name + " is " + string(g.State) + " on node " + g.Node
	case api.GroupUnmanaged:
		return "it is not being served, and group " + g.Name + " is unmanaged"
	case api.GroupRunning:
		return "it is not being served although group " + g.Name + " is running on node " + g.Node
	}
	return "it is not being served because group " + g.Name + " is not running"
}
