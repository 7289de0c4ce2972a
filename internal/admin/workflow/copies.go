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

// rankCopies decides which copies to keep of the volumes for which next lowers the number of
// copies. For each such volume, it returns the data nodes, best first, and adds a warning to change
// that names those that stay. copyFlaws decides first. Among copies with the same flaws, the one on
// the volume's most preferred node is best, followed by the leader's.
func (w Volumes) rankCopies(
	ctx context.Context, state *cluster.State, next *config.Spec, change *api.Change,
) cluster.Rankings {
	rankings := cluster.Rankings{}
	var status *api.Status
	for _, spec := range next.Volumes {
		old := state.Volume(spec.Name)
		shrinks := old != nil && spec.Copies < old.Spec.Copies && spec.Copies < len(old.DataMembers())
		if !shrinks {
			continue
		}

		// The status takes a query of all nodes, so it is read only if needed.
		if status == nil {
			status = w.status(ctx)
		}
		live := cmp.Or(status.Volume(spec.Name), &api.VolumeStatus{})
		cost := func(node uint64) int {
			name := state.NodeName(node)
			notPreferred := slices.Index(spec.Prefer, name) != 0
			notLeader := name != live.Leader
			flaws := append(copyFlaws(status, live, name), notPreferred, notLeader)
			return weigh(flaws)
		}

		planned := *old
		planned.Spec = spec

		// The sort is stable, so the order of preference decides between copies of equal cost.
		best := state.Ranked(planned.Resource(), planned.DataMembers())
		slices.SortStableFunc(best, func(a, b uint64) int { return cost(a) - cost(b) })
		rankings[spec.Name] = best

		planned.Members = state.MembersKeeping(&planned, best)
		if len(planned.Members) > 0 {
			change.Warnings = append(change.Warnings, droppedCopiesWarning(state, old, &planned))
		}
	}
	return rankings
}

// droppedCopiesWarning says which nodes keep a volume's copies and which lose them.
func droppedCopiesWarning(state *cluster.State, old, planned *cluster.Volume) string {
	kept := namesOf(planned.DataMembers(), state.NodeName)
	var dropped []string
	for _, node := range old.DataMembers() {
		if !slices.Contains(planned.Members, node) {
			dropped = append(dropped, state.NodeName(node))
		}
	}

	warning := fmt.Sprintf("volume %s will be kept on %s, and deleted from %s",
		planned.Spec.Name, api.List(kept), api.List(dropped))
	if alreadyChosen := len(planned.Spec.Nodes) == len(kept); alreadyChosen {
		return warning
	}
	return warning + "; to choose the nodes, use `holdfast volume set " + planned.Spec.Name + " --nodes NAMES`"
}

// weigh reads flaws as the digits of a binary number, so that each outweighs all later ones
// together.
func weigh(flaws []bool) int {
	weight := 0
	for _, flaw := range flaws {
		weight *= 2
		if flaw {
			weight++
		}
	}
	return weight
}

// copyFlaws returns one value for each reason against keeping the copy on the named node, which is
// true if the reason applies. The order is a ranking for weigh, with the most serious reason first.
func copyFlaws(status *api.Status, volume *api.VolumeStatus, name string) []bool {
	node := cmp.Or(status.NodeNamed(name), &api.NodeStatus{})
	var replica api.ReplicaStatus
	if i := slices.IndexFunc(volume.Replicas, func(r api.ReplicaStatus) bool { return r.Node == name }); i >= 0 {
		replica = volume.Replicas[i]
	}

	faults := slices.Concat(volume.Faults, node.Faults)
	hasFault := func(kinds ...api.FaultKind) bool {
		return slices.ContainsFunc(faults, func(f api.Fault) bool {
			return f.Node == name && slices.Contains(kinds, f.Kind)
		})
	}

	damaged := hasFault(api.FaultDamaged, api.FaultFilesGone, api.FaultRolledBack)
	unable := slices.ContainsFunc(replica.Reasons, func(r api.Reason) bool { return r.Effect == api.EffectUnable })
	full := slices.Contains(volume.Space.LowNodes, name) || hasFault(api.FaultDiskFull, api.FaultNoSpace)

	// As in api.SpaceStatus.Lacks, a disk is nearly full if less than twice the reserve is free.
	nearlyFull := slices.ContainsFunc(node.Disks, func(d api.DiskStatus) bool {
		return d.Name == volume.DiskOn(name) && d.FreeBytes/2 < volume.Space.ReserveBytes
	})

	// Lagging does not count against a copy, because under load any follower is a few entries
	// behind.
	avoided := slices.ContainsFunc(replica.Reasons, func(r api.Reason) bool { return r.Code != "lagging" })

	return []bool{
		!replica.Active,
		!node.Responds(),
		damaged,
		unable,
		!replica.InSync,
		full,
		node.Standby,
		nearlyFull,
		avoided,
	}
}
