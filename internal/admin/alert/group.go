package alert

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/client/api"
)

// eachGroup builds a rule that applies a check to every failover group. An alert is about the
// group's node unless it names another.
func eachGroup(check func(status *view, group *api.GroupStatus, found func(finding))) findFunc {
	return func(status *view, found func(finding)) {
		for i := range status.Groups {
			group := &status.Groups[i]
			check(status, group, func(alert finding) {
				alert.Group = group.Name
				alert.Node = cmp.Or(alert.Node, group.Node)
				found(alert)
			})
		}
	}
}

// fixCause begins the remedy of an alert that sets NamesCause.
const fixCause = "Fix this cause"

// fixCauseOfFault is the remedy of an alert that ends with the fault's own words.
func fixCauseOfFault(_ string, fault *api.Fault) remedy {
	fix := other(fixCause, fault.Node)
	if fault.Suggests != nil {
		fix.steps = append(fix.steps, *fault.Suggests)
	}
	return fix
}

// startOrConfirmRemedy returns the remedy for a node that may be running without responding.
func startOrConfirmRemedy(node string) remedy {
	return join(start("Start node "+node, node), confirmOffRemedy("it", node))
}

// confirmOffRemedy ends a sentence with the alternative of confirming that a node is off. subject
// is how the sentence refers to the node.
func confirmOffRemedy(subject, node string) remedy {
	lead := " or, if you are sure that " + subject + " is powered off, run "
	return run(lead, holdfast("node", "confirm-off", node)).when(api.IfPoweredOff)
}

// retryRemedy returns the remedy for a failover group that has failed for a known cause.
func retryRemedy(group *api.GroupStatus) remedy {
	return join(other(fixCause), run(", then run ", holdfast("group", "retry", group.Name)))
}

// manageRemedy returns the remedy for an unmanaged failover group.
func manageRemedy(group *api.GroupStatus) remedy {
	return run("Run ", holdfast("group", "set", group.Name, "--unmanaged=false")).when(api.IfFinished)
}

// moveRemedy ends a sentence with the alternative of moving a volume or a failover group.
func moveRemedy(name string) remedy {
	return run(", or try another node with ", holdfast("move", name))
}

// groupRemedy returns the remedy for a failover group that is not running. If namesCause is set,
// the remedy says to fix a cause, and the caller must put the result of groupCause in the alert's
// Detail.
func (s *view) groupRemedy(group *api.GroupStatus) (advice remedy, namesCause bool) {
	silent := s.silentAmong(group.Nodes)

	switch {
	case group.State == api.GroupOff:
		return run("Run ", holdfast("group", "start", group.Name)).when(api.IfFinished), false
	case group.State == api.GroupUnmanaged:
		return manageRemedy(group), false
	case group.State == api.GroupUnknown:
		return join(
			start("Start a majority of the nodes", s.nodeNames()...),
			checkNetwork(" and check the network between them", s.nodeNames()...),
		), false
	case group.State == api.GroupSilent && group.Stuck:
		holder := s.NodeNamed(group.Node)
		// If the node itself responds, only its separate service for failover groups can be silent.
		if holder != nil && holder.Responds() {
			return join(
				start("Check the service holdfast-groups", group.Node),
				checkNetwork(" and the network on node "+group.Node, group.Node),
			), false
		}
		return s.remedyUnlessRunning(group.Node, startOrConfirmRemedy(group.Node)), false
	case inTransition(group):
		return join(
			wait("Wait"),
			other(", or check `journalctl -u holdfast-groups` on node "+group.Node, group.Node),
		), false
	case group.State == api.GroupWaiting && len(silent) > 0:
		return s.startRemedy(silent), false
	case groupCause(group) == "":
		return other("Check `journalctl -u holdfast -u holdfast-groups` on the group's nodes", group.Nodes...), false
	case group.State == api.GroupWaiting && len(group.Failures) > 0:
		return retryRemedy(group), true
	}
	return other(fixCause), true
}

// inTransition reports whether a group is starting or stopping, and nothing is known to be wrong.
// group.Plan then only explains the choice of node, and must not be presented as a problem.
func inTransition(group *api.GroupStatus) bool {
	changing := group.State == api.GroupStarting || group.State == api.GroupStopping
	return changing && group.Problem == "" && !group.Stuck
}

// groupCause returns the reason that a group is not running, if there is one.
func groupCause(group *api.GroupStatus) string {
	if inTransition(group) || group.State == api.GroupRunning {
		return group.Problem
	}
	return cmp.Or(group.Problem, group.Plan)
}

// groupStopped reports failover groups that should be running but are not.
var groupStopped = eachGroup(func(status *view, group *api.GroupStatus, found func(finding)) {
	alert := finding{
		For:    group.DownFor,
		Text:   "failover group " + group.Name + " is not running",
		Detail: groupCause(group),
	}
	alert.Remedy, alert.NamesCause = status.groupRemedy(group)

	placedButUnknown := group.State == api.GroupUnknown && group.Node != ""
	clusterLeaderless := status.Quorum.Leaderless > 0 && !status.isolated
	startingNormally := group.State == api.GroupStarting && inTransition(group) && group.DownFor < groupStartGrace

	switch {
	case placedButUnknown && clusterLeaderless:
		// Only the cluster's leader knows a group's state, but groups stop when there is none.
		alert.For = status.Quorum.Leaderless
		alert.Text += " because the cluster has no leader"
	case group.DownFor == 0 || startingNormally:
		return
	case group.Stuck:
		// The group will not recover automatically. An alert without a duration is raised at once.
		alert.For = 0
		alert.Detail = cmp.Or(group.Problem, group.Plan)
	case inTransition(group):
		alert.Text += " because it is still " + string(group.State) + " on node " + group.Node
	}
	found(alert)
})

