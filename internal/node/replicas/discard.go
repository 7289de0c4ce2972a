package replicas

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"holdfast/internal/admin/redundancy"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node/disk"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/ledger"
)

// mayDelete answers whether the cluster has asked to keep the files of this replica, which is
// unassigned. It does not look for other replicas: the cluster takes a replica from a node only
// once the volume's leader has verified those that stay, or an administrator has given it up.
func (r *replica) mayDelete() redundancy.Deletion {
	return redundancy.MayDelete(r.seen.state, r.id, r.manager.self())
}

// discard implements stepDiscard, and reports whether the replica is gone.
func (r *replica) discard() bool {
	home, err := r.manager.cfg.Disks.Find(r.diskName())
	if err != nil {
		return false // it has just been removed
	}

	deletion := r.mayDelete()
	if r.wasEmpty && !deletion.MayBeLast {
		deletion.Yes = true // nothing could be read from it
	}

	err = r.manager.dispose(home, r.id, deletion)
	if err != nil && r.discardErr == nil {
		r.log.Error("failed to discard a replica; retrying", "err", err)
	}
	r.discardErr = err
	if err != nil {
		containDiskError(home, err)
		return false
	}
	return r.forget()
}

// undeletedError is the failure to delete a directory, which an administrator may then delete.
type undeletedError struct {
	dir string
	err error
}

func (e *undeletedError) Error() string { return fmt.Sprintf("delete %s: %v", e.dir, e.err) }
func (e *undeletedError) Unwrap() error { return e.err }

// forget implements stepForget, and reports whether the ledger's entry is gone.
func (r *replica) forget() bool {
	m := r.manager
	if err := m.changeLedger(func() error { return m.cfg.Ledger.Remove(uint64(r.id)) }); err != nil {
		r.log.Error("failed to forget a replica; retrying", "err", err)
		containDiskError(m.cfg.Disks.Data(), err)
		return false
	}

	// Another generation of the replica inherits nothing from this one.
	r.phase = closed
	r.err = nil
	r.discardErr = nil
	r.leftoverIsStuck.Store(false)
	r.wasEmpty = false
	r.retry = moveRetry{}
	return true
}

// dispose takes the directory of a closed replica out of datadir.Volumes. If an administrator has
// asked for its release, it is released. Otherwise it is set aside if there is a reason to keep it,
// and else moved to the trash.
func (m *Manager) dispose(home *disk.Disk, id uint32, deletion redundancy.Deletion) error {
	defer m.survey.hold()()
	defer home.Await()()
	use, err := home.Acquire()
	if err != nil {
		return err
	}
	defer use.Release()

	dir, name, err := home.Dir.FindVolume(id)
	if err != nil {
		return err
	}
	if dir == "" {
		return syncVolumes(home)
	}

	released, err := home.Dir.ReleaseIfMarked(dir)
	switch {
	case err != nil || released:
	case !deletion.Yes:
		err = m.setAside(home, dir, cmp.Or(deletion.Volume, name), deletion.Why)
	default:
		// The fast part goes first, because only dir says where it is.
		m.discardFastPart(dir)
		defer home.DoChoresSoon()
		if err := home.Dir.Discard(dir); err != nil {
			return &undeletedError{dir: dir, err: err}
		}
	}
	if err != nil {
		return err
	}

	m.cfg.Log.Info("this node no longer holds the volume", "directory", filepath.Base(dir))
	return nil
}

// syncVolumes makes durable what has been seen in datadir.Volumes. An attempt that has failed or
// was killed may have renamed a directory without that. syncVolumes returns an error if the disk is
// not mounted, and so has only looked empty.
func syncVolumes(home *disk.Disk) error {
	// The places to which a directory may have gone come first, or it could end up in none.
	for _, name := range []string{datadir.Kept, datadir.Released, datadir.Volumes} {
		err := home.Dir.Files().SyncDir(home.Dir.Join(name))
		unreached := errors.Is(err, os.ErrNotExist) || (errors.Is(err, os.ErrPermission) && name != datadir.Volumes)
		if err != nil && !unreached {
			return err
		}
	}
	return home.Verify()
}

// discardFastPart moves the fast part of the replica in dir to the trash. If that is impossible
// now, the part stays, and is reported as unused when its disk is back.
func (m *Manager) discardFastPart(dir string) {
	part, err := fastpart.Path(dir)
	if err != nil || part == "" {
		return
	}
	fast := m.cfg.Disks.Holding(fastpart.DiskOf(part))
	if fast.Err() != nil {
		return
	}
	defer fast.Await()()
	use, err := fast.Acquire()
	if err != nil {
		return
	}
	defer use.Release()

	if err := fast.Dir.Discard(part); err != nil {
		fast.Dir.Log.Warn("failed to delete the fast part of a copy", "directory", part, "err", err)
	}
	fast.DoChoresSoon()
}

