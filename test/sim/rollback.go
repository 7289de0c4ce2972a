package sim

import (
	"cmp"
	"context"
	"slices"
)

// This file simulates rollbacks, in which a machine is restored from a snapshot. The node forgets
// what it has acknowledged since the snapshot, but the other nodes remember.

// snapshotDisk copies the disk of a node that has just started, and restores the copy later.
func (n *node) snapshotDisk() {
	w := n.w
	rng := w.stream("set back", n.id, uint64(n.starts))
	if w.cfg.Kind != Fixed || w.faults.Memory || n.lost || n.bad() || n.marked || n.armed > 0 || !rng.chance(cmp.Or(w.faults.Rollback, 0.03)) || slices.Contains(w.cfg.Off, faultRollback.String()) {
		return
	}
	n.restoreLater(rng)
}

// snapshotRecovery copies the disk of a node that was rolled back as soon as it has noticed that,
// so that the next rollback takes it into the middle of its recovery.
func (n *node) snapshotRecovery(rng stream, number uint64) {
	switch {
	case !n.w.chaos || n.disks != number || !n.lost || n.bad() || n.marked || n.armed > 0:
	case n.up != nil && n.up.manual != nil && n.up.manual.Core.Status(n.clock()).RolledBack:
		n.restoreLater(rng)
	default:
		n.w.after(50*msec, func() { n.snapshotRecovery(rng, number) })
	}
}

// restoreLater copies the node's disk, and restores the copy once the others can tell.
func (n *node) restoreLater(rng stream) {
	w := n.w
	old := disk{n.disk.Copy(rng.Uint64()), newStore(w, n.rng)}
	old.store.Mem = n.store.Copy()
	number, last := n.disks, n.up.log.LastIndex()
	var try func()
	try = func() {
		switch {
		case !w.chaos || n.disks != number || w.ruined != nil:
		case n.up != nil && w.mayLoseDisk(n) && n.remembered(last):
			if len(w.nodes) != 3 || rng.chance(0.3) {
				n.rollBack(old)
				return
			}
			n.worstCaseRollback(old, rng, number)
		default:
			w.after(20*msec, try)
		}
	}
	w.after(rng.between(500*msec, 4*sec), try)
}

// remembered reports whether all other nodes know that the node has acknowledged more than last. It
// also makes that knowledge durable, as it would be for anything that happened a minute ago.
func (n *node) remembered(last uint64) bool {
	others := slices.DeleteFunc(slices.Clone(n.w.nodes), func(o *node) bool { return o == n })
	for _, o := range others {
		if o.up == nil || o.up.manual == nil || o.up.failed != nil || o.up.installing() {
			return false
		}
		if o.up.manual.Core.Acked()[n.id] <= last && n.w.cfg.Mutation != ForgetAcks {
			return false
		}
	}
	for _, o := range others {
		if o.up.manual.Checkpoint(context.Background(), o.clock()) != nil {
			return false
		}
	}
	n.had = n.up.manual.Core.Status(n.clock()).Last
	return true
}

// worstCaseRollback makes a second node miss entries that this node and a third acknowledge. When
// the second node returns, this node is rolled back and the third is down.
func (n *node) worstCaseRollback(old disk, rng stream, number uint64) {
	w := n.w
	others := slices.DeleteFunc(slices.Clone(w.nodes), func(o *node) bool { return o == n })
	at := rng.IntN(2)
	late, third := others[at], others[1-at]
	late.crash()
	w.after(rng.between(200*msec, 600*msec), func() {
		if w.chaos && n.up != nil && n.up.manual != nil && n.disks == number && !late.bad() && late.whole() && !third.bad() && third.whole() &&
			w.ruined == nil && w.othersHaveData(n) {
			n.had = n.up.manual.Core.Status(n.clock()).Last
			n.rollBack(old)
			third.crash()
			w.after(rng.between(2*sec, 4*sec), third.start)
		}
		late.start()
	})
}

// rollBack installs an old disk.
func (n *node) rollBack(old disk) {
	w := n.w
	w.note("set back", n.id)
	w.stats.Faults[faultRollback]++
	n.crash()
	n.disk = old.files
	n.store = old.store
	n.disks++
	n.lost = true
	w.after(n.rng.between(10*msec, 300*msec), n.start)
	n.snapshotRecovery(w.stream("set back again", n.id, n.disks), n.disks)
}
