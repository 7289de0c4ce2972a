package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/volume"
)

// restoredHere reports whether this node must still initialize the volume from a restored backup.
func (rs *replicas) restoredHere(vol *cluster.Volume) bool {
	return vol.Restored != "" && rs.mustInitialize(vol)
}

// mustInitialize reports whether a volume's Raft group starts with this node alone, and this node
// has not created its member yet.
func (rs *replicas) mustInitialize(vol *cluster.Volume) bool {
	_, begun := rs.ledger.Get(uint64(vol.ID))
	onlySelf := []transport.MemberID{vol.MemberID(rs.id.Node)}
	return !begun && slices.Equal(vol.First, onlySelf)
}

// moveRestored moves the restored data to the volume's state directory.
func (rs *replicas) moveRestored(vol *cluster.Volume, disk *dataDisk, dir string) error {
	if !rs.restoredHere(vol) {
		return nil
	}
	if _, err := os.Stat(dir); err == nil {
		return nil // already moved before a crash
	}

	from := disk.dir.Join(datadir.Restored, vol.Restored)
	if _, err := os.Stat(from); err != nil {
		return fmt.Errorf("the data restored from the backup is missing: delete the volume and restore it again (%w)",
			err)
	}
	if err := disk.dir.MoveInto(from, dir); err != nil {
		return fmt.Errorf("move restored data: %w", err)
	}
	return nil
}

// initRestored creates the Raft log and membership for a volume that was restored from a backup. It
// runs again if a crash interrupts it.
func (rs *replicas) initRestored(vol *cluster.Volume, files *volumeserver.ReplicaFiles) error {
	if !rs.restoredHere(vol) {
		return nil
	}
	if files.Volume.Applied() == 0 {
		return errors.New("the data restored from the backup is incomplete: delete the volume and restore it again")
	}

	if err := files.InitLog(vol.First, rs.replicaLabel(vol)); err != nil {
		return err
	}

	// The ledger entry comes last, because it marks the initialization as complete.
	return rs.ledger.Add(uint64(vol.ID), ledger.Entry{Since: rs.cluster.Applied(), Disk: rs.diskOf(vol)})
}

// A recovered volume (cluster.Recover) gets a new Raft group, which starts from the files that one
// node kept from the former group.

// formerGroup returns the ID of a recovered volume's former Raft group. ok is true only if this
// node must still initialize the volume from that group's local files.
func (rs *replicas) formerGroup(vol *cluster.Volume) (group uint32, ok bool) {
	if len(vol.FormerGroups) == 0 || !rs.mustInitialize(vol) {
		return 0, false
	}
	return vol.FormerGroups[len(vol.FormerGroups)-1], true
}

// neededForRecovery reports whether a recovered volume has yet to start from this node's files of
// the given Raft group. That can take several attempts, for example on a full disk.
func (rs *replicas) neededForRecovery(state *cluster.State, group uint32) bool {
	recovered := state.RecoveredFrom(group)
	if recovered == nil {
		return false
	}
	former, pending := rs.formerGroup(recovered)
	return pending && former == group
}

// moveFormer moves the files of a volume's former group to the new group's directory.
func (rs *replicas) moveFormer(vol *cluster.Volume, disk *dataDisk, dir string) error {
	group, ok := rs.formerGroup(vol)
	if !ok {
		return nil
	}

	// The former group's member may still be running on the files.
	rs.mu.Lock()
	member := rs.groups[group]
	delete(rs.groups, group)
	delete(rs.openErrors, group)
	rs.mu.Unlock()

	if member != nil {
		if err := member.Close(); err != nil {
			return fmt.Errorf("close the copy to recover from: %w", err)
		}
	}

	if _, err := os.Stat(dir); err == nil {
		return nil // already moved by an earlier attempt
	}

	// A node that restarted with a state from before the recovery would open the former group
	// without its files.
	savedIndex, err := rs.cluster.Checkpoint(rs.ctx)
	if err != nil {
		return err
	}
	if savedIndex == 0 {
		return fmt.Errorf("%w: the cluster's state cannot be saved", capacity.ErrNoSpace)
	}

	formerDir, _, err := disk.dir.FindVolume(group)
	if err != nil {
		return err
	}
	if formerDir == "" {
		return fmt.Errorf("the copy to recover from is missing: restore the directory in %s whose name ends with -%d",
			filepath.Dir(dir), group)
	}
	if err := disk.dir.MoveInto(formerDir, dir); err != nil {
		return fmt.Errorf("move the copy to recover from: %w", err)
	}
	return nil
}

// initFromFormer makes this node the only member of a recovered volume's new Raft group. It runs
// again if a crash interrupts it.
func (rs *replicas) initFromFormer(vol *cluster.Volume, files *volumeserver.ReplicaFiles) error {
	group, ok := rs.formerGroup(vol)
	if !ok {
		return nil
	}

	rs.log.Warn("volume is continuing with this copy alone",
		"volume", vol.Spec.Name, "complete_until", volumeserver.CompleteUntil(files.Log, files.Volume),
		"entries", files.Log.LastIndex(), "whole", vol.Whole)

	// Unless the copy is known to have every acknowledged write, the volume starts a new epoch.
	var err error
	label := rs.replicaLabel(vol)
	if vol.Whole {
		err = files.ContinueIntact(label)
	} else {
		err = files.ContinueInNewEpoch(vol.First, label, rs.newEpoch(true /* takeOver */))
	}
	if err != nil {
		return err
	}

	entry := ledger.Entry{Since: rs.cluster.Applied(), Disk: rs.diskOf(vol)}
	if err := rs.ledger.Add(uint64(vol.ID), entry); err != nil {
		return err
	}
	return rs.ledger.Remove(uint64(group))
}

// replicaLabel returns the identity with which this node's replica files for a volume are labeled.
func (rs *replicas) replicaLabel(vol *cluster.Volume) durable.Files {
	return durable.Files{Group: rs.cluster.State().RaftName(vol), Member: vol.MemberID(rs.id.Node)}
}

// newEpoch returns a new epoch for a volume whose state may be missing changes that clients have
// seen. With takeOver, the volume keeps its secret, so that existing mounts keep working.
func (rs *replicas) newEpoch(takeOver bool) volume.Epoch {
	return volume.Epoch{
		Now:      rs.clock.Now().UnixNano(),
		Random:   rs.clock.Random(),
		Version:  rs.cluster.State().Version,
		Secret:   volumeserver.NewSecret(),
		TakeOver: takeOver,
	}
}
