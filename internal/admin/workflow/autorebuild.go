package workflow

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/cluster"
)

// AutomaticRebuilds returns the rebuilds that need no administrator, because a checksum or the disk
// has proved the replica wrong, or it has lost its files before it could vote, and all other
// replicas are healthy. state must not be newer than status. keptFree is the space that a node
// leaves free while it receives a copy.
func AutomaticRebuilds(state *cluster.State, status *api.Status, keptFree uint64) []cluster.RebuildCopy {
	if status.Maintenance != "" {
		return nil
	}

	var rebuilds []cluster.RebuildCopy
	for i := range state.Volumes {
		if rebuild := automaticRebuild(state, status, &state.Volumes[i], keptFree); rebuild != nil {
			rebuilds = append(rebuilds, *rebuild)
		}
	}
	return rebuilds
}

// automaticRebuild is AutomaticRebuilds for one volume. It returns nil if no replica may be
// rebuilt. keptFree is the number of bytes that a node leaves free while it receives a copy.
func automaticRebuild(
	state *cluster.State, status *api.Status, volume *cluster.Volume, keptFree uint64,
) *cluster.RebuildCopy {
	live := status.Volume(volume.Spec.Name)
	if live == nil || live.ID != volume.ID {
		// The status lacks the volume, or has another one of the same name.
		return nil
	}
	singleCopy := volume.OnGroup() || len(volume.DataMembers()) < 2
	changing := len(volume.Former) > 0 || len(volume.Rebuild) > 0
	if singleCopy || changing {
		return nil
	}

	fault, why := rebuildableFault(status, volume, live)
	if fault == nil {
		return nil
	}
	bad := status.NodeNamed(fault.Node)
	if bad == nil || !slices.Contains(volume.DataMembers(), bad.ID) {
		return nil
	}
	if !redundancy.MayRebuild(state, status, volume, live, bad.Name).Yes {
		return nil
	}

	rebuild := &cluster.RebuildCopy{
		Volume:    volume.Spec.Name,
		Node:      bad.Name,
		Automatic: true,
		Why:       why + ", so it is replaced automatically",
	}

	// The damaged files are kept beside the new copy if both fit.
	// Count the reserve too, or keeping the old files would make the clients' writes fail.
	spare := max(uint64(volume.Spec.Reserve), live.Space.ReserveBytes) + keptFree
	if !bad.Disk(volume.Spec.Disk).FitsSecondCopy(live, spare) {
		if len(volume.DataMembers()) < 3 {
			// The only other copy may have damage that no scrub has found yet.
			return nil
		}
		rebuild.Discard = true
		rebuild.Why += "; the damaged files are deleted because both copies do not fit"
	}
	return rebuild
}

// rebuildableFault returns a fault that justifies an automatic rebuild, and the reason in words. It
// returns nil if the volume has no such fault. A corrupt replica takes precedence over a learner
// that has lost its files.
func rebuildableFault(status *api.Status, volume *cluster.Volume, live *api.VolumeStatus) (*api.Fault, string) {
	for i := range live.Faults {
		fault := &live.Faults[i]
		rebuiltRecently := !fault.Rebuilt.IsZero()
		if fault.Corrupt && !rebuiltRecently {
			return fault, "its metadata or log is damaged"
		}
	}

	for i := range live.Faults {
		if fault := &live.Faults[i]; isLostLearner(status, volume, live, fault) {
			return fault, "its files were lost before it was complete"
		}
	}
	return nil, ""
}

// isLostLearner reports whether fault shows a learner that cannot start without the files that it
// has lost, and may be rebuilt now. That is safe even if the files are only hidden, as by a missing
// mount, because the voters have all data that a learner has.
func isLostLearner(status *api.Status, volume *cluster.Volume, live *api.VolumeStatus, fault *api.Fault) bool {
	node := status.NodeNamed(fault.Node)
	if fault.Kind != api.FaultFilesGone || node == nil {
		return false
	}

	// First lists the members with which the volume was created, which can start without files.
	recoversByItself := slices.Contains(volume.First, volume.MemberID(node.ID))
	rebuiltRecently := !volume.RecentRebuild(node.ID, status.Time).IsZero()
	if recoversByItself || rebuiltRecently {
		return false
	}
	return slices.ContainsFunc(live.Replicas, func(r api.ReplicaStatus) bool {
		return r.Node == fault.Node && r.Learner && !r.Active
	})
}