// setAside keeps the directory of a replica that is no longer used, and reports its location.
// volume is the volume's name, and why is the clause that follows "because" in the event.
func (m *Manager) setAside(home *disk.Disk, dir, volume, why string) error {
	keptDir, err := home.Dir.MoveToKept(dir, m.cfg.Clock.Now())
	if err != nil {
		return err
	}

	m.cfg.Log.Warn("kept a copy that is no longer in use; delete it when it is no longer needed",
		"volume", volume, "directory", keptDir, "why", why)

	howToRead := fmt.Sprintf("Run `holdfast backup run %s --repository DIR --kept %s` on that node to back it up",
		volume, filepath.Base(keptDir))
	if m.lacksFastPart(keptDir) {
		howToRead = "It cannot be read without its fast part, which is missing"
	}
	node := m.cfg.Identity.Name
	m.cfg.RecordEvent(event.Event{
		Kind: event.Member, Volume: volume, Node: node,
		Text: fmt.Sprintf("the former copy on node %s is kept in %s because %s. %s; "+
			"delete the directory once `holdfast volume check %s` has passed and no file is missing",
			node, keptDir, why, howToRead, volume),
	})
	return nil
}

// dropLeftover implements stepDropLeftover. The work is done in the background, because the other
// disk must not hold up a replica that has left it.
func (r *replica) dropLeftover() {
	m := r.manager
	entry, _ := m.cfg.Ledger.Get(uint64(r.id))
	if entry.Leftover == nil {
		return
	}
	name := *entry.Leftover
	other := m.cfg.Disks.Named(name)

	// A replica that has never opened on its new disk may be in a worse state than its leftover.
	deletion := redundancy.Deletion{Answer: redundancy.Answer{Yes: true}}
	if r.member == nil {
		deletion = r.mayDelete()
	}

	log := r.log
	r.inBackground(name, func() (done bool) {
		err := m.disposeOfLeftover(other, r.id, deletion)
		r.leftoverIsStuck.Store(err != nil)
		if err != nil {
			containDiskError(other, err)
		} else {
			err = m.editLedger(r.id, func(entry *ledger.Entry) {
				if entry.Leftover != nil && *entry.Leftover == name {
					entry.Leftover = nil
				}
			})
		}
		if err != nil {
			log.Warn("failed to delete the files that a move has left; retrying", "err", err)
			return false
		}

		m.cfg.Cluster.Changes.Signal() // the move can be reported now
		return true
	})
}

// disposeOfLeftover removes a replica's second directory from a disk, which is nil if it is no
// longer configured. Any fast part stays, because both directories name the same.
func (m *Manager) disposeOfLeftover(other *disk.Disk, id uint32, deletion redundancy.Deletion) error {
	if other == nil {
		return nil
	}
	defer m.survey.hold()()
	defer other.Await()()
	use, err := other.Acquire()
	if err != nil {
		return err
	}
	defer use.Release()

	dir, name, err := other.Dir.FindVolume(id)
	switch {
	case err != nil:
		return err
	case dir == "":
		return syncVolumes(other)
	case !deletion.Yes:
		return m.setAside(other, dir, cmp.Or(deletion.Volume, name), deletion.Why)
	}

	defer other.DoChoresSoon()
	return other.Dir.Discard(dir)
}

// containDiskError handles an error of a step that will be tried again. It frees space for that if
// the disk is full, and takes a broken disk out of use.
func containDiskError(failing *disk.Disk, err error) {
	if capacity.IsFull(err) {
		_, err = failing.Space.DropBallast()
	}
	if disk.IsBreakage(err) {
		failing.Fail(err)
	}
}

// editLedger changes a replica's entry.
func (m *Manager) editLedger(id uint32, edit func(*ledger.Entry)) error {
	return m.changeLedger(func() error { return m.cfg.Ledger.Edit(uint64(id), edit) })
}

// changeLedger makes a change that leads to free space, as moving or discarding a replica does. It
// may therefore use the ballast of a full data directory.
func (m *Manager) changeLedger(change func() error) error {
	err := change()
	if !capacity.IsFull(err) {
		return err
	}

	space := &m.cfg.Disks.Data().Space
	hadBallast, err := space.DropBallast()
	if err == nil && !hadBallast {
		err = space.DropStartBallast()
	}
	if err != nil {
		return err
	}
	return change()
}
