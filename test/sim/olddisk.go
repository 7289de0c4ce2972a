package sim

import (
	"errors"
	"slices"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/vfs/simdisk"
)

// This file simulates old disks. A node that lost its disk and continued without it gets the disk
// back, as when a missing file system is mounted again. The disk predates the node's later
// promises, so the node must refuse to start with it. If the node had not participated in the
// meantime, it must start.

// oldDiskChance is the fraction of lost disks that reappear.
const oldDiskChance = 0.6

// disk holds a node's files.
type disk struct {
	files *simdisk.Disk
	store *simStore
}

// keepOld saves the disk that the node is about to lose and, if its contents are intact, brings it
// back later.
func (n *node) keepOld() {
	w := n.w
	rng := w.stream("old disk", n.id, n.disks)
	chance, latest := oldDiskChance, 2500*msec
	if w.cfg.Mutation == ForgetIncarnation {
		chance, latest = 1, sec
	}
	if n.bad() || n.marked || !rng.chance(chance) || slices.Contains(w.cfg.Off, faultOldDisk.String()) {
		return
	}
	old := disk{n.disk, n.store}
	incarnation := n.incarnation
	number := n.disks + 1
	n.disk.Crash()
	var try func()
	try = func() {
		switch {
		case !w.chaos || n.retired || n.disks != number || w.ruined != nil:
		case w.mayLoseDisk(n):
			n.bringBack(old, incarnation)
		default:
			w.after(20*msec, try)
		}
	}
	w.after(rng.between(10*msec, latest), try)
}

// bringBack reinstalls a disk that the node used in the given incarnation.
func (n *node) bringBack(old disk, incarnation uint64) {
	w := n.w
	w.note("old disk", n.id, n.incarnation-incarnation)
	w.stats.Faults[faultOldDisk]++
	n.crash()
	n.newer = disk{n.disk, n.store}
	n.disk = old.files
	n.store = old.store
	n.disks++
	n.outdated = n.incarnation > incarnation
	n.faulty = true // otherwise refusing to start would be a violation
	if !n.outdated {
		n.empty = false
	}
	w.after(n.rng.between(10*msec, 300*msec), n.start)
}

// started checks that the node started with the files that it must continue with.
func (n *node) started() {
	if n.outdated && n.w.cfg.Mutation != ForgetIncarnation {
		n.w.fail("node %d starts with files that it went on without", n.id)
	}
	n.outdated = false
	n.newer = disk{}
}

// refusedOld handles a node that refused to start because of an old disk. Usually the newer disk is
// then found and restored, and the result reports whether it was.
func (n *node) refusedOld(err error) bool {
	if !n.outdated || !errors.Is(err, durable.ErrOldFiles) {
		return false
	}
	n.w.stats.Outdated++
	if !n.rng.chance(0.6) {
		return false
	}
	n.w.note("newer disk", n.id)
	n.disk = n.newer.files
	n.store = n.newer.store
	n.disks++
	n.outdated = false
	n.newer = disk{}
	return true
}

// incarnations mirrors package node's record, which is stored apart from the disk that the node
// loses.
type incarnations struct{ n *node }

func (i incarnations) Incarnation() uint64 {
	if i.n.w.cfg.Mutation == ForgetIncarnation {
		return 0
	}
	return i.n.incarnation
}

func (i incarnations) SetIncarnation(n uint64) error {
	i.n.incarnation = n
	return nil
}
