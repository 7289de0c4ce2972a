package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// metaManager guards the Meta. Only workers update it; the run loop may only read it.
type metaManager struct {
	writeMu wait.Mutex // held while the Meta is written; taken before mu
	store   durable.MetaStore

	mu      sync.Mutex // never held across I/O
	current durable.Meta
}

// update applies change to a copy of the Meta and saves it. Readers see the change only once it is
// durable.
func (k *metaManager) update(change func(m *durable.Meta)) error {
	k.writeMu.Lock()
	defer k.writeMu.Unlock()

	k.mu.Lock()
	next := k.current
	k.mu.Unlock()

	change(&next)
	if err := k.store.Save(&next); err != nil {
		return err
	}

	k.mu.Lock()
	k.current = next
	k.mu.Unlock()
	return nil
}

// recordDropped adds the terms of the entries up to upTo to Meta.Past, before the log drops those
// entries.
func (k *metaManager) recordDropped(log durable.LogReader, upTo uint64) error {
	k.mu.Lock()
	known := k.current.Past
	k.mu.Unlock()

	extended := known.With(log, upTo)
	if slices.Equal(extended, known) {
		return nil
	}
	return k.update(func(m *durable.Meta) { m.Past = extended })
}

// saveAcked persists the indexes that other members have acknowledged, if they have changed.
func (k *metaManager) saveAcked(acked map[uint64]uint64) error {
	k.mu.Lock()
	unchanged := maps.Equal(k.current.Acked, acked)
	k.mu.Unlock()
	if unchanged {
		return nil
	}
	return k.update(func(m *durable.Meta) { m.Acked = acked })
}

func (k *metaManager) confIndex() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.current.ConfIndex
}

// installing returns the snapshot whose installation was started and is not yet recorded as
// finished, or nil.
func (k *metaManager) installing() *durable.SnapshotMeta {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.current.Installing
}

// logSizes estimates how many bytes of log follow an index.
type logSizes struct {
	// bytesPerMark is the distance between marks in bytes; 0 means sizeMarkBytes. It is set once.
	bytesPerMark int64

	mu    sync.Mutex
	marks []sizeMark
	total int64
}

type sizeMark struct {
	index uint64
	total int64 // bytes up to index
}

// sizeMarkBytes is the maximum distance between marks. Logs with little retention use a smaller
// distance.
const sizeMarkBytes = 1 << 20

// start starts counting at the end of the log. Existing entries count as zero bytes, unless the log
// reports its segments.
func (s *logSizes) start(log durable.LogReader) {
	segments, ok := log.(interface{ SegmentEnds() []wal.SegmentEnd })
	if !ok {
		s.reset(log.LastIndex())
		return
	}

	// Counting starts before the first entry, and each segment adds a mark.
	s.reset(log.FirstIndex() - 1)

	// The last segment is left out, because the log does not report how full it is.
	ends := segments.SegmentEnds()
	if len(ends) > 0 {
		ends = ends[:len(ends)-1]
	}
	for _, end := range ends {
		s.total += end.Bytes
		s.marks = append(s.marks, sizeMark{index: end.Last, total: s.total})
	}
}

// reset drops all marks, and continues counting after the entry at index last.
func (s *logSizes) reset(last uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.marks = []sizeMark{{index: last, total: s.total}}
}

// add counts a write of the given size, after which the log ends at index last.
func (s *logSizes) add(last uint64, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.total += bytes

	// Marks beyond the end of the log belong to entries that the write has replaced.
	for len(s.marks) > 0 && s.marks[len(s.marks)-1].index > last {
		s.marks = s.marks[:len(s.marks)-1]
	}

	distance := cmp.Or(s.bytesPerMark, sizeMarkBytes)
	if n := len(s.marks); n == 0 || s.total-s.marks[n-1].total >= distance {
		s.marks = append(s.marks, sizeMark{index: last, total: s.total})
	}
}

// indexBeforeEnd returns the index that lies about the given number of bytes before the end of the
// log. It returns 0 if fewer bytes have been logged since counting started.
func (s *logSizes) indexBeforeEnd(bytes int64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The comparison never reports a match, so the search finds the first mark beyond the target.
	beyond, _ := slices.BinarySearchFunc(s.marks, s.total-bytes, func(m sizeMark, target int64) int {
		if m.total > target {
			return 1
		}
		return -1
	})

	if beyond == 0 {
		return 0
	}
	return s.marks[beyond-1].index
}

// forget drops the marks up to index. It keeps the newest of those, from which the bytes of the
// following entries are counted.
func (s *logSizes) forget(index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	newest := 0
	for newest+1 < len(s.marks) && s.marks[newest+1].index <= index {
		newest++
	}
	s.marks = slices.Clone(s.marks[newest:])
}

