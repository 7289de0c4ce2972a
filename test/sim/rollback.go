package sim

import (
	"cmp"
	"context"
	"slices"
)

// This file simulates rollbacks, in which a machine is restored from a snapshot. The node forgets
// what it has acknowledged since the snapshot, but the other nodes remember.

// snapshotDisk copies the disk of a node that has just started, and restores the copy later.
func (n *simNode) snapshotDisk() {
	world := n.world
	if world.cfg.Kind != Fixed || world.faults.Memory {
		return
	}
	if n.lost || n.hasStorageFault() {
		return
	}

	rng := world.stream("set back", n.id, uint64(n.starts))
	if !rng.chance(cmp.Or(world.faults.Rollback, 0.03)) || slices.Contains(world.cfg.Off, faultRollback.String()) {
		return
	}
	n.restoreLater(rng)
}

// hasStorageFault reports whether the node's storage is damaged or may be about to fail.
func (n *simNode) hasStorageFault() bool { return n.bad() || n.marked || n.armed > 0 }

// snapshotRecovery copies the disk of a node that was rolled back as soon as it has noticed that,
// so that the next rollback takes it into the middle of its recovery. It gives up if n.disks is no
// longer number, which means that the disk was exchanged again.
func (n *simNode) snapshotRecovery(rng stream, number uint64) {
	recovering := n.disks == number && n.lost
	if !n.world.chaos || !recovering || n.hasStorageFault() {
		return
	}

	if n.hasReplica() && n.up.raftStatus().RolledBack {
		n.restoreLater(rng)
	} else {
		n.world.after(50*msec, func() { n.snapshotRecovery(rng, number) })
	}
}

// restoreLater copies the node's disk, and restores the copy once the other nodes know of later
// acknowledgments, by which they can detect the rollback.
func (n *simNode) restoreLater(rng stream) {
	world := n.world
	old := disk{files: n.disk.Copy(rng.Uint64()), store: newStore(world, n.rng)}
	old.store.Mem = n.store.Copy()

	// Blocks that are damaged now come back damaged, even if they are repaired in between.
	old.store.scars = n.store.scars
	old.store.healed = n.store.healed

	number := n.disks
	last := n.up.log.LastIndex()

	var try func()
	try = func() {
		if !world.chaos || n.disks != number || world.ruined != nil {
			return
		}

		ready := n.up != nil && world.mayLoseDisk(n) && n.remembered(last)
		switch {
		case !ready:
			world.after(20*msec, try)
		case len(world.nodes) != 3 || rng.chance(0.3):
			n.rollBack(old)
		default:
			n.worstCaseRollback(old, rng, number)
		}
	}
	world.after(rng.between(500*msec, 4*sec), try)
}

// remembered reports whether all other nodes know that the node has acknowledged more than last. It
// also makes that knowledge durable, as it would be for anything that happened a minute ago.
func (n *simNode) remembered(last uint64) bool {
	others := n.world.otherNodes(n)
	for _, other := range others {
		if !other.hasReplica() || !other.running() || other.up.installing() {
			return false
		}
		if other.up.manual.Core.Acked()[n.id] <= last && n.world.cfg.Mutation != ForgetAcks {
			return false
		}
	}

	for _, other := range others {
		if other.up.manual.Checkpoint(context.Background(), other.clock()) != nil {
			return false
		}
	}

	// The rollback follows, and the node has recovered from it when its log is this long again.
	n.had = n.up.raftStatus().Last
	return true
}

// worstCaseRollback makes a second node miss entries that this node and a third acknowledge. When
// the second node returns, this node is rolled back and the third is down. The rollback is left out
// if n.disks is no longer number, or if it would lose data.
func (n *simNode) worstCaseRollback(old disk, rng stream, number uint64) {
	world := n.world
	others := world.otherNodes(n)
	at := rng.IntN(2)
	late := others[at]
	third := others[1-at]
	late.crash()

	intact := func(other *simNode) bool { return !other.bad() && other.whole() }
	world.after(rng.between(200*msec, 600*msec), func() {
		due := world.chaos && n.hasReplica() && n.disks == number
		safe := due && intact(late) && intact(third)
		if safe && world.ruined == nil && world.othersHaveData(n) {
			n.had = n.up.raftStatus().Last
			n.rollBack(old)
			third.crash()
			world.after(rng.between(2*sec, 4*sec), third.start)
		}
		late.start()
	})
}

// rollBack installs an old disk.
func (n *simNode) rollBack(old disk) {
	world := n.world
	world.note("set back", n.id)
	world.stats.Faults[faultRollback]++

	n.crash()
	n.disk = old.files
	n.store = old.store
	n.disks++
	n.lost = true

	// The old disk may not know of a long promise, so restoring a machine must take longer than
	// one.
	world.after(int64(world.maxLease())+n.rng.between(10*msec, 300*msec), n.start)
	n.snapshotRecovery(world.stream("set back again", n.id, n.disks), n.disks)
}
