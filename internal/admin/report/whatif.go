package report

import (
	"cmp"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/redundancy"
)

// WhatIf predicts what happens if the given nodes fail at once. Like Safety, it does not count on a
// replica that is far behind.
func WhatIf(status *api.Status, without []string) api.WhatIf {
	scenario := loss{Status: status, lostNodes: without}
	prediction := api.WhatIf{Without: without, Volumes: []api.Outcome{}, Groups: []api.Outcome{}}

	for i := range status.Volumes {
		result := scenario.volumeOutcome(&status.Volumes[i])
		result.Name = status.Volumes[i].Name
		prediction.Volumes = append(prediction.Volumes, result)
	}

	for i := range status.Groups {
		result := scenario.groupOutcome(&status.Groups[i])
		result.Name = status.Groups[i].Name
		prediction.Groups = append(prediction.Groups, result)
	}
	return prediction
}

// Tolerance returns how many more failures the cluster can take. It returns nil if nothing is
// running, or if the state of a volume or group is unknown or down.
func Tolerance(status *api.Status) *api.Tolerance {
	now := WhatIf(status, nil /* without */)
	all := slices.Concat(now.Volumes, now.Groups)
	affected := slices.ContainsFunc(all, func(o api.Outcome) bool { return o.Fate != api.FateUnaffected })

	// A full volume is still served. If its writes are waiting, it is among the affected ones.
	isOutage := func(a api.Alert) bool { return a.Severity == api.SeverityDown && !alert.IsAboutSpace(a.Code) }
	onlyFull := len(status.Alerts) > 0 && !slices.ContainsFunc(status.Alerts, isOutage)
	if affected || (status.Verdict.Severity == api.SeverityDown && !onlyFull) {
		return nil
	}

	var names []string
	zones := map[string][]string{}
	for _, node := range status.Nodes {
		names = append(names, node.Name)
		zones[node.Zone] = append(zones[node.Zone], node.Name)
	}

	// If nothing stops even without all nodes, nothing is running.
	if !stopsAnything(status, names) {
		return nil
	}

	// Try ever more failures. The loop ends, because the loss of all nodes stops something.
	tolerance := &api.Tolerance{}
	for !anyChoiceStops(status, nil /* lost */, names, tolerance.Nodes+1) {
		tolerance.Nodes++
	}

	allHaveZones := zones[""] == nil
	tolerance.Zone = len(zones) > 1 && allHaveZones
	for _, nodes := range zones {
		tolerance.Zone = tolerance.Zone && !stopsAnything(status, nodes)
	}
	return tolerance
}

// anyChoiceStops reports whether a volume or group stops for some choice of count further failures
// among others, in addition to the nodes in lost.
func anyChoiceStops(status *api.Status, lost, others []string, count int) bool {
	if count == 0 {
		return stopsAnything(status, lost)
	}
	for i, name := range others {
		if anyChoiceStops(status, append(lost, name), others[i+1:], count-1) {
			return true
		}
	}
	return false
}

// stopsAnything reports whether any volume or group stops without the lost nodes.
func stopsAnything(status *api.Status, lost []string) bool {
	scenario := loss{Status: status, lostNodes: lost}
	volumeStops := func(v api.VolumeStatus) bool { return scenario.volumeOutcome(&v).Fate == api.FateStops }
	groupStops := func(g api.GroupStatus) bool { return scenario.groupOutcome(&g).Fate == api.FateStops }
	return slices.ContainsFunc(status.Volumes, volumeStops) || slices.ContainsFunc(status.Groups, groupStops)
}

// loss is a cluster with some nodes assumed to have failed.
type loss struct {
	*api.Status
	lostNodes []string
}

// isLost reports whether the node is assumed to have failed.
func (l loss) isLost(node string) bool { return slices.Contains(l.lostNodes, node) }

// pairContinuesAlone reports whether one node of a pair survives and can continue without the
// other.
func (l loss) pairContinuesAlone() bool {
	if !l.Quorum.Pair {
		return false
	}

	return slices.ContainsFunc(l.Nodes, func(node api.NodeStatus) bool {
		unready := slices.ContainsFunc(node.Faults, func(f api.Fault) bool { return f.Kind == api.FaultPairUnready })
		return !l.isLost(node.Name) && responds(node.State) && !unready
	})
}

func responds(state api.NodeState) bool { return state == api.NodeSelf || state == api.NodeAnswers }

func outcome(fate api.Fate, text string) api.Outcome { return api.Outcome{Fate: fate, Text: text} }

var unaffected = outcome(api.FateUnaffected, "is not affected")

