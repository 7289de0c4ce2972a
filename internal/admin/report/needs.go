package report

import (
	"slices"
	"strings"

	"holdfast/client/api"
)

// HurtByStandby lists the volumes and failover groups that no other node could take over if the
// given node were put in standby.
func HurtByStandby(status *api.Status, node string) []string {
	var hurt []string
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		onNodesOwnDisks := volume.Group == ""
		if onNodesOwnDisks && volume.Leader == node && !hasEligible(status, volume) {
			hurt = append(hurt, volume.Name)
		}
	}
	return append(hurt, PinnedGroups(status, node)...)
}

// hasEligible reports whether the volume's leader would find a successor in a planned transfer. It
// checks for standby separately, because the leader may not know about it yet.
func hasEligible(status *api.Status, volume *api.VolumeStatus) bool {
	return slices.ContainsFunc(volume.Replicas, func(r api.ReplicaStatus) bool {
		return r.Eligible() && !InStandbyOrLeaving(status, r.Node)
	})
}

// Objections explains why no other data node could take over the volume in a planned transfer.
func Objections(volume *api.VolumeStatus) string {
	var texts []string
	for _, replica := range volume.Replicas {
		if !replica.Witness && !replica.Eligible() && len(replica.Reasons) > 0 {
			// The first reason is the most serious.
			texts = append(texts, replica.Reasons[0].Text)
		}
	}
	return strings.Join(texts, "; ")
}

// InStandbyOrLeaving reports whether an administrator has excluded a node from leadership, by
// putting it in standby or by starting its removal.
func InStandbyOrLeaving(status *api.Status, node string) bool {
	return slices.ContainsFunc(status.Nodes, func(n api.NodeStatus) bool {
		excluded := n.Standby || n.Leaving
		return n.Name == node && excluded
	})
}

// HurtByStop lists the volumes and failover groups that could not continue if the node were
// stopped, because no other node could take them over or the remaining nodes are not a majority.
func HurtByStop(status *api.Status, node string) []string {
	noneAway := func(string) bool { return false }
	return hurtByLoss(status, node, noneAway)
}

// HurtByDrain is like HurtByStop but assumes that the nodes in standby are stopped too, because an
// administrator may be about to stop those drained nodes.
func HurtByDrain(status *api.Status, node string) []string {
	return hurtByLoss(status, node, func(other string) bool { return InStandbyOrLeaving(status, other) })
}

// hurtByLoss lists the volumes and groups that depend on a node, assuming that the nodes for which
// away returns true are also down.
func hurtByLoss(status *api.Status, node string, away func(node string) bool) []string {
	hurt := HurtByStandby(status, node)
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		onNodesOwnDisks := volume.Group == ""
		if onNodesOwnDisks && losesQuorum(status, volume, node, away) && !slices.Contains(hurt, volume.Name) {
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

// losesQuorum reports whether a volume needs a node's vote for its majority, assuming that the
// nodes for which away returns true are down.
func losesQuorum(status *api.Status, volume *api.VolumeStatus, node string, away func(node string) bool) bool {
	var voters, present int
	isVoter := false
	for _, replica := range volume.Replicas {
		if replica.Learner {
			continue
		}
		voters++

		stays := !away(replica.Node) && !unconfirmed(status, replica.Node)
		switch {
		case replica.Node == node:
			isVoter = true
		case replica.Dependable() && stays:
			present++
		}
	}

	if status.Quorum.Pair {
		// A node of a pair releases its vote when it is stopped, so the other is a majority by
		// itself.
		voters = 1
	}
	othersAreMajority := present > voters/2
	return isVoter && !othersAreMajority
}

// unconfirmed reports whether a node may have failed although leaders still report it as active.
// With slow timing, which a positive ElectionSlack indicates, leaders report their status without
// waiting for a heartbeat; see Inquire. A node that has not answered the status query is then not
// counted on.
func unconfirmed(status *api.Status, name string) bool {
	node := status.NodeNamed(name)
	return status.ElectionSlack > 0 && node != nil && node.State == api.NodeSilent
}

// PinnedGroups lists the failover groups that the node holds and that no other node can run.
func PinnedGroups(status *api.Status, node string) []string {
	canTakeOver := func(other string) bool { return other != node && !InStandbyOrLeaving(status, other) }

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
// would lose its majority. It assumes that the given node is down, as is every node for which away
// returns true.
func groupsLosingQuorum(status *api.Status, node string, away func(node string) bool) []string {
	isVoter := false
	present := 0
	for _, voter := range status.Quorum.Voters {
		switch {
		case voter.Node == node:
			isVoter = true
		case canVote(&voter) && !away(voter.Node) && !unconfirmed(status, voter.Node):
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
