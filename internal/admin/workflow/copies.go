package workflow

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// rankCopies ranks the copies of the volumes that are to have fewer, and tells c which ones stay.
// Among equally fit copies, those of the first preference and of the leader come first.
func (w Volumes) rankCopies(ctx context.Context, state *cluster.State, next *config.Spec, c *api.Change) cluster.Rankings {
	all := cluster.Rankings{}
	var status *api.Status
	for _, spec := range next.Volumes {
		was := state.Volume(spec.Name)
		if was == nil || spec.Copies >= min(was.Spec.Copies, len(was.DataMembers())) {
			continue
		}
		if status == nil {
			status = w.status(ctx)
		}
		v, seen := *was, cmp.Or(status.Volume(spec.Name), &api.VolumeStatus{})
		v.Spec = spec
		cost := func(node uint64) (sum int) {
			name := state.NodeName(node)
			for _, flaw := range append(copyFlaws(status, seen, name), slices.Index(spec.Prefer, name) != 0, name != seen.Leader) {
				sum *= 2
				if flaw {
					sum++
				}
			}
			return sum
		}
		best := state.Ranked(v.Resource(), v.DataMembers())
		slices.SortStableFunc(best, func(a, b uint64) int { return cost(a) - cost(b) })
		all[spec.Name] = best
		v.Members = state.MembersKeeping(&v, best)
		if len(v.Members) > 0 {
			dropped := slices.DeleteFunc(was.DataMembers(), func(n uint64) bool { return slices.Contains(v.Members, n) })
			c.Warnings = append(c.Warnings, fmt.Sprintf("volume %s will be kept on %s, and deleted from %s; to choose the nodes, use `holdfast volume set %[1]s --nodes NAMES`",
				spec.Name, api.List(namesOf(v.DataMembers(), state.NodeName)), api.List(namesOf(dropped, state.NodeName))))
		}
	}
	return all
}

// copyFlaws reports which of the reasons against keeping a node's copy apply, worst first.
func copyFlaws(s *api.Status, v *api.VolumeStatus, node string) []bool {
	n := cmp.Or(s.NodeNamed(node), &api.NodeStatus{})
	var r api.ReplicaStatus
	if i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node == node }); i >= 0 {
		r = v.Replicas[i]
	}
	has := func(kinds ...api.FaultKind) bool {
		return slices.ContainsFunc(slices.Concat(v.Faults, n.Faults), func(f api.Fault) bool { return f.Node == node && slices.Contains(kinds, f.Kind) })
	}
	return []bool{
		!r.Active,
		n.State != api.NodeSelf && n.State != api.NodeAnswers,
		has(api.FaultDamaged, api.FaultFilesGone, api.FaultRolledBack),
		slices.ContainsFunc(r.Reasons, func(r api.Reason) bool { return r.Effect == api.EffectUnable }),
		!r.InSync,
		slices.Contains(v.Space.LowNodes, node) || has(api.FaultDiskFull, api.FaultNoSpace),
		n.Standby,
		slices.ContainsFunc(n.Disks, func(d api.DiskStatus) bool { return d.Name == v.Disk && d.FreeBytes/2 < v.Space.ReserveBytes }),
		// Under load, any follower is a few entries behind.
		slices.ContainsFunc(r.Reasons, func(r api.Reason) bool { return r.Code != "lagging" }),
	}
}
