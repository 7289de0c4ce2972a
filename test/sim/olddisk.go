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
func (n *simNode) keepOld() {
	world := n.world
	rng := world.stream("old disk", n.id, n.disks)
	chance := oldDiskChance
	latest := 2500 * msec
	if world.cfg.Mutation == ForgetIncarnation {
		chance = 1
		latest = sec
	}

	intact := !n.bad() && !n.marked
	if !intact || !rng.chance(chance) || slices.Contains(world.cfg.Off, faultOldDisk.String()) {
		return
	}

	old := disk{files: n.disk, store: n.store}
	incarnation := n.incarnation
	number := n.disks + 1 // of the disk that the caller installs next
	n.disk.Crash()

	var try func()
	try = func() {
		superseded := n.retired || n.disks != number
		if superseded || !world.chaos || world.ruined != nil {
			return
		}
		if !world.mayLoseDisk(n) {
			world.after(20*msec, try)
			return
		}
		n.bringBack(old, incarnation)
	}
	world.after(rng.between(10*msec, latest), try)
}

// bringBack reinstalls a disk that the node used in the given incarnation.
func (n *simNode) bringBack(old disk, incarnation uint64) {
	world := n.world
	world.note("old disk", n.id, n.incarnation-incarnation)
	world.stats.Faults[faultOldDisk]++

	n.crash()
	n.newer = disk{files: n.disk, store: n.store}
	n.disk = old.files
	n.store = old.store
	n.disks++

	n.outdated = n.incarnation > incarnation
	n.faulty = true // otherwise refusing to start would be a violation
	if !n.outdated {
		n.empty = false // it has its files back, and needs no replacement
	}
	world.after(n.rng.between(10*msec, 300*msec), n.start)
}

// started checks that the node started with the files that it must continue with.
func (n *simNode) started() {
	if n.outdated && n.world.cfg.Mutation != ForgetIncarnation {
		n.world.fail("node %d starts with files that it went on without", n.id)
	}
	n.outdated = false
	n.newer = disk{}
}

// refusedOld handles a node that refused to start because of an old disk. Usually the newer disk is
// then found and restored, and the result reports whether it was.
func (n *simNode) refusedOld(err error) bool {
	if !n.outdated || !errors.Is(err, durable.ErrOldFiles) {
		return false
	}

	n.world.stats.Outdated++
	if !n.rng.chance(0.6) {
		return false
	}

	n.world.note("newer disk", n.id)
	n.disk = n.newer.files
	n.store = n.newer.store
	n.disks++
	n.outdated = false
	n.newer = disk{}
	return true
}

// incarnations mirrors ledger.Incarnations, which is stored apart from the disk that the node
// loses.
type incarnations struct{ node *simNode }

func (i incarnations) Incarnation() uint64 {
	if i.node.world.cfg.Mutation == ForgetIncarnation {
		return 0
	}
	return i.node.incarnation
}

func (i incarnations) SetIncarnation(incarnation uint64) error {
	i.node.incarnation = incarnation
	return nil
}
