package sim

import (
	"path"
	"slices"
	"strings"
	"syscall"

	"holdfast/internal/storage/vfs/simdisk"
)

// injectStorageFault injects a fault into a node's storage.
func (f *fault) injectStorageFault(n *node) {
	w := f.w
	once := func(op simdisk.Op, err error) {
		remove := n.disk.AddFault(simdisk.Fault{Ops: op, Nth: 1 + f.rng.IntN(4), Times: 1, Err: err})
		n.arm(f.rng.between(msec, 300*msec), remove)
	}
	switch f.kind {
	case faultSlowDisk:
		n.slowDisk = []int64{0, 5 * msec, 50 * msec, 400 * msec}[f.rng.IntN(4)]
		w.after(f.rng.between(10*msec, sec), func() { n.slowDisk = 0 })
	case faultSyncError:
		once(simdisk.OpSync|simdisk.OpSyncDir, syscall.EIO)
	case faultWriteError:
		once(simdisk.OpWrite, syscall.EIO)
	case faultFull:
		n.disk.SetFree(f.rng.Int64N(64 << 10))
		disk := n.disk
		n.arm(f.rng.between(100*msec, sec), func() { disk.SetFree(-1) })
	case faultInodes:
		disk, store := n.disk, n.store
		disk.SetNoFiles(true)
		store.noFiles++
		n.arm(f.rng.between(100*msec, sec), func() {
			store.noFiles--
			if store.noFiles == 0 {
				disk.SetNoFiles(false)
			}
		})
	case faultStoreError:
		n.faulty = true
		n.store.stopAfter(1 + f.rng.IntN(20))
	case faultRot:
		if w.mayLoseDisk(n) {
			f.rot(n)
		}
	case faultObjectRot:
		f.damageData(n)
	case faultMetaRot:
		if len(w.nodes) >= 3 && w.mayLoseDisk(n) {
			f.rotMeta(n)
		}
	case faultReplace:
		if w.mayLoseDisk(n) && w.cfg.Kind != Fixed {
			f.emptyDisk(n)
		} else if w.mayLoseDisk(n) {
			n.replaceDisk()
			w.after(f.rng.between(10*msec, 500*msec), n.start)
		}
	}
}

// emptyDisk removes a member's disk. Usually a new node replaces the member immediately. Otherwise
// the loss goes unnoticed, and the old node first returns without its files.
func (f *fault) emptyDisk(n *node) {
	w := f.w
	if f.rng.chance(or(w.faults.Noticed, 0.6)) {
		w.replace(n)
		return
	}
	w.note("files gone", n.id)
	n.stop()
	n.keepOld()
	n.newDisk()
	n.empty = true
	n.faulty = true
	w.after(f.rng.between(10*msec, 200*msec), n.start)
	w.after(f.rng.between(300*msec, 3*sec), func() { w.replaceEmpty(n) })
}

// replaceEmpty replaces a node that has lost its files, as soon as there is a leader that can admit
// the new node.
func (w *World) replaceEmpty(n *node) {
	switch {
	case n.retired || !n.empty: // it has its old files again
	case n.up != nil && n.up.failed == nil && n.hasAll():
		n.empty = false // the loss went unnoticed, and the node has caught up
		w.stats.Faults[faultReplace]++
	case w.want == nil && w.leader() != nil:
		w.replace(n)
	default:
		w.after(200*msec, func() { w.replaceEmpty(n) })
	}
}

// arm records that storage may fail for d, after which disarm is called.
func (n *node) arm(d int64, disarm func()) {
	n.faulty = true
	n.armed++
	n.w.after(d, func() { n.armed--; disarm() })
}

// mayLoseDisk reports whether the cluster can tolerate the loss of this disk, because a majority of
// the other nodes is intact.
func (w *World) mayLoseDisk(n *node) bool {
	if !n.bad() && !w.othersHaveData(n) {
		return false
	}
	if w.cfg.Kind != Fixed {
		return w.now >= 2*sec && w.mayGo(n)
	}
	if w.now < 2*sec || (n.lost && !n.whole()) {
		return false
	}
	return w.minority(n, func(o *node) bool { return !o.whole() || o.bad() })
}

// rot flips a bit in an older part of the log. Corruption in data from the last sync, combined with
// a crash, would be indistinguishable from a torn write.
func (f *fault) rot(n *node) {
	w := f.w
	sealed := n.sealed()
	if f.rng.chance(0.3) && w.cfg.Mutation != IgnoreDamage {
		sealed = n.provenPacks()
	}
	if len(sealed) == 0 {
		return
	}
	name := sealed[f.rng.IntN(len(sealed))]
	info, err := n.disk.Stat(name)
	if err != nil || info.Size == 0 {
		return
	}
	off := f.rng.Int64N(info.Size)
	if n.disk.FlipBit(name, off, uint(f.rng.IntN(8))) != nil {
		return
	}
	w.stats.Faults[faultRot]++
	w.logf("bit rot in %s at %d", name, off)
	n.damaged = true
	n.faulty = true
}

// sealed returns all log segments except the active segment.
func (n *node) sealed() []string {
	names := n.logFiles(".seg")
	return names[:max(len(names)-1, 0)]
}

// logFiles returns the paths of the log's files that have a suffix.
func (n *node) logFiles(suffix string) []string {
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

// provenPacks returns the packs that hold nothing of the log's latest write.
func (n *node) provenPacks() []string {
	l := n.up
	if l == nil || l.log == nil {
		return nil
	}
	names := n.logFiles(".pack")
	for index := max(l.proven+1, l.log.FirstIndex()); index <= l.log.LastIndex(); index++ {
		if pack, _, ok := l.log.Locate(index); ok {
			names = slices.DeleteFunc(names, func(name string) bool { return name == l.log.PackPath(pack) })
		}
	}
	return names
}
