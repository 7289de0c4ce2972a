package workflow

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/redundancy"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// rankCopies decides which copies to keep of the volumes for which next lowers the number of
// copies. For each such volume, it returns the data nodes, best first, and adds a warning to change
// that names those that stay. redundancy.Flaws decides first. Among copies with the same flaws, the
// one on the volume's most preferred node is best, followed by the leader's.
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
			flaws := append(redundancy.Flaws(status, live, name), notPreferred, notLeader)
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
