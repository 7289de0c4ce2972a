package report

import (
	"slices"
	"strings"

	"holdfast/client/api"
)

// HurtByStandby lists the volumes and failover groups that no other node could take over if the
// given node were put in standby.
func HurtByStandby(s *api.Status, node string) []string {
	var hurt []string
	for i := range s.Volumes {
		if v := &s.Volumes[i]; v.Group == "" && v.Leader == node && !hasEligible(s, v) {
			hurt = append(hurt, v.Name)
		}
	}
	return append(hurt, PinnedGroups(s, node)...)
}

// hasEligible reports whether the volume's leader would find a successor in a planned transfer. It
// checks for standby separately, because the leader may not know about it yet.
func hasEligible(s *api.Status, v *api.VolumeStatus) bool {
	return slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Eligible() && !InStandby(s, r.Node) })
}

// Objections explains why no other data node could take over the volume in a planned transfer.
func Objections(v *api.VolumeStatus) string {
	var texts []string
	for _, r := range v.Replicas {
		if !r.Witness && !r.Eligible() && len(r.Reasons) > 0 {
			texts = append(texts, r.Reasons[0].Text)
		}
	}
	return strings.Join(texts, "; ")
}

// InStandby reports whether an administrator has excluded a node from leadership.
func InStandby(s *api.Status, node string) bool {
	return slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == node && (n.Standby || n.Leaving) })
}

// HurtByStop lists the volumes that could not continue if the node were stopped, because no other
// node could lead them or the remaining nodes are not a majority.
func HurtByStop(s *api.Status, node string) []string {
	return hurtByLoss(s, node, func(string) bool { return false })
}

// HurtByDrain is like HurtByStop but assumes that the nodes in standby are stopped too, because an
// administrator may be about to stop those drained nodes.
func HurtByDrain(s *api.Status, node string) []string {
	return hurtByLoss(s, node, func(other string) bool { return InStandby(s, other) })
}

// hurtByLoss lists the volumes and groups that depend on a node, assuming that the nodes for which
// away returns true are also down.
func hurtByLoss(s *api.Status, node string, away func(node string) bool) []string {
	hurt := HurtByStandby(s, node)
	for i := range s.Volumes {
		v := &s.Volumes[i]
		voters, present := 0, 0
		member := false
		for _, r := range v.Replicas {
			if r.Learner {
				continue
			}
			voters++
			switch {
			case r.Node == node:
				member = true
			case r.Active && (r.InSync || r.Witness) && !away(r.Node) && !unconfirmed(s, r.Node):
				present++
			}
		}
		if s.Quorum.Pair {
			voters = 1 // a node that is stopped releases its vote
		}
		if member && v.Group == "" && present <= voters/2 && !slices.Contains(hurt, v.Name) {
			hurt = append(hurt, v.Name)
		}
	}
	for _, name := range groupsLosingQuorum(s, node, away) {
		if !slices.Contains(hurt, name) {
			hurt = append(hurt, name)
		}
	}
	return hurt
}

// unconfirmed reports whether a node may have failed too recently for the leaders to know. With a
// long tick, they do not wait for its next heartbeat before they report it as active.
func unconfirmed(s *api.Status, name string) bool {
	node := s.NodeNamed(name)
	return s.ElectionSlack > 0 && node != nil && node.State == api.NodeSilent
}

// PinnedGroups lists the failover groups that the node holds and that no other node can run.
func PinnedGroups(s *api.Status, node string) []string {
	var stay []string
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Node == node && !slices.ContainsFunc(g.EligibleNodes, func(n string) bool { return n != node && !InStandby(s, n) }) {
			stay = append(stay, g.Name)
		}
	}
	return stay
}

// groupsLosingQuorum lists the failover groups, on any node, that would stop because the cluster
// would lose its majority. It assumes that the given node is down, as is every node for which away
// returns true.
func groupsLosingQuorum(s *api.Status, node string, away func(node string) bool) []string {
	votes, present := false, 0
	for _, v := range s.Quorum.Voters {
		switch {
		case v.Node == node:
			votes = true
		case (v.State == api.NodeAnswers || v.State == api.NodeSelf) && !away(v.Node) && !unconfirmed(s, v.Node):
			present++
		}
	}
	majority := s.Quorum.Majority
	if s.Quorum.Pair {
		majority = 1
	}
	var names []string
	for i := range s.Groups {
		if g := &s.Groups[i]; votes && present < majority && g.State != api.GroupOff {
			names = append(names, g.Name)
		}
	}
	return names
}
