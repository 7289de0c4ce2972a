package report

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/core"
)

// Safety rates the volume's ability to survive further failures.
func Safety(vs *api.VolumeStatus, v *cluster.Volume, pair bool) api.Safety {
	voters, up, copies := 0, 0, 0
	for _, r := range vs.Replicas {
		if r.Learner {
			continue
		}
		voters++
		if counts(&r) {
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
		return api.SafetyFull // as configured
	case pair && copies == 2 && !vs.Changing:
		return api.SafetyFull // either node can continue alone; a node that cannot raises an alert
	case vs.OneCopy, up-1 < majority, copies < 2:
		return api.SafetyNone
	case vs.Changing, up < voters, len(v.DataMembers()) < vs.Copies && len(v.Members) < vs.Copies:
		return api.SafetyReduced
	}
	return api.SafetyFull
}

// counts reports whether a replica responds and is recent enough to take part in a majority.
func counts(r *api.ReplicaStatus) bool {
	late := !r.InSync && (r.FullCopy || r.Behind == 0 || r.Behind >= alert.MaxLag)
	return r.Active && (!late || r.Witness)
}

// downgradeWithoutSuccessor downgrades the safety of volumes that have enough replicas but would
// still stop if their leader failed, either because no other replica could serve clients or because
// the other replicas cannot reach each other.
func downgradeWithoutSuccessor(s *api.Status) {
	cut := alert.CutLinks(s)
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
			why = "its other nodes cannot reach each other"
		default:
			continue
		}
		v.Safety = api.SafetyNone
		v.Faults = append(v.Faults, api.Fault{Kind: api.FaultNoSuccessor, Node: v.Leader, Detail: why})
	}
}

// unable reports whether a replica could not serve clients even as a last resort. It ignores
// whether the replica is catching up, because Safety handles that case and allows a lag of a few
// seconds.
func unable(r *api.ReplicaStatus) bool {
	return r.Witness || slices.ContainsFunc(r.Reasons, func(x api.Reason) bool { return x.Effect == api.EffectUnable && x.Code != api.ReasonCatchingUp })
}

// allUnable reports whether the volume has other replicas and none of them could serve its clients.
func allUnable(v *api.VolumeStatus) bool {
	return len(v.Replicas) > 1 && !slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node != v.Leader && !unable(&r) })
}

// hasSuccessor reports whether some replica could reach a majority without the leader.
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

// IsServed reports whether the volume has a known leader that is able to serve it.
func IsServed(v *api.VolumeStatus) bool {
	return v.Leader != "" && (v.Role != core.RoleLeader.String() || v.Serving)
}

// applyGroupStatus completes the status of a volume that is stored in a failover group, using
// information from the group's status.
func applyGroupStatus(v *api.VolumeStatus, g *api.GroupStatus) {
	switch {
	case !v.Serving:
		v.UnservedFor = max(v.UnservedFor, g.DownFor)
	case g.Alone():
		v.Safety = api.SafetyNone
	}
}
