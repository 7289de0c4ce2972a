package redundancy

import (
	"cmp"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
)

// MayGiveUp answers whether a node's copy, which is on a failed disk, may be given up. volume is
// nil if the status lacks it.
func MayGiveUp(volume *api.VolumeStatus, node string) Answer {
	if volume == nil || !volume.Serving || volume.Leader == node {
		return no("no other node serves the volume")
	}
	return yes
}

// MayRebuild answers whether the copy on the node named bad may be replaced without asking an
// administrator: another node serves the volume, and all other members are known to be healthy and
// up to date. volume is the volume's record in state, and live is its part of status.
func MayRebuild(
	state *cluster.State, status *api.Status, volume *cluster.Volume, live *api.VolumeStatus, bad string,
) Answer {
	// A change of members normally rules out a rebuild. But a damaged learner never becomes a
	// voter, so the change that adds it would never end.
	if live.Changing && !replicaOn(live, bad).Learner {
		return no("the volume's members are changing")
	}
	if answer := MayGiveUp(live, bad); !answer.Yes {
		return answer
	}

	switch {
	case live.Safety == api.SafetyUnknown || live.Safety == api.SafetyDown:
		return no("the leader has not reported on the copies")
	case len(live.LostFiles) > 0:
		return no("the other copies have lost data")
	}
	if answer := aboveSuspicion(live.Faults, bad); !answer.Yes {
		return answer
	}

	for _, member := range volume.Members {
		name := state.NodeName(member)
		node := status.NodeNamed(name)
		if node == nil || !node.Responds() {
			return no("node %s is not responding, and so cannot report damage", name)
		}
		if name == bad {
			continue
		}

		if disk := node.Disk(volume.DiskOn(member)); disk != nil && disk.Failed {
			return no("the disk of node %s has failed", name)
		}
		if answer := aboveSuspicion(node.Faults, bad); !answer.Yes {
			return answer
		}
		if answer := Counts(replicaOn(live, name), ForMajority); !answer.Yes {
			return answer
		}
	}
	return yes
}

// doubtfulFaults are the faults that leave it open whether a copy has all of its volume's data and
// can keep it.
var doubtfulFaults = []api.FaultKind{
	api.FaultDamaged, api.FaultFilesGone, api.FaultRolledBack, api.FaultPowerLost, api.FaultAhead, api.FaultNoSpace,
	api.FaultDiskHangs, api.FaultDiskFull,
}

// aboveSuspicion answers whether, as far as the faults show, the other copies can do without the
// one on the node named bad.
func aboveSuspicion(faults []api.Fault, bad string) Answer {
	for _, fault := range faults {
		switch {
		case fault.Node == bad && fault.Kind == api.FaultAhead:
			return no("the copy on node %s has data that the others lack", bad)
		case fault.Node != bad && slices.Contains(doubtfulFaults, fault.Kind):
			return no("node %s has a fault too (%s)", fault.Node, fault.Kind)
		}
	}
	return yes
}

// replicaOn returns the leader's view of the member on a node. A member that the leader does not
// list is returned as one that does not respond.
func replicaOn(volume *api.VolumeStatus, node string) *api.ReplicaStatus {
	listed := lists.Find(volume.Replicas, func(r *api.ReplicaStatus) bool { return r.Node == node })
	return cmp.Or(listed, &api.ReplicaStatus{Node: node})
}

// Deletion is the answer of MayDelete.
type Deletion struct {
	Answer
	// Volume is the name of the volume that files to be kept belong to, if it still exists.
	Volume string
	// MayBeLast means that the files must be kept whatever they hold, because they may be the only
	// remaining copy.
	MayBeLast bool
}

// MayDelete answers whether a node that is no longer a member of a Raft group may delete its files
// of that group. Otherwise it must set them aside.
func MayDelete(state *cluster.State, group uint32, node uint64) Deletion {
	if next := state.RecoveredFrom(group); next != nil {
		return Deletion{Answer: no("the volume was recovered without it"), Volume: next.Spec.Name}
	}
	if slices.Contains(state.Abandoned, group) {
		return Deletion{Answer: no("the volume was abandoned along with the lost nodes"), MayBeLast: true}
	}
	if volume := state.VolumeByID(group); volume != nil && isSetAside(volume, node) {
		return Deletion{Answer: no("it was rebuilt"), Volume: volume.Spec.Name}
	}
	return Deletion{Answer: yes}
}

// isSetAside reports whether a node's copy is being replaced by a rebuild that keeps the old files.
func isSetAside(volume *cluster.Volume, node uint64) bool {
	return slices.Contains(volume.Rebuild, node) && !volume.Discard
}
