package sim

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
)

// With Faults.Memory, the volume acknowledges entries that are only in the page cache. While
// clients work, any number of processes may be killed, but only a minority loses power, so all
// guarantees hold. The run may end with a blackout of the majority. Acknowledged entries may then
// be lost, but the volume must come back by itself, with equal and intact replicas, and must record
// the loss.

// memoryChance is the fraction of seeds with Faults.Memory, among those that draw their own faults.
const memoryChance = 0.15

// drawMemory decides whether the run has Faults.Memory. Such a run has no other data loss.
func (w *World) drawMemory() {
	if w.cfg.Faults == nil && w.cfg.Mutation == NoMutation && w.ruinAfter == 0 && w.stream("memory").chance(memoryChance) {
		w.faults.Memory = true
	}
	if !w.faults.Memory {
		return
	}
	for _, k := range []faultKind{faultRot, faultReplace, faultObjectRot, faultMetaRot, faultSyncError, faultWriteError} {
		w.faults.Weights[k] = 0
	}
}

// minPackBytes returns gateway.Config.MinPackBytes. Most runs with a blackout overwrite blocks in
// place, which is what destroys old data if it gets ahead of the log.
func (w *World) minPackBytes() uint32 {
	if w.faults.Blackout && w.stream("packs").chance(0.7) {
		return gateway.DefaultMinPackBytes
	}
	return content.BlockBytes
}

// boot identifies the machine's current boot.
func (n *node) boot() string {
	if n.w.cfg.Mutation == ForgetPowerLoss {
		return "the same"
	}
	return strconv.Itoa(n.boots)
}

// suspect reports whether the node may have lost buffered entries, and has not caught up since.
func (n *node) suspect() bool {
	if l := n.up; l != nil && l.manual != nil {
		return l.manual.Core.Status(n.clock()).Recovering
	}
	meta, err := durable.MetaFile{FS: n.disk, Name: n.dir() + "/replica.json"}.Load()
	return err != nil || (meta != nil && ((meta.Buffering != "" && meta.Buffering != strconv.Itoa(n.boots)) || meta.Recover != 0))
}

// mayLosePower reports whether the node can lose power without a risk to acknowledged entries.
func (w *World) mayLosePower(n *node) bool {
	return !w.faults.Memory || !slices.ContainsFunc(w.all, func(o *node) bool { return o != n && !o.retired && o.suspect() })
}

// writeAhead returns the store as the volume uses it.
func (l *serverProcess) writeAhead() store.Store {
	st := l.n.store
	st.MayFlush = func() bool {
		written, synced := l.log.Backlog()
		return written == synced
	}
	l.ahead = store.NewWriteAhead(st, l.log)
	if l.w.cfg.Mutation == StoreAheadOfLog {
		return st
	}
	st.repairs = map[objectOffset]bool{}
	return repairNoter{l.ahead, st}
}

type objectOffset struct {
	id  uint64
	off int64
}

// repairNoter notes which writes are repairs, because they may reach the simStore only later.
type repairNoter struct {
	store.Store
	below *simStore
}

func (n repairNoter) WriteObject(id uint64, off int64, data []byte) error {
	if n.below.repairing {
		n.below.repairs[objectOffset{id, off}] = true
	}
	return n.Store.WriteObject(id, off, data)
}

// flush mirrors the replica's flush worker.
func (l *serverProcess) flush() {
	d := l.rng.between(40*usec, 90*msec) // slow, so that there is something to lose
	if l.w.faults.Blackout && !l.w.chaos {
		d = 90 * msec // and on all nodes at once
	}
	if l.n.slowDisk > 0 {
		d += l.rng.Int64N(l.n.slowDisk)
	}
	l.onDisk(d, func() {
		if l.failed != nil {
			return
		}
		err := l.manual.Flush()
		if err == nil {
			err = l.ahead.Drain()
		}
		if err != nil {
			l.fatal(err)
			return
		}
		l.w.stats.Flushes++
		l.turn((*core.Core).FlushDone)
	})
}

// lossEntry is replica.Config.LossEntry.
func (l *serverProcess) lossEntry() []byte {
	if l.w.cfg.Mutation == HideLoss {
		return nil
	}
	e := volume.Entry{Kind: volume.EntryLoss, Time: l.n.wall()}
	return e.Encode()
}

