package replicas

import (
	"slices"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/disk"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/vfs"
)

// assignmentIn returns what a cluster state says about this node's replica in a Raft group.
func (m *Manager) assignmentIn(seen *view, id uint32) assignment {
	entry, recorded := m.cfg.Ledger.Get(uint64(id))
	vol := seen.state.VolumeByID(id)
	listed := vol != nil && slices.Contains(vol.ReplicaNodes(), m.self())

	switch {
	case listed && (!recorded || entry.Generation == vol.Generations[m.self()]):
		return assigned
	case !recorded:
		return unassigned
	case seen.index < entry.Since:
		return undecided
	case m.neededForRecovery(seen.state, id):
		return inherited
	default:
		return unassigned
	}
}

// DiskOf returns the name of the disk that has this node's replica of a volume, or is to have it.
func (m *Manager) DiskOf(vol *cluster.Volume) string {
	if durable.IsWitness(m.self()) {
		return disk.DataDir // a witness uses no named disks
	}

	files := vol.ID
	if former, recovering := m.formerGroup(vol); recovering {
		files = former
	}
	if entry, ok := m.cfg.Ledger.Get(uint64(files)); ok {
		return entry.Disk
	}
	if m.restoredHere(vol) {
		return vol.DiskOn(m.self())
	}
	return vol.Spec.Disk
}

// keepStateSaved saves each cluster state until the node stops. It waits for the data directory,
// and so does only what depends on a saved state.
func (m *Manager) keepStateSaved() {
	var savedAt time.Time
	for wait.For(m.ctx, m.saveDue) == nil {
		latest := m.latest.Load()
		if m.mayPostponeSave(latest, savedAt) {
			continue
		}
		savedAt = time.Now()

		err := m.save(latest)
		if vfs.Exhausted(err) {
			m.cfg.Log.Warn("the node is out of file descriptors or memory; retrying", "err", err)
		} else if err != nil {
			m.cfg.Fail(err)
			return
		}
	}
}

// manyExports is the number of exports from which saving the cluster state takes milliseconds.
const manyExports = 1000

// mayPostponeSave reports whether a state is large, and one of a series of changes that the log has
// in any case.
func (m *Manager) mayPostponeSave(latest *view, savedAt time.Time) bool {
	exports := 0
	for i := range latest.state.Volumes {
		exports += len(latest.state.Volumes[i].Spec.Exports)
	}

	savedRecently := time.Since(savedAt) < RetryInterval/2
	return exports >= manyExports && savedRecently && !m.hasReplica(latest, unassigned)
}

// hasReplica reports whether any replica in the ledger has the given assignment.
func (m *Manager) hasReplica(seen *view, wanted assignment) bool {
	return slices.ContainsFunc(m.cfg.Ledger.List(), func(id uint64) bool {
		return id != cluster.OwnGroup && m.assignmentIn(seen, uint32(id)) == wanted
	})
}

// save saves the cluster state, which is at least as new as latest, unless the disk is too full.
func (m *Manager) save(latest *view) error {
	index, err := m.cfg.Cluster.Checkpoint(m.ctx)
	if err != nil {
		return err
	}

	awaited := m.hasReplica(latest, unassigned)
	if tooFull := index == 0; tooFull && awaited {
		// The space reserved for the next start may be used, because the deletion will free more.
		if err := m.cfg.Disks.Data().Space.DropStartBallast(); err != nil {
			return err
		}
		if index, err = m.cfg.Cluster.Checkpoint(m.ctx); err != nil {
			return err
		}
	}

	m.tooFullToSave.Store(index == 0)
	if index == 0 {
		return nil
	}

	previous := m.saved.Swap(latest)
	isNews := previous == nil || previous.index != latest.index
	if isNews && (awaited || m.hasReplica(latest, inherited)) {
		m.wakeAll()
	}
	return nil
}
