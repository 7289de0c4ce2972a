package report

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/cluster"
)

// Safety rates the volume's ability to survive further failures. pair says that the cluster has two
// nodes that can fence each other. live is the leader's status of the volume, and volume is its
// record in the cluster state.
func Safety(live *api.VolumeStatus, volume *cluster.Volume, pair bool) api.Safety {
	var voters, up, copies int
	for _, replica := range live.Replicas {
		if replica.Learner {
			continue
		}
		voters++
		if redundancy.Counts(&replica, redundancy.ForRating).Yes {
			up++
			if !replica.Witness {
				copies++
			}
		}
	}

	majority := voters/2 + 1
	noSpareVote := up <= majority

	// Members includes a witness, which may stand in for a configured copy.
	tooFewMembers := len(volume.DataMembers()) < live.Copies && len(volume.Members) < live.Copies

	switch {
	case !live.Serving:
		return api.SafetyDown
	case live.Copies == 1 && voters == 1 && !live.Changing:
		// One copy is all that the configuration asks for.
		return api.SafetyFull
	case pair && copies == 2 && !live.Changing:
		// Either node can continue alone. A node that cannot raises an alert.
		return api.SafetyFull
	case live.OneCopy || noSpareVote || copies < 2:
		return api.SafetyNone
	case live.Changing || up < voters || tooFewMembers:
		return api.SafetyReduced
	}
	return api.SafetyFull
}

// markFailedDisks sets ReplicaStatus.DiskFailed. The leader knows only that those replicas are
// silent.
func markFailedDisks(status *api.Status, volume *api.VolumeStatus) {
	for i := range volume.Replicas {
		replica := &volume.Replicas[i]
		node := status.NodeNamed(replica.Node)
		if node == nil || replica.Active || replica.Witness {
			continue
		}

		if disk := node.Disk(volume.DiskOn(node.Name)); disk != nil {
			replica.DiskFailed = disk.Failed || (disk.Fast != nil && disk.Fast.Failed)
		}
	}
}

// downgradeWithoutSuccessor downgrades the safety of volumes that have enough replicas but would
// still stop if their leader failed, either because no other replica could serve clients or because
// the other replicas cannot reach each other.
func downgradeWithoutSuccessor(status *api.Status) {
	cut := alert.CutLinks(status)
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		survivesFailure := volume.Safety == api.SafetyFull || volume.Safety == api.SafetyReduced
		if !survivesFailure {
			continue
		}

		why := ""
		switch {
		case allUnable(volume):
			why = redundancy.Objections(volume)
		case hasSuccessor(volume, nil /* cut */) && !hasSuccessor(volume, cut):
			// There would be a successor if all links worked, so the broken ones are the cause.
			why = "its other nodes cannot reach each other"
		default:
			continue
		}

		volume.Safety = api.SafetyNone
		volume.Faults = append(volume.Faults, api.Fault{Kind: api.FaultNoSuccessor, Node: volume.Leader, Detail: why})
	}
}

// cannotServe reports whether a replica could not serve clients even as a last resort. It ignores
// whether the replica is catching up, because Safety handles that case and allows a lag of a few
// seconds.
func cannotServe(replica *api.ReplicaStatus) bool {
	disqualifies := func(reason api.Reason) bool {
		return reason.Effect == api.EffectUnable && reason.Code != api.ReasonCatchingUp
	}
	return replica.Witness || slices.ContainsFunc(replica.Reasons, disqualifies)
}

// allUnable reports whether the volume has other replicas and none of them could serve its clients.
func allUnable(volume *api.VolumeStatus) bool {
	ableFollower := func(r api.ReplicaStatus) bool { return r.Node != volume.Leader && !cannotServe(&r) }
	return len(volume.Replicas) > 1 && !slices.ContainsFunc(volume.Replicas, ableFollower)
}

// hasSuccessor reports whether some replica could reach a majority without the leader and without
// the links in cut.
func hasSuccessor(volume *api.VolumeStatus, cut map[[2]string]bool) bool {
	voters := 0
	var survivors []api.ReplicaStatus
	for _, replica := range volume.Replicas {
		if replica.Learner {
			continue
		}
		voters++
		if replica.Active && replica.Node != volume.Leader {
			survivors = append(survivors, replica)
		}
	}
	majority := voters/2 + 1

	return slices.ContainsFunc(survivors, func(candidate api.ReplicaStatus) bool {
		// The candidate is among the survivors, so this includes its own vote.
		votes := 0
		for i := range survivors {
			if !cut[[2]string{candidate.Node, survivors[i].Node}] {
				votes++
			}
		}
		return !cannotServe(&candidate) && votes >= majority
	})
}

// IsServed reports whether the volume has a known leader that is able to serve it.
func IsServed(volume *api.VolumeStatus) bool {
	leadsWithoutServing := isLeadersView(volume) && !volume.Serving
	return volume.Leader != "" && !leadsWithoutServing
}

// applyGroupStatus completes the status of a volume that is stored in a failover group, using
// information from the group's status.
func applyGroupStatus(volume *api.VolumeStatus, group *api.GroupStatus) {
	switch {
	case !volume.Serving:
		volume.UnservedFor = max(volume.UnservedFor, group.DownFor)
	case group.Alone():
		// No other node could take over the group, and with it the volume.
		volume.Safety = api.SafetyNone
	}
}
