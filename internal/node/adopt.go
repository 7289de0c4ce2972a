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
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/volume"
)

// restoredHere reports whether this node must still initialize the volume from a restored backup.
func (rs *replicas) restoredHere(v *cluster.Volume) bool {
	_, begun := rs.ledger.Get(uint64(v.ID))
	return v.Restored != "" && !begun && slices.Equal(v.First, []transport.MemberID{v.MemberID(rs.id.Node)})
}

// fetchRestored moves the restored data to the volume's state directory.
func (rs *replicas) fetchRestored(v *cluster.Volume, d *dataDisk, dir string) error {
	if !rs.restoredHere(v) {
		return nil
	}
	if _, err := os.Stat(dir); err == nil {
		return nil // already moved before a crash
	}
	from := d.dir.Join(datadir.Restored, v.Restored)
	if _, err := os.Stat(from); err != nil {
		return fmt.Errorf("the data restored from the backup is missing: delete the volume and restore it again (%w)", err)
	}
	if err := d.dir.MoveInto(from, dir); err != nil {
		return fmt.Errorf("move restored data: %w", err)
	}
	return nil
}

// initRestored creates the Raft log and membership for a volume that was restored from a backup. It
// runs again if a crash interrupts it.
func (rs *replicas) initRestored(v *cluster.Volume, f *volumeserver.ReplicaFiles) error {
	if !rs.restoredHere(v) {
		return nil
	}
	if f.Volume.Applied() == 0 {
		return errors.New("the data restored from the backup is incomplete: delete the volume and restore it again")
	}
	if err := f.InitLog(v.First, rs.groupFiles(v)); err != nil {
		return err
	}
	return rs.ledger.Add(uint64(v.ID), ledger.Entry{Since: rs.cluster.Applied(), Disk: v.Spec.Disk})
}

// A recovered volume (cluster.Recover) gets a new Raft group, which starts from the files that one
// node kept from the former group.

// formerGroup returns the ID of a recovered volume's former Raft group. ok is true only if this
// node must still initialize the volume from that group's local files.
func (rs *replicas) formerGroup(v *cluster.Volume) (group uint32, ok bool) {
	_, begun := rs.ledger.Get(uint64(v.ID))
	if begun || len(v.FormerGroups) == 0 || !slices.Equal(v.First, []transport.MemberID{v.MemberID(rs.id.Node)}) {
		return 0, false
	}
	return v.FormerGroups[len(v.FormerGroups)-1], true
}

// fetchFormer moves the files of a volume's former group to the new group's directory.
func (rs *replicas) fetchFormer(v *cluster.Volume, d *dataDisk, dir string) error {
	group, ok := rs.formerGroup(v)
	if !ok {
		return nil
	}
	rs.mu.Lock()
	g := rs.groups[group]
	delete(rs.groups, group)
	delete(rs.openErrors, group)
	rs.mu.Unlock()
	if g != nil {
		if err := g.Close(); err != nil {
			return fmt.Errorf("close the copy to recover from: %w", err)
		}
	}
	if _, err := os.Stat(dir); err == nil {
		return nil // already moved before a crash
	}
	from, _, err := d.dir.FindVolume(group)
	if err != nil {
		return err
	}
	if from == "" {
		return fmt.Errorf("the copy to recover from is missing: restore the directory in %s whose name ends with -%d", filepath.Dir(dir), group)
	}
	if err := d.dir.MoveInto(from, dir); err != nil {
		return fmt.Errorf("move the copy to recover from: %w", err)
	}
	return nil
}

// initFromFormer makes this node the only member of a recovered volume's new Raft group. It runs
// again if a crash interrupts it.
func (rs *replicas) initFromFormer(v *cluster.Volume, f *volumeserver.ReplicaFiles) error {
	group, ok := rs.formerGroup(v)
	if !ok {
		return nil
	}
	rs.log.Warn("volume is continuing with this copy alone", "volume", v.Spec.Name, "complete_until", volumeserver.CompleteUntil(f.Log), "entries", f.Log.LastIndex(), "whole", v.Whole)
	var err error
	if files := rs.groupFiles(v); v.Whole {
		err = f.ContinueIntact(files)
	} else {
		err = f.ContinueInNewEpoch(v.First, files, rs.newEpoch(true))
	}
	if err != nil {
		return err
	}
	if err := rs.ledger.Add(uint64(v.ID), ledger.Entry{Since: rs.cluster.Applied(), Disk: v.Spec.Disk}); err != nil {
		return err
	}
	return rs.ledger.Remove(uint64(group))
}

// groupFiles returns the identity with which this node's replica files for a volume are labeled.
func (rs *replicas) groupFiles(v *cluster.Volume) durable.Files {
	return durable.Files{Group: rs.cluster.State().RaftName(v), Member: v.MemberID(rs.id.Node)}
}

// newEpoch returns a new epoch for a volume whose state may be missing changes that clients have
// seen.
func (rs *replicas) newEpoch(takeOver bool) volume.Epoch {
	return volume.Epoch{
		Now: rs.clock.Now().UnixNano(), Random: rs.clock.Random(), Version: rs.cluster.State().Version, Secret: volumeserver.NewSecret(), TakeOver: takeOver,
	}
}
