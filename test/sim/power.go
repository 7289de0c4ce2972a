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
	if w.drawsFaults() && w.ruinAfter == 0 && w.stream("memory").chance(memoryChance) {
		w.faults.Memory = true
	}
	if !w.faults.Memory {
		return
	}

	for _, k := range []faultKind{
		faultRot, faultReplace, faultObjectRot, faultMetaRot, faultSyncError, faultWriteError,
	} {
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
func (n *simNode) boot() string {
	if n.world.cfg.Mutation == ForgetPowerLoss {
		return "the same"
	}
	return strconv.Itoa(n.boots)
}

// suspect reports whether the node may have lost buffered entries, and has not caught up since.
func (n *simNode) suspect() bool {
	if server := n.up; server != nil && server.manual != nil {
		return server.raftStatus().Recovering
	}

	// The node is down, so its stored state must tell. Buffering names the boot in which it
	// buffered entries.
	meta, err := durable.MetaFile{FS: n.disk, Name: n.dir() + "/replica.json"}.Load()
	if err != nil {
		return true
	}
	if meta == nil {
		return false
	}

	lostBuffers := meta.Buffering != "" && meta.Buffering != strconv.Itoa(n.boots)
	return lostBuffers || meta.Recover != 0
}

// mayLosePower reports whether the node can lose power without a risk to acknowledged entries.
func (w *World) mayLosePower(node *simNode) bool {
	otherSuspect := func(other *simNode) bool { return other != node && !other.retired && other.suspect() }
	return !w.faults.Memory || !slices.ContainsFunc(w.all, otherSuspect)
}

// writeAhead returns the store as the volume uses it, wrapped so that no change reaches the disk
// before its entry does.
func (sp *serverProcess) writeAhead() store.Store {
	storage := sp.node.store
	storage.MayFlush = func() bool {
		written, synced := sp.log.Backlog()
		return written == synced
	}

	sp.ahead = store.NewWriteAhead(storage, sp.log)
	if sp.world.cfg.Mutation == StoreAheadOfLog {
		return storage
	}

	storage.repairs = map[objectOffset]bool{}
	return repairNoter{Store: sp.ahead, below: storage}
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
		n.below.repairs[objectOffset{id: id, off: off}] = true
	}
	return n.Store.WriteObject(id, off, data)
}

// flush mirrors the replica's flush worker.
func (sp *serverProcess) flush() {
	delay := sp.rng.between(40*usec, 90*msec) // slow, so that there is something to lose
	if sp.world.faults.Blackout && !sp.world.chaos {
		delay = 90 * msec // and on all nodes at once
	}
	if sp.node.slowDisk > 0 {
		delay += sp.rng.Int64N(sp.node.slowDisk)
	}

	sp.onDisk(delay, func() {
		if sp.failed != nil {
			return
		}

		if err := sp.manual.Flush(); err != nil {
			sp.fatal(err)
			return
		}
		if err := sp.ahead.Drain(); err != nil {
			sp.fatal(err)
			return
		}

		sp.world.stats.Flushes++
		sp.turn((*core.Core).FlushDone)
	})
}

// lossEntry is replica.Config.LossEntry.
func (sp *serverProcess) lossEntry() []byte {
	if sp.world.cfg.Mutation == HideLoss {
		return nil
	}
	e := volume.Entry{Kind: volume.EntryLoss, Time: sp.node.wall()}
	return e.Encode()
}

// mayHaveLost forgets the entries beyond the log of a new leader that has reported a possible loss.
func (sp *serverProcess) mayHaveLost() {
	world := sp.world
	oracle := &sp.world.oracle
	last := sp.log.LastIndex()
	if !world.blackedOut {
		world.fail("node %d reports a loss, although only a minority lost power", sp.node.id)
	}

	if oracle.acked > last {
		world.stats.Lost++
		oracle.acked = last
	}

	for index := last + 1; index <= oracle.highest; index++ {
		delete(oracle.truth, index)
		delete(oracle.records, index)
	}
}