const (
	// burstEntryBytes is the size from which an entry counts toward a burst.
	burstEntryBytes = 32 << 10
	// minBurstBytes is the least that is worth an early checkpoint. Without it, a trickle of large
	// entries would cause a checkpoint for each of them.
	minBurstBytes = 8 << 20
)

// burst counts the bytes of large entries, so that a checkpoint can follow soon after a run of them
// ends. Until that checkpoint, a restart must replay these entries, and damage to one of them would
// force a rebuild of the replica.
type burst struct {
	totalBytes        atomic.Int64
	checkpointedBytes atomic.Int64  // totalBytes as of the last checkpoint
	began             chan struct{} // holds at most one token
}

// add counts the large ones among entries, and wakes the checkpoint worker once they amount to a
// burst.
func (b *burst) add(entries []raftpb.Entry) {
	var bytes int64
	for i := range entries {
		if n := len(entries[i].Data); n >= burstEntryBytes {
			bytes += int64(n)
		}
	}
	if bytes == 0 {
		return
	}

	b.totalBytes.Add(bytes)
	if b.pending() {
		wait.Notify(b.began)
	}
}

// pending reports whether enough was logged since the last checkpoint to count as a burst.
func (b *burst) pending() bool {
	return b.totalBytes.Load()-b.checkpointedBytes.Load() >= minBurstBytes
}

// checkpointWorker periodically checkpoints the state machine and drops the part of the log that is
// no longer needed. It also does so on request, and when a burst of large entries has ended.
func (r *Replica) checkpointWorker() {
	ticker := time.NewTicker(r.cfg.CheckpointInterval)
	defer ticker.Stop()

	// While a burst lasts, it is polled instead of waking this worker for each write.
	began := r.burst.began
	var poll <-chan time.Time
	var bytesAtLastPoll int64

	for {
		select {
		case <-r.ctx.Done():
			return
		case <-began:
			began = nil
			poll = time.After(r.cfg.BurstPause)
			bytesAtLastPoll = r.burst.totalBytes.Load()
			continue
		case <-poll:
			if total := r.burst.totalBytes.Load(); total != bytesAtLastPoll {
				poll = time.After(r.cfg.BurstPause)
				bytesAtLastPoll = total
				continue
			}

			// The burst has ended. Another checkpoint may have covered it already.
			began = r.burst.began
			poll = nil
			if !r.burst.pending() {
				continue
			}
		case <-r.checkpointNow:
		case <-ticker.C:
			if r.uncheckpointedBytes.Load() == 0 {
				continue
			}
		}

		if err := r.checkpoint(r.ctx, r.callAndWait); err != nil {
			closing := r.ctx.Err() != nil && errors.Is(err, context.Canceled)
			if closing {
				return
			}
			r.fail(fmt.Errorf("%w: checkpoint: %w", ErrNotDurable, err))
			return
		}
	}
}

// LimitLog sets a target for the log's disk usage. To meet it, the replica checkpoints earlier and
// retains less log for lagging members, which receive a snapshot instead. The log may exceed the
// limit temporarily.
func (r *Replica) LimitLog(bytes int64) { r.logLimit.Store(bytes) }

// RequestCheckpoint schedules a checkpoint so that log entries can be dropped.
func (r *Replica) RequestCheckpoint() { wait.Notify(r.checkpointNow) }

// TrimLog is like RequestCheckpoint, and also drops the entries that are kept only in case another
// member needs them after a failover. It is for a quiet group, whose members have them all.
func (r *Replica) TrimLog() {
	r.trimRequested.Store(true)
	r.RequestCheckpoint()
}

// The divisors for capToLogLimit.
const (
	halfOfLimit    = 2
	quarterOfLimit = 4
)

// capToLogLimit returns configured, capped at 1/part of the limit set by LimitLog.
func (r *Replica) capToLogLimit(configured, part int64) int64 {
	if limit := r.logLimit.Load(); limit > 0 {
		return min(configured, limit/part)
	}
	return configured
}

// catchUpFactor is how many times RetainMaxBytes a log without a limit keeps for members that are
// catching up.
const catchUpFactor = 16

// catchUpBytes returns how much log is kept for the receivers of snapshots and for lagging members
// that respond. If LimitLog has set a limit, that is two thirds of it, which leaves a third for the
// entries between two checkpoints.
func (r *Replica) catchUpBytes() int64 {
	if limit := r.logLimit.Load(); limit > 0 {
		return limit / 3 * 2
	}
	return catchUpFactor * r.cfg.RetainMaxBytes
}