// groupUnsettled reports failover groups that may not be running although they should be. If the
// condition persists, groupStopped reports it instead.
var groupUnsettled = eachGroup(func(status *view, group *api.GroupStatus, found func(finding)) {
	var text string
	switch group.State {
	case api.GroupStarting:
		text = "is starting on node " + group.Node
	case api.GroupStopping:
		text = "is stopping on node " + group.Node
	case api.GroupWaiting:
		text = "is waiting for a node"
	case api.GroupSilent:
		text = "is on node " + group.Node + ", which is not responding"
	case api.GroupUnknown:
		text = "is in an unknown state because the cluster's leader is unreachable"
	default:
		return
	}

	stopped := slices.ContainsFunc(status.alerts, func(a api.Alert) bool {
		return a.Group == group.Name && a.Severity == api.SeverityDown
	})
	if !stopped && !status.isolated {
		found(finding{Text: "failover group " + group.Name + " " + text, Remedy: wait("Check again shortly")})
	}
})

// groupUnmanaged reports failover groups that the cluster leaves alone.
var groupUnmanaged = eachGroup(func(_ *view, group *api.GroupStatus, found func(finding)) {
	if group.State == api.GroupUnmanaged {
		found(finding{
			Text:   "failover group " + group.Name + " is unmanaged, so it is neither monitored nor failed over",
			Remedy: join(manageRemedy(group), prose(" when you have finished")),
			Detail: group.Plan,
		})
	}
})

// groupUnguarded reports failover groups that have no watchdog and therefore cannot fail over until
// an administrator confirms that the failed machine is off.
var groupUnguarded = eachGroup(func(_ *view, group *api.GroupStatus, found func(finding)) {
	if group.Guard != api.GuardManual {
		return
	}
	found(finding{
		Text: "failover group " + group.Name + " has no watchdog on node " + group.Node +
			", so it cannot fail over automatically",
		Remedy: join(
			run("Run ", program("modprobe", "softdog").on(group.Node)),
			run(" there, then restart the group with ", holdfast("move", group.Name)),
		),
		Detail: group.WatchdogProblem,
	})
})

// groupFence reports fencing devices that would be unable to power off their machines.
var groupFence = eachGroup(func(_ *view, group *api.GroupStatus, found func(finding)) {
	for _, candidate := range group.UnfenceableNodes {
		found(finding{
			Node: candidate.Node,
			Text: "no other node can use the fencing device of node " + candidate.Node +
				", a candidate for failover group " + group.Name,
			Remedy:     other(fixCause),
			NamesCause: true,
			Detail:     candidate.Why,
		})
	}

	if group.FencingProblem != "" {
		found(finding{
			Text: "no other node can use the fencing device of node " + group.Node +
				", which runs failover group " + group.Name,
			Remedy:     other(fixCause),
			NamesCause: true,
			Detail:     group.FencingProblem,
		})
	}
})

// groupSingleNode reports failover groups that would not survive the loss of their node.
var groupSingleNode = eachGroup(func(_ *view, group *api.GroupStatus, found func(finding)) {
	if group.Alone() {
		found(finding{
			Text:       "failover group " + group.Name + " can run only on node " + group.Node,
			Remedy:     other("Make another of its nodes able to run it", without(group.Nodes, group.Node)...),
			Detail:     strings.Join(group.Obstacles, "; "),
			NamesCause: true,
		})
	}
})

// groupFailed reports recent failures from which a failover group has recovered. Each failure is
// reported until it expires.
var groupFailed = eachGroup(func(_ *view, group *api.GroupStatus, found func(finding)) {
	if group.Stuck || group.State == api.GroupOff {
		return
	}

	for _, failure := range group.Failures {
		outcome := ""
		if failure.Node == group.Node {
			outcome = " and was restarted"
		}

		found(finding{
			Node:       failure.Node,
			Text:       "failover group " + group.Name + " failed on node " + failure.Node + outcome,
			Detail:     failure.Why,
			Remedy:     retryRemedy(group),
			NamesCause: true,
		})
	}
})

// groupVolumeDownText describes the group of a volume that is not being served.
func groupVolumeDownText(group *api.GroupStatus) string {
	switch group.State {
	case api.GroupOff:
		return "it is not being served because group " + group.Name + " was stopped"
	case api.GroupStarting, api.GroupStopping:
		return "it is not being served while group " + group.Name + " is " + string(group.State) + " on node " +
			group.Node
	case api.GroupUnmanaged:
		return "it is not being served, and group " + group.Name + " is unmanaged"
	case api.GroupRunning:
		return "it is not being served although group " + group.Name + " is running on node " + group.Node
	}
	return "it is not being served because group " + group.Name + " is not running"
}