// checkUndamaged checks that lost entries have left no trace in the objects, before the other
// replicas can repair any.
func (sp *serverProcess) checkUndamaged() {
	if err := sp.writeBacklog(); err != nil {
		return // the writer meets the same error, and stops the process
	}

	damaged := 0
	for _, state := range census(sp.ahead) {
		if state == blockDamaged {
			damaged++
		}
	}

	if damaged > 0 {
		sp.world.fail("node %d has %d damaged blocks after a blackout", sp.node.id, damaged)
	}
}

// blackout cuts the power of a majority while clients work, and checks what becomes of the volume.
func (w *World) blackout() {
	allHaveBacklog := func() bool {
		return w.wantedMembers == nil && !slices.ContainsFunc(w.dataNodes(), func(node *simNode) bool {
			if node.up == nil {
				return true
			}
			written, synced := node.up.log.Backlog()
			return written-synced < 64<<10
		})
	}

	// The blackout waits a while for all nodes to have unsynced entries, so that there is something
	// to lose. It goes ahead even if they do not.
	w.chaos = false
	w.heal()
	w.runUntil(2*sec, allHaveBacklog)

	w.note("blackout")
	w.blackedOut = true
	w.working = false
	for _, client := range w.clients {
		client.sleep(int64(time.Hour)) // their models know of no loss
	}

	rng := w.stream("blackout")
	harsh := rng.chance(0.75) // otherwise some node usually keeps everything
	order := rng.Perm(len(w.nodes))
	spared := 0
	if rng.IntN(4) == 3 {
		spared = (len(w.nodes) - 1) / 2 // the largest minority
	}

	for _, i := range order[spared:] {
		node := w.nodes[i]
		node.disk.SetHarsh(harsh)
		if harsh && node.up != nil {
			node.up.failed = errors.New("power cut") // so that nothing more reaches the disk
		}
		node.crash()
		w.after(rng.between(10*msec, sec), node.start)
	}

	w.runFor(sec)
	w.checkAfterBlackout()
}

// checkAfterBlackout checks that the replicas become equal and intact, and have recorded any loss.
func (w *World) checkAfterBlackout() {
	if !w.runUntil(settleBound, w.converged) {
		w.fail("the replicas did not come together within %v of a blackout: %s",
			time.Duration(settleBound), w.describe())
		return
	}

	lead := w.leader()
	if w.stats.Lost > 0 && lead.volume.Completeness().Losses == 0 {
		w.fail("acknowledged entries were lost, and the volume continues as if they were not")
	}

	_, want, _ := lead.volume.Checksum(context.Background())
	for _, node := range w.dataNodes() {
		if _, sum, err := node.up.volume.Checksum(context.Background()); err != nil || sum != want {
			w.fail("replicas %d and %d differ after a blackout: %v", lead.node.id, node.id, err)
		}
		node.checkData()
	}
}

// memoryFaults returns a mix in which nodes lose power while others lag or are down.
func memoryFaults() *Faults {
	mix := &Faults{Interval: 150 * time.Millisecond, RetainBytes: 16 << 10, AtLeader: 0.5, Memory: true}
	mix.Weights[faultCrash] = 4
	mix.Weights[faultKill] = 1
	mix.Weights[faultCrashAll] = 1
	mix.Weights[faultHeal] = 6
	mix.Weights[faultIsolate] = 1
	mix.Weights[faultSlowDisk] = 1
	mix.Weights[faultTransfer] = 1
	return mix
}

// worstCasePowerLoss lets only the leader and the node get some entries. Then the node loses power,
// and the leader is killed and stays down for longer. It reports whether the cluster is in a state
// for that.
func (f *fault) worstCasePowerLoss(node *simNode) bool {
	world := f.world
	server := f.world.leader()
	if server == nil || server.node == node || node.witness() {
		return false
	}

	for _, other := range world.nodes {
		if other != node {
			world.net.sever(station(server.node.id), station(other.id))
		}
	}

	world.after(f.rng.between(5*msec, 30*msec), func() {
		if world.chaos && world.mayLosePower(node) {
			node.disk.SetHarsh(true)
			node.crash()
			node.disk.SetHarsh(false)
			server.node.stop()
			world.net.heal()
			world.after(f.rng.between(5*msec, 100*msec), node.start)
			world.after(f.rng.between(500*msec, sec), server.node.start)
		}
	})
	return true
}
