package report

import (
	"slices"

	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// Safety is how many more losses the volume survives.
func Safety(vs *api.VolumeStatus, v *cluster.Volume, pair bool) api.Safety {
	voters, up, copies := 0, 0, 0
	for _, r := range vs.Replicas {
		if r.Learner {
			continue
		}
		voters++
		late := !r.InSync && (r.Snapshot || r.Behind == 0 || r.Behind >= alert.Late)
		if r.Active && (!late || r.Witness) {
			up++
			if !r.Witness {
				copies++
			}
		}
	}
	majority := voters/2 + 1
	switch {
	case !vs.Serving:
		return api.SafetyDown
	case vs.Copies == 1 && voters == 1 && !vs.Changing:
		return api.SafetyFull // as it is meant to be
	case pair && copies == 2 && !vs.Changing:
		return api.SafetyFull // either goes on alone; a node that could not has an alert
	case vs.OneCopy, up-1 < majority, copies < 2:
		return api.SafetyNone
	case vs.Changing, up < voters, len(v.DataMembers()) < vs.Copies && len(v.Members) < vs.Copies:
		return api.SafetyReduced
	}
	return api.SafetyFull
}

// followLinks marks the volumes that would stop without their leader although they have enough
// copies: none of the others could serve clients, or they do not reach each other.
func followLinks(s *api.Status) {
	cut := map[[2]string]bool{}
	for _, l := range s.Links() {
		if kind := api.FaultKind(l.Kind); kind == api.FaultNoLink || kind == api.FaultOneWay {
			cut[[2]string{l.From, l.To}], cut[[2]string{l.To, l.From}] = true, true
		}
	}
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if v.Safety != api.SafetyFull && v.Safety != api.SafetyReduced {
			continue
		}
		why := ""
		switch {
		case allUnable(v):
			why = Objections(v)
		case hasSuccessor(v, nil) && !hasSuccessor(v, cut):
			why = "its other nodes do not reach each other"
		default:
			continue
		}
		v.Safety = api.SafetyNone
		v.Faults = append(v.Faults, api.Fault{Kind: api.FaultNoSuccessor, Node: v.Leader, Detail: why})
	}
}

// unable reports whether a copy could not serve clients even as the last resort. Safety has its own
// rule for copies that are catching up, which allows them some seconds.
func unable(r *api.ReplicaStatus) bool {
	return r.Witness || slices.ContainsFunc(r.Reasons, func(x api.Reason) bool { return x.Effect == api.EffectUnable && x.Code != api.ReasonCatchingUp })
}

// allUnable reports whether the volume has other copies, none of which could serve its clients.
func allUnable(v *api.VolumeStatus) bool {
	return len(v.Replicas) > 1 && !slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node != v.Leader && !unable(&r) })
}

// hasSuccessor reports whether a copy would reach a majority without the leader.
func hasSuccessor(v *api.VolumeStatus, cut map[[2]string]bool) bool {
	voters := slices.DeleteFunc(slices.Clone(v.Replicas), func(r api.ReplicaStatus) bool { return r.Learner })
	majority := len(voters)/2 + 1
	left := slices.DeleteFunc(voters, func(r api.ReplicaStatus) bool { return !r.Active || r.Node == v.Leader })
	return slices.ContainsFunc(left, func(next api.ReplicaStatus) bool {
		votes := 0
		for i := range left {
			if !cut[[2]string{next.Node, left[i].Node}] {
				votes++
			}
		}
		return !unable(&next) && votes >= majority
	})
}

// VolumeOf returns what is known of a volume, or nil.
func VolumeOf(s *api.Status, name string) *api.VolumeStatus {
	if i := slices.IndexFunc(s.Volumes, func(v api.VolumeStatus) bool { return v.Name == name }); i >= 0 {
		return &s.Volumes[i]
	}
	return nil
}

// IsServed reports whether a node is known that leads a volume and can.
func IsServed(v *api.VolumeStatus) bool {
	return v.Leader != "" && (v.Role != replica.RoleLeader.String() || v.Serving)
}

// followGroup adds to a volume on the storage of a failover group what only that group's status
// tells.
func followGroup(v *api.VolumeStatus, g *api.GroupStatus) {
	switch {
	case !v.Serving:
		v.Unserved = max(v.Unserved, g.Down)
	case g.Alone():
		v.Safety = api.SafetyNone
	}
}
