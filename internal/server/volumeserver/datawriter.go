package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
)

const (
	// maxEntryDelay is how long an entry waits for a backlog that is half full. The other half thus
	// bridges the pauses of a busy disk, which Raft would take for a hang after half a second.
	maxEntryDelay = 200 * time.Millisecond
	// A disk that completes nothing for pausedDisk is no longer bridged, so its leader gives way.
	// After hungDisk it is reported even if no client waits. Linux gives a command that long too.
	pausedDisk = 5 * time.Second
	hungDisk   = 30 * time.Second
	// delayMemory is how long a replica counts as limited by its disk after it has delayed an
	// entry.
	delayMemory = 2 * time.Second
	// fullStartBytes is the most file data that a copy keeps in memory to start on a full disk. It
	// is for new entries. Those that were already in the log leave their data there.
	fullStartBytes = 192 << 20
)

// backlogBytes returns the memory for the unwritten file data of each copy with a fast part.
func backlogBytes(plan *memory.Plan, volumes int) int64 {
	const minBytes, maxBytes, totalBytes = 8 << 20, 32 << 20, 128 << 20
	share := min(max(totalBytes/max(volumes, 1), minBytes), maxBytes)
	return int64(plan.PerVolume(share, volumes))
}

// dataDisk is the part of diskstore.Disk that a dataWriter uses.
type dataDisk interface {
	WritebackIsBehind() bool
	AwaitWriteback(ctx context.Context)
	Writing() bool
	WriteProgress() uint64
}

// dataBacklog is the part of txn.Backlog that a dataWriter uses.
type dataBacklog interface {
	Lags() bool
	Bytes() int64
	MemoryBytes() int64
	WriteNext() error
}

// dataWriter keeps entries at the pace of the disk that holds the file data, so that a checkpoint
// never has more to write than that disk manages in a minute or so.
//
// With a fast part, it also writes the volume's backlog, and entries are answered without waiting
// for that. The disk then sets the pace of the backlog, and entries wait only for room in it.
//
// A copy that starts on a full disk does the same until it has caught up, and with a larger
// backlog. It cannot even serve reads before it has applied the entries that were waiting for
// space.
type dataWriter struct {
	disk     dataDisk
	backlog  dataBacklog
	maxBytes int64 // of the backlog
	// isUrgent reports whether the volume may be unavailable until the log has been applied.
	isUrgent func() bool
	// drain makes the changes that have waited for a sync of the log; see store.WriteAhead.
	drain func() error

	// endFullStart is nil unless the copy has started on a full disk, and has yet to catch up.
	endFullStart   atomic.Pointer[func()]
	fullStartBytes int64       // takes the place of maxBytes meanwhile, if lacksSpace
	lacksSpace     func() bool // reports whether writes are waiting for space

	wake      chan struct{} // wakes run; holds at most one token
	written   wait.Changes  // signaled after each change
	changes   atomic.Uint64 // counts them
	delayedAt atomic.Pointer[time.Time]

	mu         sync.Mutex
	position   uint64 // the disk's progress at progressAt
	progressAt time.Time
	stalled    time.Duration // as of the last sample
}

// newDataWriter returns the dataWriter for a server's open files.
func (s *Server) newDataWriter(cfg *Config) *dataWriter {
	lastIndexAtOpen := s.wal.LastIndex()
	isUrgent := func() bool {
		replays := !s.replica.Serving() && s.volume.Applied() < lastIndexAtOpen
		return replays || changesLeader(new(s.replica.Status()))
	}

	return &dataWriter{
		disk:     s.files.disk,
		backlog:  s.volume.Backlog,
		maxBytes: backlogBytes(memory.From(s.ctx), cfg.Volumes),
		isUrgent: isUrgent,
		drain:    s.files.ahead.Drain,
		wake:     make(chan struct{}, 1),

		fullStartBytes: int64(memory.From(s.ctx).PerVolume(fullStartBytes, cfg.Volumes)),
		lacksSpace:     s.disk.RecentlyRefusedWrite,
	}
}

// changesLeader reports whether a change of leader may be waiting for this replica's entries. A
// leader must apply all of them to begin serving, and within seconds to hand over. A follower
// cannot even campaign until it has reached the last change of membership.
func changesLeader(raft *core.Status) bool {
	if raft.Role == core.RoleLeader {
		return !raft.Serving || raft.Transferring
	}

	isSilentLeader := func(peer core.PeerStatus) bool { return peer.ID == raft.Leader && !peer.Active }
	return raft.Leader == 0 || slices.ContainsFunc(raft.Peers, isSilentLeader)
}

// run writes the backlog until ctx ends or the disk fails.
func (w *dataWriter) run(ctx context.Context) error {
	for wait.For(ctx, w.wake) == nil {
		for w.backlog.Bytes() > 0 && ctx.Err() == nil {
			w.awaitDisk(ctx)
			if err := w.backlog.WriteNext(); err != nil {
				return fmt.Errorf("write file data: %w", err)
			}
			w.changes.Add(1)
			w.written.Signal()
		}

		if err := w.drain(); err != nil {
			return fmt.Errorf("write file data: %w", err)
		}

		if end := w.endFullStart.Load(); end != nil && w.backlog.Bytes() == 0 && !w.isUrgent() {
			w.endFullStart.Store(nil)
			(*end)()
		}
	}
	return nil
}

