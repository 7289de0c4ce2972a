package diskadmin

import (
	"context"
	"strconv"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/node/disk"
	"holdfast/internal/storage/datadir"
)

// intentOf returns what a change that adds or replaces a disk accepts in its directory. It returns
// an error for the disk of another node of this cluster that must not be taken over. --force does
// not apply to that, because formatting the disk gives up its data just as well.
func (a *Admin) intentOf(
	ctx context.Context, change peerapi.DiskChange, candidate disk.Candidate,
) (datadir.Intent, error) {
	if change.Action != api.DiskReplace {
		return datadir.Add, nil
	}

	former, err := disk.InTime(ctx, change.Dir, func() formerDisk { return readFormer(candidate) })
	if err != nil {
		return datadir.Replace, conflict("%v", err)
	}
	if former.node == 0 {
		return datadir.Replace, nil
	}
	return datadir.TakeOver, a.checkTakeOver(ctx, change.Dir, former)
}

// formerDisk describes a disk that another node of this cluster has marked.
type formerDisk struct {
	node    uint64
	volumes []uint32
}

// readFormer returns the zero value for any other directory, and for one that cannot be read, which
// the check of the claim then reports.
func readFormer(candidate disk.Candidate) formerDisk {
	owner, ownerErr := candidate.OtherOwner()
	node, parseErr := strconv.ParseUint(owner, 10, 64)
	volumes, listErr := candidate.Dir().VolumeIDs()
	if ownerErr != nil || parseErr != nil || listErr != nil {
		return formerDisk{}
	}
	return formerDisk{node: node, volumes: volumes}
}

// checkTakeOver returns an error unless the cluster has given up a disk's node, and does not need
// the copies on it.
func (a *Admin) checkTakeOver(ctx context.Context, dir string, former formerDisk) error {
	// This node's own copy of the state may be too old to know that node.
	confirmed, err := a.cfg.Member.Confirm(ctx, reportTimeout)
	if err != nil {
		return conflict("%s belongs to another node, and the cluster cannot say whether that is still a member: %v",
			dir, err)
	}
	state := confirmed.State

	// A node that is being replaced is listed until its copies have been rebuilt.
	if node := state.Node(former.node); node != nil && !node.Lost {
		return conflict("%s belongs to node %s, which is still a member of the cluster", dir, node.Name)
	}

	status := a.cfg.Cluster.Status(ctx, false /* local */)
	for _, id := range former.volumes {
		vol := state.VolumeByID(id)
		if vol == nil {
			continue // it stays kept
		}
		if live := status.Volume(vol.Spec.Name); live == nil || !live.Serving || live.Leader == status.Node {
			return conflict("%s has a former node's copy of volume %s, which no other node serves, so it may be the "+
				"only current one. Bring the volume's other nodes back first", dir, vol.Spec.Name)
		}
	}
	return nil
}
