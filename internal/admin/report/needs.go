package report

import (
	"slices"
	"strings"

	"holdfast/internal/admin/api"
)

// HurtByStandby names the volumes that the node leads and that no other node is able to lead.
func HurtByStandby(s *api.Status, node string) []string {
	var hurt []string
	for i := range s.Volumes {
		if v := &s.Volumes[i]; v.Group == "" && v.Leader == node && !hasEligible(s, v) {
			hurt = append(hurt, v.Name)
		}
	}
	return append(hurt, GroupsStay(s, node)...)
}

// hasEligible reports whether the volume's leader would find a successor in a planned transfer.
// The leader may not have heard of a standby yet.
func hasEligible(s *api.Status, v *api.VolumeStatus) bool {
	return slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Eligible() && !InStandby(s, r.Node) })
}

// Objections says why no other data node could take over the volume in a planned transfer.
func Objections(v *api.VolumeStatus) string {
	var texts []string
	for _, r := range v.Replicas {
		if !r.Witness && !r.Eligible() && len(r.Reasons) > 0 {
			texts = append(texts, r.Reasons[0].Text)
		}
	}
	return strings.Join(texts, "; ")
}

// InStandby reports whether a node leads nothing because somebody wants that.
func InStandby(s *api.Status, node string) bool {
	return slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.Name == node && (n.Standby || n.Leaving) })
}

// HurtByStop names the volumes that could not continue if the node were stopped: nobody could lead
// them, or the others are no majority.
func HurtByStop(s *api.Status, node string) []string {
	return hurtByLoss(s, node, func(string) bool { return false })
}

// HurtByDrain is HurtByStop if the nodes in standby were stopped, too: whoever drained them may be
// about to do so.
func HurtByDrain(s *api.Status, node string) []string {
	return hurtByLoss(s, node, func(other string) bool { return InStandby(s, other) })
}

// hurtByLoss names the volumes and groups that need a node, if those that are away are missing too.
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
			case r.Active && (r.InSync || r.Witness) && !away(r.Node):
				present++
			}
		}
		if s.Group.Pair {
			voters = 1 // a node that is stopped gives its vote up
		}
		if member && v.Group == "" && present <= voters/2 && !slices.Contains(hurt, v.Name) {
			hurt = append(hurt, v.Name)
		}
	}
	for _, name := range groupsOutvoted(s, node, away) {
		if !slices.Contains(hurt, name) {
			hurt = append(hurt, name)
		}
	}
	return hurt
}

// GroupsStay names the failover groups that the node has and that no other node is able to run.
func GroupsStay(s *api.Status, node string) []string {
	var stay []string
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Node == node && !slices.ContainsFunc(g.Able, func(n string) bool { return n != node && !InStandby(s, n) }) {
			stay = append(stay, g.Name)
		}
	}
	return stay
}

// groupsOutvoted names the failover groups that would stop, wherever they run, as the cluster had
// no majority without a node and those that are away.
func groupsOutvoted(s *api.Status, node string, away func(node string) bool) []string {
	votes, present := false, 0
	for _, v := range s.Group.Voters {
		switch {
		case v.Node == node:
			votes = true
		case (v.State == api.NodeAnswers || v.State == api.NodeSelf) && !away(v.Node):
			present++
		}
	}
	majority := s.Group.Majority
	if s.Group.Pair {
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
