package sim

import (
	"cmp"
	"path"
	"slices"
	"strings"
	"syscall"

	"holdfast/internal/storage/vfs/simdisk"
)

// injectStorageFault injects a fault into a node's storage.
func (f *fault) injectStorageFault(node *simNode) {
	world := f.world
	failOnce := func(op simdisk.Op, err error) {
		remove := node.disk.AddFault(simdisk.Fault{Ops: op, Nth: 1 + f.rng.IntN(4), Times: 1, Err: err})
		node.arm(f.rng.between(msec, 300*msec), remove)
	}

	switch f.kind {
	case faultSlowDisk:
		node.slowDisk = pick(f.rng, 0, 5*msec, 50*msec, 400*msec)
		world.after(f.rng.between(10*msec, sec), func() { node.slowDisk = 0 })
	case faultSyncError:
		failOnce(simdisk.OpSync|simdisk.OpSyncDir, syscall.EIO)
	case faultWriteError:
		failOnce(simdisk.OpWrite, syscall.EIO)
	case faultFull:
		node.disk.SetFree(f.rng.Int64N(64 << 10))
		disk := node.disk // the node may have another when the fault ends
		node.arm(f.rng.between(100*msec, sec), func() { disk.SetFree(-1 /* no limit */) })
	case faultInodes:
		disk := node.disk
		store := node.store
		disk.SetNoFiles(true)
		store.noFiles++
		node.arm(f.rng.between(100*msec, sec), func() {
			store.noFiles--
			if store.noFiles == 0 {
				disk.SetNoFiles(false)
			}
		})
	case faultStoreError:
		node.faulty = true
		node.store.stopAfter(1 + f.rng.IntN(20))
	case faultRot:
		if world.mayLoseDisk(node) {
			f.rot(node)
		}
	case faultObjectRot:
		f.damageData(node)
	case faultMetaRot:
		if len(world.nodes) >= 3 && world.mayLoseDisk(node) {
			f.rotMeta(node)
		}
	case faultReplace:
		if world.mayLoseDisk(node) && world.cfg.Kind != Fixed {
			f.emptyDisk(node)
		} else if world.mayLoseDisk(node) {
			node.replaceDisk()
			world.after(f.rng.between(10*msec, 500*msec), node.start)
		}
	}
}

// emptyDisk removes a member's disk. Usually a new node replaces the member immediately. Otherwise
// the loss goes unnoticed, and the old node first returns without its files.
func (f *fault) emptyDisk(node *simNode) {
	world := f.world
	if f.rng.chance(cmp.Or(world.faults.Noticed, 0.6)) {
		world.replace(node)
		return
	}

	world.note("files gone", node.id)
	node.stop()
	node.keepOld()
	node.newDisk()
	node.empty = true
	node.faulty = true

	world.after(f.rng.between(10*msec, 200*msec), node.start)
	world.after(f.rng.between(300*msec, 3*sec), func() { world.replaceEmpty(node) })
}

// replaceEmpty replaces a node that has lost its files, as soon as there is a leader that can admit
// the new node.
func (w *World) replaceEmpty(node *simNode) {
	if node.retired || !node.empty {
		return // it is gone, or has its old files again
	}

	switch {
	case node.running() && node.hasAll():
		node.empty = false // the loss went unnoticed, and the node has caught up
		w.stats.Faults[faultReplace]++
	case w.wantedMembers == nil && w.leader() != nil:
		w.replace(node)
	default:
		w.after(200*msec, func() { w.replaceEmpty(node) })
	}
}

// arm records that storage may fail for d, after which disarm is called.
func (n *simNode) arm(d int64, disarm func()) {
	n.faulty = true
	n.armed++
	n.world.after(d, func() {
		n.armed--
		disarm()
	})
}

// mayLoseDisk reports whether the cluster can tolerate the loss of this disk, because a majority of
// the other nodes is intact.
func (w *World) mayLoseDisk(node *simNode) bool {
	// A good disk may have the last intact copy of a block.
	if !node.bad() && !w.othersHaveData(node) {
		return false
	}
	if w.cfg.Kind != Fixed {
		return w.now >= 2*sec && w.mayGo(node)
	}

	if w.now < 2*sec || (node.lost && !node.whole()) {
		return false
	}
	return w.minority(node, func(other *simNode) bool { return !other.whole() || other.bad() })
}

// rot flips a bit in an older part of the log. Corruption in data from the last sync, combined with
// a crash, would be indistinguishable from a torn write.
func (f *fault) rot(node *simNode) {
	world := f.world
	sealed := node.sealed()
	if f.rng.chance(0.3) && world.cfg.Mutation != IgnoreDamage {
		sealed = node.provenPacks()
	}
	if len(sealed) == 0 {
		return
	}

	name := pick(f.rng, sealed...)
	info, err := node.disk.Stat(name)
	if err != nil || info.Size == 0 {
		return
	}

	off := f.rng.Int64N(info.Size)
	bit := uint(f.rng.IntN(8))
	if err := node.disk.FlipBit(name, off, bit); err != nil {
		return
	}

	world.stats.Faults[faultRot]++
	world.logf("bit rot in %s at %d", name, off)
	node.damaged = true
	node.faulty = true
}

// sealed returns all log segments except the active segment.
func (n *simNode) sealed() []string {
	names := n.logFiles(".seg")
	return names[:max(len(names)-1, 0)]
}

// logFiles returns the paths of the log's files that have a suffix.
func (n *simNode) logFiles(suffix string) []string {
	dir := n.dir() + "/log"
	names, err := n.disk.List(dir)
	if err != nil {
		return nil
	}

	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, suffix) })
	for i := range names {
		names[i] = path.Join(dir, names[i])
	}
	return names
}

// provenPacks returns the packs that hold nothing of the log's latest write, so that damage in them
// cannot pass for a torn write.
func (n *simNode) provenPacks() []string {
	server := n.up
	if server == nil || server.log == nil {
		return nil
	}

	names := n.logFiles(".pack")
	for index := max(server.proven+1, server.log.FirstIndex()); index <= server.log.LastIndex(); index++ {
		if pack, _, ok := server.log.Locate(index); ok {
			names = slices.DeleteFunc(names, func(name string) bool { return name == server.log.PackPath(pack) })
		}
	}
	return names
}
