package replicas

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"holdfast/internal/cluster"
	"holdfast/internal/node/disk"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/volume"
)

// Most replicas begin empty, and get their data from the leader. The first replica of a restored or
// a recovered volume begins with files that are on this node already.

// restoredHere reports whether this node must still initialize the volume from a restored backup.
func (m *Manager) restoredHere(vol *cluster.Volume) bool {
	return vol.Restored != "" && m.mustInitialize(vol)
}

// mustInitialize reports whether a volume's Raft group starts with this node alone, and this node
// has not created its member yet.
func (m *Manager) mustInitialize(vol *cluster.Volume) bool {
	_, begun := m.cfg.Ledger.Get(uint64(vol.ID))
	onlySelf := []transport.MemberID{vol.MemberID(m.self())}
	return !begun && slices.Equal(vol.First, onlySelf)
}

// moveRestored moves the restored data to the volume's state directory.
func (m *Manager) moveRestored(vol *cluster.Volume, home *disk.Disk, dir string) error {
	if !m.restoredHere(vol) {
		return nil
	}
	if _, err := home.Dir.Files().Stat(dir); err == nil {
		return syncVolumes(home) // an earlier attempt has moved it
	}

	from := home.Dir.Join(datadir.Restored, vol.Restored)
	if _, err := home.Dir.Files().Stat(from); err != nil {
		return fmt.Errorf("the data restored from the backup is missing: delete the volume and restore it again (%w)",
			err)
	}
	if err := home.Dir.MoveInto(from, dir); err != nil {
		return fmt.Errorf("move restored data: %w", err)
	}
	return nil
}

// initRestored creates the Raft log and membership for a volume that was restored from a backup. It
// runs again if a crash interrupts it.
func (m *Manager) initRestored(vol *cluster.Volume, files *volumeserver.ReplicaFiles) error {
	if !m.restoredHere(vol) {
		return nil
	}
	if files.Volume.Applied() == 0 {
		return errors.New("the data restored from the backup is incomplete: delete the volume and restore it again")
	}

	if err := files.InitLog(vol.First, m.replicaLabel(vol)); err != nil {
		return err
	}

	// The ledger entry comes last, because it marks the initialization as complete.
	return m.cfg.Ledger.Add(uint64(vol.ID), ledger.Entry{Since: m.cfg.Cluster.Applied(), Disk: m.DiskOf(vol)})
}

// A recovered volume (cluster.Recover) gets a new Raft group, which starts from the files that one
// node kept from the former group.

// formerGroup returns the ID of a recovered volume's former Raft group. ok is true only if this
// node must still initialize the volume from that group's local files.
func (m *Manager) formerGroup(vol *cluster.Volume) (group uint32, ok bool) {
	if len(vol.FormerGroups) == 0 || !m.mustInitialize(vol) {
		return 0, false
	}
	return vol.FormerGroups[len(vol.FormerGroups)-1], true
}

// neededForRecovery reports whether a recovered volume has yet to start from this node's files of
// the given Raft group. That can take several attempts, for example on a full disk.
func (m *Manager) neededForRecovery(state *cluster.State, group uint32) bool {
	recovered := state.RecoveredFrom(group)
	if recovered == nil {
		return false
	}
	former, pending := m.formerGroup(recovered)
	return pending && former == group
}

// awaitsFormer implements facts.awaitsFormer.
func (m *Manager) awaitsFormer(vol *cluster.Volume) bool {
	group, ok := m.formerGroup(vol)
	if !ok {
		return false
	}

	// A node that restarted with a state from before the recovery would open the former group
	// without its files.
	saved := m.saved.Load()
	if saved == nil || saved.state.VolumeByID(vol.ID) == nil {
		return true
	}

	former := m.reportOf(group).state
	return former != yielded && former != absent
}

// moveFormer moves the files of a volume's former group to the new group's directory.
func (m *Manager) moveFormer(vol *cluster.Volume, home *disk.Disk, dir string) error {
	group, ok := m.formerGroup(vol)
	if !ok {
		return nil
	}

	if _, err := home.Dir.Files().Stat(dir); err == nil {
		return syncVolumes(home) // an earlier attempt has moved it
	}

	formerDir, _, err := home.Dir.FindVolume(group)
	if err != nil {
		return err
	}
	if formerDir == "" {
		return fmt.Errorf("the copy to recover from is missing: restore the directory in %s whose name ends with -%d",
			filepath.Dir(dir), group)
	}
	if err := home.Dir.MoveInto(formerDir, dir); err != nil {
		return fmt.Errorf("move the copy to recover from: %w", err)
	}
	return nil
}

// initFromFormer makes this node the only member of a recovered volume's new Raft group. It runs
// again if a crash interrupts it.
func (m *Manager) initFromFormer(vol *cluster.Volume, files *volumeserver.ReplicaFiles) error {
	if _, ok := m.formerGroup(vol); !ok {
		return nil
	}

	m.cfg.Log.Warn("volume is continuing with this copy alone",
		"volume", vol.Spec.Name, "complete_until", volumeserver.CompleteUntil(files.Log, files.Volume),
		"entries", files.Log.LastIndex(), "whole", vol.Whole)

	// Unless the copy is known to have every acknowledged write, the volume starts a new epoch.
	var err error
	label := m.replicaLabel(vol)
	if vol.Whole {
		err = files.ContinueIntact(label)
	} else {
		err = files.ContinueInNewEpoch(vol.First, label, m.NewEpoch(true /* takeOver */))
	}
	if err != nil {
		return err
	}

	// This makes the former replica unassigned. It finds no directory to discard.
	return m.cfg.Ledger.Add(uint64(vol.ID), ledger.Entry{Since: m.cfg.Cluster.Applied(), Disk: m.DiskOf(vol)})
}

// replicaLabel returns the identity with which this node's replica files for a volume are labeled.
func (m *Manager) replicaLabel(vol *cluster.Volume) durable.Files {
	return durable.Files{Group: m.cfg.Cluster.State().RaftName(vol), Member: vol.MemberID(m.self())}
}

// NewEpoch returns a new epoch for a volume whose state may be missing changes that clients have
// seen. With takeOver, the volume keeps its secret, so that existing mounts keep working.
func (m *Manager) NewEpoch(takeOver bool) volume.Epoch {
	return volume.Epoch{
		Now:      m.cfg.Clock.Now().UnixNano(),
		Random:   m.cfg.Clock.Random(),
		Version:  m.cfg.Cluster.State().Version,
		Secret:   volumeserver.NewSecret(),
		TakeOver: takeOver,
	}
}
