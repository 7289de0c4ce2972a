package workflow

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
)

// AutomaticRebuilds returns the rebuilds that need no administrator, because a checksum or the disk
// has proved the replica wrong, or it has lost its files before it could vote, and all other
// replicas are healthy. state must not be newer than s. keptFree is the space that a node leaves
// free while it receives a copy.
func AutomaticRebuilds(state *cluster.State, s *api.Status, keptFree uint64) (all []cluster.RebuildCopy) {
	if s.Maintenance != "" {
		return nil
	}
	for i := range state.Volumes {
		v := &state.Volumes[i]
		vs := s.Volume(v.Spec.Name)
		if vs == nil || vs.ID != v.ID || v.OnGroup() || len(v.DataMembers()) < 2 || len(v.Former) > 0 || len(v.Rebuild) > 0 {
			continue
		}

		why := "its metadata or log is damaged"
		at := slices.IndexFunc(vs.Faults, func(f api.Fault) bool { return f.Corrupt && f.Rebuilt.IsZero() })
		if at < 0 {
			why = "its files were lost before it was complete"
			at = slices.IndexFunc(vs.Faults, func(f api.Fault) bool { return isLostLearner(s, v, vs, &f) })
		}
		if at < 0 {
			continue
		}
		bad := s.NodeNamed(vs.Faults[at].Node)
		if bad == nil || !slices.Contains(v.DataMembers(), bad.ID) || !othersHealthy(state, s, v, vs, bad.Name) {
			continue
		}
		r := cluster.RebuildCopy{Volume: v.Spec.Name, Node: bad.Name, Automatic: true, Why: why + ", so it is replaced automatically"}
		// Count the reserve too, or keeping the old files would make the clients' writes fail.
		if d := bad.Disk(v.Spec.Disk); d != nil && d.TotalBytes > 0 && d.FreeBytes < vs.UsedBytes+uint64(v.Spec.Reserve)+keptFree {
			if len(v.DataMembers()) < 3 {
				continue // the only other copy may have damage that no scrub has found yet
			}
			r.Discard = true
			r.Why = r.Why + "; the damaged files are deleted because both copies do not fit"
		}
		all = append(all, r)
	}
	return all
}

// isLostLearner reports whether f shows a learner that cannot start without the files that it has
// lost, and may be rebuilt now. Even if they are only hidden, the voters have all that they held.
func isLostLearner(s *api.Status, v *cluster.Volume, vs *api.VolumeStatus, f *api.Fault) bool {
	node := s.NodeNamed(f.Node)
	if f.Kind != api.FaultFilesGone || node == nil {
		return false
	}

	recoversByItself := slices.Contains(v.First, v.MemberID(node.ID))
	if recoversByItself || !v.RecentRebuild(node.ID, s.Time).IsZero() {
		return false
	}
	return slices.ContainsFunc(vs.Replicas, func(r api.ReplicaStatus) bool {
		return r.Node == f.Node && r.Learner && !r.Active
	})
}

// doubts are the faults that leave it open whether a replica has all of its volume's data and can
// keep it.
var doubts = []api.FaultKind{api.FaultDamaged, api.FaultFilesGone, api.FaultRolledBack, api.FaultPowerLost, api.FaultAhead, api.FaultNoSpace, api.FaultDiskHangs, api.FaultDiskFull}

// othersHealthy reports whether the volume is served by another node than bad, and is known to lose
// nothing with the replica on bad.
func othersHealthy(state *cluster.State, s *api.Status, v *cluster.Volume, vs *api.VolumeStatus, bad string) bool {
	// A replica that is damaged before it has become a voter keeps its own addition from ending.
	badIsLearner := slices.ContainsFunc(vs.Replicas, func(r api.ReplicaStatus) bool {
		return r.Node == bad && r.Learner
	})
	if vs.Changing && !badIsLearner {
		return false
	}

	if !vs.Serving || vs.Leader == bad || len(vs.LostFiles) > 0 || vs.Safety == api.SafetyUnknown || vs.Safety == api.SafetyDown {
		return false
	}
	inDoubt := func(f api.Fault) bool {
		return slices.Contains(doubts, f.Kind) && (f.Node != bad || f.Kind == api.FaultAhead)
	}
	if slices.ContainsFunc(vs.Faults, inDoubt) {
		return false
	}
	for _, m := range v.Members {
		n := s.NodeNamed(state.NodeName(m))
		if n == nil || (n.State != api.NodeSelf && n.State != api.NodeAnswers) {
			return false // a node that does not respond cannot report damage
		}
		if n.Name == bad {
			continue
		}
		healthy := func(r api.ReplicaStatus) bool {
			return r.ID == m && r.Active && !r.Learner && (durable.IsWitness(m) || (r.InSync && !r.FullCopy))
		}
		if d := n.Disk(v.Spec.Disk); (d != nil && d.Failed) || slices.ContainsFunc(n.Faults, inDoubt) || !slices.ContainsFunc(vs.Replicas, healthy) {
			return false
		}
	}
	return true
}