// catchUpFloor returns the index back to which a checkpoint at index keeps the log for members that
// are catching up. One that needs more gets another snapshot, of what has changed since its last.
func (r *Replica) catchUpFloor(index, laggingFloor uint64) uint64 {
	byBytes := r.sizes.indexBeforeEnd(r.catchUpBytes())
	if r.cfg.CatchUpEntries == 0 || index <= r.cfg.CatchUpEntries {
		return byBytes
	}
	byEntries := min(index-r.cfg.CatchUpEntries, laggingFloor)
	return max(byBytes, byEntries)
}

// checkpoint checkpoints the state machine and drops the part of the log that is no longer needed.
// withCore runs a function with exclusive access to the Core.
func (r *Replica) checkpoint(ctx context.Context, withCore func(func(now int64)) error) error {
	// The counters are read first, so that entries logged meanwhile count toward the next
	// checkpoint. The count starts anew, or the first such entry would request that checkpoint.
	loggedBytes := r.uncheckpointedBytes.Swap(0)
	burstBytes := r.burst.totalBytes.Load()
	trim := r.trimRequested.Swap(false)
	index, err := r.checkpointState(ctx)
	if err != nil || index == 0 {
		r.uncheckpointedBytes.Add(loggedBytes)
		return err
	}
	r.burst.checkpointedBytes.Store(burstBytes)
	if index < r.cfg.StateMachine.Applied() {
		// The rest is due after the next interval, even if nothing more is logged.
		r.uncheckpointedBytes.Add(1)
	}

	// Entries are kept for lagging members back to the index laggingFloor, and for those that are
	// catching up back to catchUpFloor. keepForSelf is the first entry needed if none are kept for
	// others.
	laggingFloor := r.sizes.indexBeforeEnd(r.capToLogLimit(r.cfg.RetainMaxBytes, halfOfLimit))
	catchUpFloor := r.catchUpFloor(index, laggingFloor)
	var keepForAll, keepForSelf uint64
	var membership durable.Meta
	var acked map[uint64]uint64
	err = withCore(func(int64) {
		keepForAll = r.core.KeepFrom(index, laggingFloor, catchUpFloor)
		keepForSelf = r.core.KeepFrom(index, math.MaxUint64, math.MaxUint64)
		membership.Conf, membership.ConfIndex = r.core.Conf()
		acked = r.core.Acked()
	})
	if err != nil {
		return nil // The replica is closing.
	}

	if err := r.meta.saveAcked(acked); err != nil {
		return err
	}

	// upTo is the last entry to drop. Some more log is normally retained, because a member may need
	// it after a failover.
	upTo := min(index, keepForAll-1)
	if !trim {
		retained := r.capToLogLimit(r.cfg.RetainBytes, quarterOfLimit)
		upTo = min(upTo, r.sizes.indexBeforeEnd(retained))
	}

	// A member that needs a damaged entry gets a snapshot only once that entry is gone.
	damaged := min(r.damagedIndex.Load(), keepForSelf-1)
	upTo = max(upTo, damaged)
	if upTo < r.cfg.Log.FirstIndex() {
		return nil
	}

	if err := r.dropLog(upTo, &membership); err != nil {
		return err
	}
	r.cfg.Logger.Debug("checkpoint", "index", index, "log from", upTo+1)
	return nil
}

// dropLog drops the entries up to and including upTo, after saving in the Meta what must outlast
// them. Only Conf and ConfIndex of membership are used.
func (r *Replica) dropLog(upTo uint64, membership *durable.Meta) error {
	if membership.ConfIndex > r.meta.confIndex() {
		// The entries that changed the membership are about to be dropped from the log.
		err := r.meta.update(func(m *durable.Meta) {
			m.Conf = membership.Conf
			m.ConfIndex = membership.ConfIndex
		})
		if err != nil {
			return err
		}
	}

	if err := r.meta.recordDropped(r.cfg.Log, upTo); err != nil {
		return err
	}
	if err := r.cfg.Log.TruncatePrefix(upTo); err != nil {
		return fmt.Errorf("truncate the log at %d: %w", upTo, err)
	}
	r.sizes.forget(upTo)
	return nil
}

// checkpointState checkpoints the state machine. It returns 0 without a checkpoint if the state is
// empty or invalid.
func (r *Replica) checkpointState(ctx context.Context) (uint64, error) {
	r.checkpointInstallMu.Lock()
	defer r.checkpointInstallMu.Unlock()

	if r.cfg.StateMachine.Applied() == 0 {
		return 0, nil
	}
	return r.cfg.StateMachine.Checkpoint(ctx)
}
