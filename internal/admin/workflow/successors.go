package workflow

import (
	"context"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// checkSuccessors refuses the planned removal of a node if the nodes that would get its copies lack
// the space for them, or could not back them up. A removal cannot be called off, and the old
// machines may be the last ones that have a backup's key.
func (n Nodes) checkSuccessors(ctx context.Context, leaving string) error {
	state, err := n.Cluster.State(ctx)
	if err != nil {
		return err
	}
	status := n.status(ctx)
	if node := status.NodeNamed(leaving); node == nil || node.Leaving || !node.Responds() {
		return nil
	}

	type place struct{ node, disk string }
	arriving := map[place]uint64{}
	for _, change := range planWithout(state, leaving) {
		spec := &state.VolumeByID(change.Volume).Spec
		live := status.Volume(spec.Name)
		for _, number := range change.Members {
			node := status.NodeNamed(state.NodeName(number))
			isSuccessor := node != nil && node.Role != api.RoleWitness && !slices.Contains(change.Was, number)
			if !isSuccessor || !node.Responds() || live == nil {
				continue
			}

			at := place{node.Name, spec.Disk}
			arriving[at] += live.UsedBytes
			if err := checkMoveFits(node, spec, arriving[at]); err != nil {
				return err
			}
			if err := n.checkCanBackUp(ctx, number, spec); err != nil {
				return err
			}
		}
	}
	return nil
}

// planWithout returns the changes of members that the removal of a node would cause.
func planWithout(state *cluster.State, leaving string) (changes []*cluster.SetMembers) {
	after := *state
	after.Nodes = slices.Clone(state.Nodes)
	if node := after.NodeNamed(leaving); node != nil {
		node.Leaving = true
	}

	for _, command := range after.Plan(nil /* inGroup */) {
		if command.SetMembers != nil {
			changes = append(changes, command.SetMembers)
		}
	}
	return changes
}

// checkCanBackUp returns an error unless a node could run all backup jobs of a volume.
func (n Nodes) checkCanBackUp(ctx context.Context, node uint64, spec *config.VolumeSpec) error {
	// The retention stays the same, so no expiry needs a confirmation.
	request := &api.VolumeRequest{Spec: *spec, Confirm: true}

	for i := range spec.Backups {
		if _, err := n.Repositories.CheckRepository(ctx, request, &spec.Backups[i], node); err != nil {
			return conflict("nothing was changed, because backup job %s of volume %s could not run afterward: %v",
				spec.Backups[i].Name, spec.Name, err)
		}
	}
	return nil
}
