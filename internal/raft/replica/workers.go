package replica

import (
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// appendWorker writes all queued work to the log in one write and one sync (group commit).
func (r *Replica) appendWorker() { r.appends.serve(r.ctx.Done(), r.doAppends) }

// doAppends performs work items and reports them to the Core as done. After an error, it fails the
// replica and returns false, which ends the worker.
func (r *Replica) doAppends(works []core.AppendWork) (ok bool) {
	began := r.cfg.Clock.MonotonicNS()
	if err := r.appendAll(works); err != nil {
		r.fail(fmt.Errorf("%w: log: %w", ErrNotDurable, err))
		return false
	}

	bytes := 0
	for i := range works {
		bytes += dataBytes(works[i].Entries)
	}
	for i := range works {
		works[i].WriteBytes = min(bytes, r.writeLimit.bytes())
	}
	r.writeLimit.record(bytes, time.Duration(r.cfg.Clock.MonotonicNS()-began))

	r.inbox.appendDone(works)
	r.tryIteration()
	return true
}

// One write holds what the disk can write in writeTime, within these bounds in bytes.
const (
	writeTime     = core.DefaultDiskTimeout * 2 / 5
	minWriteLimit = 8 << 20
	maxWriteLimit = 32 << 20
)

// writeLimit limits the size of one write, although the last work item in it may exceed the limit.
// Bounded writes let a slow disk show progress, so that it is not mistaken for a hung disk. But
// each costs up to three flushes: one for the frame, and two for a pack that has grown.
type writeLimit struct {
	affordableBytes int
}

func (l *writeLimit) bytes() int { return max(l.affordableBytes, minWriteLimit) }

// record adapts the limit to the time that the disk took for the given number of bytes.
func (l *writeLimit) record(bytes int, took time.Duration) {
	if bytes < minWriteLimit && took < writeTime {
		return // this says little about a large write
	}
	affordable := int64(bytes) * int64(writeTime) / int64(max(took, 1))
	l.affordableBytes = int(min(affordable, maxWriteLimit))
}

// pendingWrite collects the work items that go to the log in one write.
type pendingWrite struct {
	entries       []raftpb.Entry
	sums          wal.Sums
	bytes         int  // total size of the entries' data
	mustWrite     bool // an item has Sync set; without one, nothing is written
	mustBeDurable bool // an item must be durable before it is acknowledged
	cached        bool // see wal.Batch.Cached
}

// add adds a work item. buffered says whether it may be acknowledged before it is durable.
func (p *pendingWrite) add(work *core.AppendWork, buffered bool) {
	if p.entries == nil {
		// The slice is shared with Raft, so a later append must not use its spare capacity.
		p.entries = slices.Clip(work.Entries)
	} else {
		p.entries = append(p.entries, work.Entries...)
	}
	p.sums = append(p.sums, work.Sums...)
	p.bytes += dataBytes(work.Entries)

	if work.Sync {
		p.mustWrite = true
	}
	if work.Sync && !buffered {
		p.mustBeDurable = true
	}
	if work.Cached {
		p.cached = true
	}
}

// write appends the pending entries and the unwritten hard state to the log, and empties pending.
// It does nothing unless an item needs the write.
func (r *Replica) write(pending *pendingWrite) error {
	if !pending.mustWrite {
		return nil
	}

	batch := wal.Batch{
		Entries:   pending.entries,
		Sums:      pending.sums,
		HardState: r.unwrittenState,
		Cached:    pending.cached,
		Buffered:  !pending.mustBeDurable,
	}
	if err := r.cfg.Log.Append(batch); err != nil {
		return r.logFailed(fmt.Errorf("append: %w", err))
	}

	r.recordAppended(pending.entries)
	r.finishedWrites.Add(1)
	r.unwrittenState = raftpb.HardState{}

	// Once an item has asked for the page cache, that holds for the remaining writes too.
	*pending = pendingWrite{cached: pending.cached}
	return nil
}

// appendAll performs work items in order. An item that changes only the commit index causes no
// write. The new commit index is saved with the next write, and a replica that restarts before then
// learns it from the leader.
func (r *Replica) appendAll(works []core.AppendWork) error {
	var pending pendingWrite
	var newMeta *durable.Meta
	for i := range works {
		work := &works[i]

		// Earlier items must reach the log before this one changes the Meta or resets the log.
		resetsLog := work.Snapshot != nil
		if work.ChangesMeta() || resetsLog {
			if err := r.write(&pending); err != nil {
				return err
			}
			if err := r.prepareAppend(work); err != nil {
				return err
			}
		}
		if work.Meta != nil {
			newMeta = work.Meta
		}

		// The boot is recorded first, so that the next start can tell whether buffered entries may
		// be lost.
		buffered := work.Buffered && r.cfg.Boot != ""
		if buffered {
			if err := r.meta.setBuffering(r.cfg.Boot); err != nil {
				return err
			}
		}

		if !raft.IsEmptyHardState(work.HardState) {
			r.unwrittenState = work.HardState
		}
		pending.add(work, buffered)

		if pending.bytes >= r.writeLimit.bytes() || work.Settle {
			if err := r.write(&pending); err != nil {
				return err
			}
		}
		if work.Settle {
			if err := r.settle(); err != nil {
				return err
			}
		}
	}

	if err := r.write(&pending); err != nil {
		return err
	}
	if newMeta == nil {
		return nil
	}

	// The incarnation must be recorded before the replica participates.
	return durable.RecordIncarnation(r.cfg.Incarnations, newMeta)
}

// prepareAppend performs the steps of a work item that precede the append.
func (r *Replica) prepareAppend(work *core.AppendWork) error {
	if work.Meta != nil {
		if err := r.meta.update(func(m *durable.Meta) { *m = *work.Meta }); err != nil {
			return err
		}
	}

	if work.PromiseBound != 0 {
		if err := r.meta.update(func(m *durable.Meta) { m.PromiseBound = work.PromiseBound }); err != nil {
			return err
		}
	}

	// This replica was rolled back, and must remember that across restarts until it has caught up.
	if work.Recover != 0 {
		err := r.meta.update(func(m *durable.Meta) {
			m.Recover = work.Recover
			m.RolledBack = work.RolledBack
			m.PowerLost = false
		})
		if err != nil {
			return err
		}
	}

	snapshot := work.Snapshot
	if snapshot == nil {
		return nil
	}
	if err := r.cfg.Log.Reset(snapshot.Index, snapshot.Term); err != nil {
		return fmt.Errorf("reset to full copy %d: %w", snapshot.Index, err)
	}
	r.sizes.reset(snapshot.Index)

	return r.meta.update(func(m *durable.Meta) {
		// The entries before the snapshot are now the sender's, and so is the history of their
		// terms.
		m.Past = nil
		if m.Installing != nil && m.Installing.Index == snapshot.Index {
			m.Past = m.Installing.Past
		}
		m.Conf = snapshot.Conf
		m.ConfIndex = snapshot.ConfIndex
		m.Installing = nil
	})
}

// recordAppended counts the logged bytes, for checkpoint scheduling and log retention.
func (r *Replica) recordAppended(entries []raftpb.Entry) {
	if len(entries) == 0 {
		return
	}

	bytes := int64(dataBytes(entries) + len(entries)*entryOverhead)
	r.burst.add(entries)
	r.sizes.add(entries[len(entries)-1].Index, bytes)

	uncheckpointed := r.uncheckpointedBytes.Add(bytes)
	if uncheckpointed >= r.capToLogLimit(r.cfg.CheckpointBytes, quarterOfLimit) {
		r.RequestCheckpoint()
	}
}

// dataBytes returns the total size of the entries' payloads.
func dataBytes(entries []raftpb.Entry) (n int) {
	for i := range entries {
		n += len(entries[i].Data)
	}
	return n
}

// progress holds the workers' counters as last reported to the Core.
type progress struct {
	finishedWrites, appliedEntries, installedFrames uint64
}

// reportProgress reports the workers' partial progress on unfinished work to the Core. The Core
// would otherwise mistake a long piece of work for a hung disk or a stalled snapshot.
func (r *Replica) reportProgress(now int64) {
	current := progress{
		finishedWrites:  r.finishedWrites.Load(),
		appliedEntries:  r.applier.finishedEntries.Load(),
		installedFrames: r.installedFrames.Load(),
	}

	if current.finishedWrites != r.lastProgress.finishedWrites {
		r.core.AppendProgressed(now)
	}
	if current.appliedEntries != r.lastProgress.appliedEntries {
		r.core.ApplyProgressed(now)
	}
	if current.installedFrames != r.lastProgress.installedFrames {
		r.core.InstallProgressed(now)
	}

	r.lastProgress = current
}

// entryOverhead is the number of bytes added to each entry's payload when estimating the size of
// the log.
const entryOverhead = 32