// mayHaveLost forgets the entries beyond the log of a new leader that has reported a possible loss.
func (l *serverProcess) mayHaveLost() {
	w, o, last := l.w, &l.w.oracle, l.log.LastIndex()
	if !w.dark {
		w.fail("node %d reports a loss, although only a minority lost power", l.n.id)
	}
	if o.acked > last {
		w.stats.Lost++
		o.acked = last
	}
	for index := last + 1; index <= o.highest; index++ {
		delete(o.truth, index)
		delete(o.records, index)
	}
}

// checkUndamaged checks that lost entries have left no trace in the objects, before the other
// replicas can repair any.
func (l *serverProcess) checkUndamaged() {
	damaged := 0
	for _, state := range census(l.ahead) {
		if state == blockDamaged {
			damaged++
		}
	}
	if damaged > 0 {
		l.w.fail("node %d has %d damaged blocks after a blackout", l.n.id, damaged)
	}
}

// blackout cuts the power of a majority while clients work, and checks what becomes of the volume.
func (w *World) blackout() {
	buffers := func() bool {
		return w.want == nil && !slices.ContainsFunc(w.dataNodes(), func(n *node) bool {
			if n.up == nil {
				return true
			}
			written, synced := n.up.log.Backlog()
			return written-synced < 64<<10
		})
	}
	w.chaos = false
	w.heal()
	w.runUntil(2*sec, buffers)
	w.note("blackout")
	w.dark = true
	w.working = false
	for _, c := range w.clients {
		c.sleep(int64(time.Hour)) // their models know of no loss
	}
	rng := w.stream("blackout")
	harsh := rng.chance(0.75) // otherwise some node usually keeps everything
	for _, i := range rng.Perm(len(w.nodes))[rng.IntN(4)/3*(len(w.nodes)-1)/2:] {
		n := w.nodes[i]
		n.disk.SetHarsh(harsh)
		if harsh && n.up != nil {
			n.up.failed = errors.New("power cut") // so that nothing more reaches the disk
		}
		n.crash()
		w.after(rng.between(10*msec, sec), n.start)
	}
	w.runFor(sec)
	if !w.runUntil(settleBound, w.converged) {
		w.fail("the replicas did not come together within %v of a blackout: %s", time.Duration(settleBound), w.describe())
		return
	}
	lead := w.leader()
	if w.stats.Lost > 0 && lead.volume.Losses() == 0 {
		w.fail("acknowledged entries were lost, and the volume continues as if they were not")
	}
	_, want, _ := lead.volume.Checksum(context.Background())
	for _, n := range w.dataNodes() {
		if _, sum, err := n.up.volume.Checksum(context.Background()); err != nil || sum != want {
			w.fail("replicas %d and %d differ after a blackout: %v", lead.n.id, n.id, err)
		}
		n.checkData()
	}
}

// memoryFaults returns a mix in which nodes lose power while others lag or are down.
func memoryFaults() *Faults {
	f := &Faults{Interval: 150 * time.Millisecond, RetainBytes: 16 << 10, AtLeader: 0.5, Memory: true}
	f.Weights[faultCrash], f.Weights[faultKill], f.Weights[faultCrashAll], f.Weights[faultHeal] = 4, 1, 1, 6
	f.Weights[faultIsolate], f.Weights[faultSlowDisk], f.Weights[faultTransfer] = 1, 1, 1
	return f
}

// worstCasePowerLoss lets only the leader and n get some entries. Then n loses power, and the
// leader is killed and stays down for longer. It reports whether the cluster is in a state for
// that.
func (f *fault) worstCasePowerLoss(n *node) bool {
	w, l := f.w, f.w.leader()
	if l == nil || l.n == n || n.witness() {
		return false
	}
	for _, o := range w.nodes {
		if o != n {
			w.net.sever(station(l.n.id), station(o.id))
		}
	}
	w.after(f.rng.between(5*msec, 30*msec), func() {
		if w.chaos && w.mayLosePower(n) {
			n.disk.SetHarsh(true)
			n.crash()
			n.disk.SetHarsh(false)
			l.n.stop()
			w.net.heal()
			w.after(f.rng.between(5*msec, 100*msec), n.start)
			w.after(f.rng.between(500*msec, sec), l.n.start)
		}
	})
	return true
}
