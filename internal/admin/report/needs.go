package report

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
)

// HurtByStandby lists the volumes and failover groups that no other node could take over if the
// given node were put in standby.
func HurtByStandby(status *api.Status, node string) []string {
	var hurt []string
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		onNodesOwnDisks := volume.Group == ""
		if onNodesOwnDisks && !redundancy.MayHandOver(status, volume, node).Yes {
			hurt = append(hurt, volume.Name)
		}
	}
	return append(hurt, PinnedGroups(status, node)...)
}

// HurtByStop lists the volumes and failover groups that could not continue if the node were
// stopped, because no other node could take them over or the remaining nodes are not a majority.
func HurtByStop(status *api.Status, node string) []string {
	return hurtByLoss(status, node, nil /* away */)
}

// HurtByDrain is like HurtByStop but assumes that the nodes in standby are stopped too, because an
// administrator may be about to stop those drained nodes.
func HurtByDrain(status *api.Status, node string) []string {
	var drained []string
	for _, other := range status.Nodes {
		if redundancy.InStandbyOrLeaving(status, other.Name) {
			drained = append(drained, other.Name)
		}
	}
	return hurtByLoss(status, node, drained)
}

// hurtByLoss lists the volumes and groups that depend on a node, assuming that the nodes in away
// are also down.
func hurtByLoss(status *api.Status, node string, away []string) []string {
	hurt := HurtByStandby(status, node)
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		onNodesOwnDisks := volume.Group == ""
		stops := onNodesOwnDisks && !redundancy.MayStop(status, volume, node, away).Yes
		if stops && !slices.Contains(hurt, volume.Name) {
			hurt = append(hurt, volume.Name)
		}
	}

	for _, name := range groupsLosingQuorum(status, node, away) {
		if !slices.Contains(hurt, name) {
			hurt = append(hurt, name)
		}
	}
	return hurt
}

// PinnedGroups lists the failover groups that the node holds and that no other node can run.
func PinnedGroups(status *api.Status, node string) []string {
	canTakeOver := func(other string) bool {
		return other != node && !redundancy.InStandbyOrLeaving(status, other)
	}

	var pinned []string
	for i := range status.Groups {
		group := &status.Groups[i]
		if group.Node == node && !slices.ContainsFunc(group.EligibleNodes, canTakeOver) {
			pinned = append(pinned, group.Name)
		}
	}
	return pinned
}

// canVote reports whether a voter of the cluster's Raft group would help to elect a leader.
func canVote(voter *api.VoterStatus) bool { return responds(voter.State) && !voter.Recovering }

// groupsLosingQuorum lists the failover groups, on any node, that would stop because the cluster
// would lose its majority. It assumes that the given node is down, as is every node in away.
func groupsLosingQuorum(status *api.Status, node string, away []string) []string {
	isVoter := false
	present := 0
	for _, voter := range status.Quorum.Voters {
		switch {
		case voter.Node == node:
			isVoter = true
		case canVote(&voter) && !slices.Contains(away, voter.Node) && !redundancy.Unconfirmed(status, voter.Node):
			present++
		}
	}

	majority := status.Quorum.Majority
	if status.Quorum.Pair {
		// A node of a pair releases its vote when it is stopped, so the other is a majority by
		// itself.
		majority = 1
	}
	voteNeeded := isVoter && present < majority
	if !voteNeeded {
		return nil
	}

	var names []string
	for i := range status.Groups {
		if group := &status.Groups[i]; group.State != api.GroupOff {
			names = append(names, group.Name)
		}
	}
	return names
}