// volumeOutcome predicts what happens to a volume.
func (l loss) volumeOutcome(volume *api.VolumeStatus) api.Outcome {
	if !volume.Serving || volume.Down {
		return outcome(api.FateUnknown, "is not known to be served now")
	}
	if group := l.GroupOf(volume); group != nil {
		return l.groupOutcome(group)
	}

	// Count what would remain after the failures: the votes, the nodes with the newest data
	// (copies), and those among them that could serve clients (successors).
	var voters, votes int
	affected := false
	var copies, successors []string
	for i := range volume.Replicas {
		replica := &volume.Replicas[i]
		if replica.Learner {
			continue
		}
		voters++
		if !redundancy.Counts(replica, redundancy.ForRating).Yes {
			continue
		}

		switch {
		case l.isLost(replica.Node):
			affected = true
		case replica.Witness:
			votes++
		case !volume.OneCopy || replica.Node == volume.Leader:
			// While OneCopy is set, only the leader has the newest data.
			votes++
			copies = append(copies, replica.Node)
			if !cannotServe(replica) {
				successors = append(successors, replica.Node)
			}
		}
	}

	// Without a majority only a pair can continue, by fencing its other node.
	needsFencing := votes <= voters/2
	leaderSurvives := !l.isLost(volume.Leader)
	switch {
	case !affected:
		return unaffected
	case len(copies) == 0:
		return outcome(api.FateStops, "stops until a node returns, because no other node has its newest data")
	case needsFencing && !l.pairContinuesAlone():
		return outcome(api.FateStops, "stops until a node returns, because too few nodes are left for a majority")
	case leaderSurvives && needsFencing:
		return outcome(api.FateContinues,
			"pauses until node "+volume.Leader+" has fenced the other node, and continues with one copy")
	case leaderSurvives:
		return outcome(api.FateContinues, "continues on node "+volume.Leader+copiesLeft(copies))
	}

	// The leader is among the failed nodes.
	if fault := volume.FaultAt(api.FaultNoSuccessor, volume.Leader); fault != nil || len(successors) == 0 {
		why := redundancy.Objections(volume)
		if fault != nil {
			why = fault.Detail
		}
		return outcome(api.FateStops, "stops, because no other node can serve it: "+why)
	}

	when := ""
	if needsFencing {
		when = " after fencing"
	}
	return api.Outcome{
		Fate: api.FateMoves,
		To:   successors,
		Text: "moves to node " + either(successors) + when + copiesLeft(copies),
	}
}

// copiesLeft returns the end of a sentence that says where a volume still has copies.
func copiesLeft(nodes []string) string {
	if len(nodes) == 1 {
		return ", with its only copy"
	}
	return ", with copies on " + api.List(nodes)
}

// either joins alternatives: "a", "a or b", "a, b or c".
func either(names []string) string {
	return strings.Replace(api.List(names), " and ", " or ", 1) // Node names have no spaces.
}

// groupOutcome predicts what happens to a failover group.
func (l loss) groupOutcome(group *api.GroupStatus) api.Outcome {
	votes := 0
	for _, voter := range l.Quorum.Voters {
		if canVote(&voter) && !l.isLost(voter.Node) {
			votes++
		}
	}

	successors := slices.Clone(group.EligibleNodes)
	successors = slices.DeleteFunc(successors, func(node string) bool { return l.isLost(node) || node == group.Node })
	holderSurvives := !l.isLost(group.Node)
	fencingBroken := group.Guard == api.GuardFencing && group.FencingProblem != ""

	switch {
	case group.State == api.GroupOff:
		return unaffected
	case group.State == api.GroupUnmanaged && holderSurvives:
		return unaffected
	case group.State == api.GroupUnmanaged:
		return outcome(api.FateStops, "stops, because its group is unmanaged")
	case group.State != api.GroupRunning:
		return outcome(api.FateUnknown, "is not known to be running now")
	case votes < l.Quorum.Majority && !l.pairContinuesAlone():
		return outcome(api.FateStops, "stops until a node returns, because too few nodes are left for a majority")
	case holderSurvives && slices.ContainsFunc(group.EligibleNodes, l.isLost):
		// The group keeps its node, but loses one that could take over.
		return outcome(api.FateContinues, "continues on node "+group.Node)
	case holderSurvives:
		return unaffected
	case len(successors) == 0:
		return outcome(api.FateStops, "stops, because no other node can run it")
	case group.Guard == api.GuardManual || fencingBroken:
		why := cmp.Or(group.FencingProblem, group.WatchdogProblem, "it has no watchdog")
		return outcome(api.FateStops, "stops until an administrator confirms that node "+group.Node+" is off: "+why)
	}

	when := ""
	switch group.Guard {
	case api.GuardWatchdog:
		when = " once the watchdog has reset node " + group.Node
	case api.GuardFencing:
		when = " after fencing"
	}
	return api.Outcome{Fate: api.FateMoves, To: successors, Text: "moves to node " + either(successors) + when}
}
