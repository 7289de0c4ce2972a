package workflow

import (
	"context"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// checkSuccessors refuses the planned removal of a data node if the remaining nodes lack the space
// for its copies, or could not run the backup jobs. A removal cannot be called off, and the old
// machines may be the last ones that have a backup's key.
func (n Nodes) checkSuccessors(ctx context.Context, name string) error {
	status := n.status(ctx)
	leaving := status.NodeNamed(name)
	planned := leaving != nil && !leaving.Leaving && (leaving.Responds() || leaving.Connected)
	if !planned || leaving.Role == api.RoleWitness || status.Role == api.RoleWitness {
		return nil
	}

	state, err := n.Cluster.State(ctx)
	if err != nil {
		return err
	}
	successors := successorsOf(state, leaving.ID)
	if err := checkSuccessorsHaveRoom(state, status, successors); err != nil {
		return err
	}

	for i := range state.Volumes {
		volume := &state.Volumes[i]
		holders := volume.DataMembers()
		if volume.OnGroup() {
			holders = state.GroupNodes(volume.Spec.Group)
		}
		if !slices.Contains(holders, leaving.ID) {
			continue // the removal changes nothing for its jobs
		}
		if len(holders) > 1 {
			holders = slices.DeleteFunc(slices.Clone(holders), func(node uint64) bool { return node == leaving.ID })
		}

		// A node that has the volume goes first, so that the others must see the same storage.
		if err := n.checkCanBackUp(ctx, volume, slices.Concat(holders, successors[volume.ID])); err != nil {
			return err
		}
	}
	return nil
}

// successorsOf returns the data nodes that would get copies if a node were removed, by volume.
func successorsOf(state *cluster.State, leaving uint64) map[uint32][]uint64 {
	after := *state
	after.Nodes = slices.Clone(state.Nodes)
	if node := after.Node(leaving); node != nil {
		node.Leaving = true
	}

	successors := map[uint32][]uint64{}
	for _, command := range after.Plan(nil /* inGroup */) {
		if change := command.SetMembers; change != nil {
			successors[change.Volume] = slices.DeleteFunc(change.Members, func(node uint64) bool {
				return slices.Contains(change.Was, node) || state.Node(node).Role != cluster.RoleData
			})
		}
	}
	return successors
}

// checkSuccessorsHaveRoom returns an error unless each volume that gets a new copy keeps its
// reserve once all copies have arrived on that disk, including those of an earlier removal.
func checkSuccessorsHaveRoom(state *cluster.State, status *api.Status, successors map[uint32][]uint64) error {
	type place struct{ node, disk string }
	type newCopy struct {
		node *api.NodeStatus
		spec *config.VolumeSpec
	}
	arriving := map[place]uint64{}
	var newCopies []newCopy

	for i := range state.Volumes {
		volume := &state.Volumes[i]
		live := status.Volume(volume.Spec.Name)
		if live == nil {
			continue
		}

		for _, member := range live.Members {
			arriving[place{member, volume.Spec.Disk}] += bytesToReceive(live, member)
		}
		for _, number := range successors[volume.ID] {
			node := status.NodeNamed(state.NodeName(number))
			stillHasCopy := slices.Contains(volume.ReplicaNodes(), number)
			if node != nil && !stillHasCopy {
				arriving[place{node.Name, volume.Spec.Disk}] += live.UsedBytes
				newCopies = append(newCopies, newCopy{node, &volume.Spec})
			}
		}
	}

	for _, added := range newCopies {
		if err := checkMoveFits(added.node, added.spec, arriving[place{added.node.Name, added.spec.Disk}]); err != nil {
			return err
		}
	}
	return nil
}

// bytesToReceive estimates how much of a volume has yet to reach one of its members.
func bytesToReceive(volume *api.VolumeStatus, member string) uint64 {
	replica := lists.Find(volume.Replicas, func(r *api.ReplicaStatus) bool { return r.Node == member })
	switch {
	case volume.Group != "" || len(volume.Replicas) == 0:
		return 0 // only the leader of a replicated volume sends copies
	case replica == nil:
		return volume.UsedBytes
	case replica.MissingBytes > 0:
		return replica.MissingBytes
	case replica.Learner && !replica.InSync:
		return volume.UsedBytes
	default:
		return 0
	}
}

// checkCanBackUp returns an error unless the nodes could run all backup jobs of a volume.
func (n Nodes) checkCanBackUp(ctx context.Context, volume *cluster.Volume, nodes []uint64) error {
	// The retention stays the same, so no expiry needs a confirmation.
	request := &api.VolumeRequest{Spec: volume.Spec, Confirm: true}

	for i := range volume.Spec.Backups {
		job := &volume.Spec.Backups[i]
		if _, err := n.Repositories.CheckRepository(ctx, request, job, nodes...); err != nil {
			return conflict("nothing was changed, because backup job %s of volume %s could not run afterward: %v. "+
				"Correct that, or skip all checks with --force", job.Name, volume.Spec.Name, err)
		}
	}
	return nil
}