// executed is called after entries were executed.
func (w *dataWriter) executed() {
	if w.backlog.Lags() && w.backlog.Bytes() > 0 {
		wait.Notify(w.wake)
	}
}

// logSynced sees to it that drain is called. The log must not wait for another disk than its own.
func (w *dataWriter) logSynced() error {
	if !w.backlog.Lags() {
		return w.drain()
	}
	wait.Notify(w.wake)
	return nil
}

// admit waits until some of the given number of entries may be executed, and returns how many.
// While the disk sets the pace, they go one at a time, which keeps each wait short.
func (w *dataWriter) admit(ctx context.Context, entries int) (int, error) {
	var delayed bool
	if w.backlog.Lags() {
		delayed = w.awaitRoom(ctx)
	} else {
		delayed = w.awaitDisk(ctx)
	}
	if delayed {
		w.delayedAt.Store(new(time.Now()))
	}

	// Raft goes on for a while after ctx, and so run, has ended.
	for ctx.Err() != nil && w.backlog.Bytes() >= w.maxBytes && !w.outrunsFullDisk() {
		if err := w.backlog.WriteNext(); err != nil {
			return 0, err
		}
	}

	if w.setsPace() || w.endFullStart.Load() != nil {
		return 1, nil
	}
	return entries, nil
}

// setsPace reports whether entries have just had to wait for the disk.
func (w *dataWriter) setsPace() bool {
	at := w.delayedAt.Load()
	return at != nil && time.Since(*at) < delayMemory
}

// awaitDisk waits briefly if too many pages are dirty, and reports whether it did.
func (w *dataWriter) awaitDisk(ctx context.Context) bool {
	if !w.disk.WritebackIsBehind() || w.isUrgent() {
		return false
	}
	w.disk.AwaitWriteback(ctx)
	return true
}

// awaitRoom waits until the backlog may grow, and reports whether it had to.
func (w *dataWriter) awaitRoom(ctx context.Context) bool {
	hasRoom := func() bool { return w.backlog.Bytes() <= w.maxBytes/2 || w.outrunsFullDisk() }
	if hasRoom() {
		return false
	}

	for ctx.Err() == nil {
		delay, cancel := context.WithTimeout(ctx, maxEntryDelay)
		err := w.written.Until(delay, hasRoom)
		cancel()

		bridges := w.backlog.Bytes() < w.maxBytes && w.stalledFor() < pausedDisk
		if err == nil || bridges {
			break
		}
	}
	return true
}

// outrunsFullDisk reports whether entries go on although the backlog is waiting for space.
func (w *dataWriter) outrunsFullDisk() bool {
	return w.endFullStart.Load() != nil && w.lacksSpace() && w.backlog.MemoryBytes() < w.fullStartBytes
}

// sample must be called about every second. It never waits for the disk.
func (w *dataWriter) sample(checkpointing bool) {
	if w.endFullStart.Load() != nil {
		wait.Notify(w.wake) // the start can end without another entry
	}
	var position uint64
	pending := true
	switch {
	case checkpointing || w.disk.Writing():
		// The page cache takes changes even if the disk hangs, so they are no progress.
		position = w.disk.WriteProgress()
	case w.backlog.Bytes() > 0:
		position = w.disk.WriteProgress() + w.changes.Load()
	default:
		pending = false
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if !pending || position != w.position || w.progressAt.IsZero() {
		w.position = position
		w.progressAt = now
	}
	w.stalled = now.Sub(w.progressAt)
}

// stalledFor returns how long the disk has made no progress on pending work.
func (w *dataWriter) stalledFor() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.stalled
}

// isBusy reports whether file data is waiting for a disk that works.
func (w *dataWriter) isBusy() bool { return w.disk.Writing() && w.stalledFor() < pausedDisk }

// DataDiskHungFor returns how long the disk with the file data has been hung, or 0. It is for a
// copy with a fast part, whose log and entries can go on without that disk.
func (s *Server) DataDiskHungFor() time.Duration {
	if stalled := s.dataWriter.stalledFor(); stalled >= hungDisk && s.files.hasFastPart() {
		return stalled
	}
	return 0
}

// startDataWriter takes the writing of file data out of apply, if the copy has a fast part or its
// disk is full.
func (s *Server) startDataWriter() {
	usage, err := s.disk.Usage()
	startsFull := s.volume.Backlog.Bytes() > 0 || (err == nil && usage.Below(s.disk.MinFree()))
	if !s.files.hasFastPart() && !startsFull {
		return
	}

	if startsFull {
		s.volume.Backlog.DetachOnFullDisk()
		s.files.ahead.SetSynchronous(true)
		s.dataWriter.endFullStart.Store(new(s.endFullStart))
		wait.Notify(s.dataWriter.wake)
	} else {
		s.volume.Backlog.Detach()
	}
	s.work.Go(func() {
		// A stop cancels a write that is waiting for space.
		if err := s.dataWriter.run(s.ctx); err != nil && !errors.Is(err, context.Canceled) {
			s.replica.Fail(err)
		}
	})
}

// endFullStart returns to the usual way of writing file data.
func (s *Server) endFullStart() {
	s.files.ahead.SetSynchronous(false)
	if !s.files.hasFastPart() {
		s.volume.Backlog.Attach()
		wait.Notify(s.dataWriter.wake) // an entry may just have left its changes behind
	}
}
