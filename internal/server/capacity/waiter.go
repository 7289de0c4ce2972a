package capacity

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/wal"
)

// Space for a write is checked before the write is proposed. The host may still refuse it, because
// another program took the space first or because of a quota that the disk statistics do not show.
// The node then releases its ballast and, if that is not enough, waits. The volume's other replicas
// continue and take over leadership.

// refusalReportTime is how long a refused write is reported.
const refusalReportTime = 3 * time.Second

// refusedPause is the delay before a refused write is retried.
const refusedPause = 500 * time.Millisecond

// openingTime is how long waiting writes leave space alone that was freed to open a replica.
const openingTime = 2 * time.Second

// Waiter writes one Raft group's files to a disk that may be full, waiting for space if necessary.
type Waiter struct {
	disk     *Disk
	stopNode func(error)     // stops the node after a failure
	ctx      context.Context // canceled when the group is closed
	// groupRunning is set once the group is running. Until then a write fails instead of waiting,
	// and the caller retries opening the group.
	groupRunning atomic.Bool
	// mayDropOpenPart is set by PrepareOpen, until the replica has had its part of the ballast.
	mayDropOpenPart atomic.Bool
}

// NewWaiter returns a Waiter for a Raft group that runs until ctx is done. end is called with
// errors that must stop the node.
func NewWaiter(ctx context.Context, disk *Disk, end func(error)) *Waiter {
	return &Waiter{disk: disk, ctx: ctx, stopNode: end}
}

// PrepareOpen entitles a replica to its part of the ballast, now or when the host refuses a write.
// It is for the Waiter of the log and the metadata, since file data can wait in memory.
func (w *Waiter) PrepareOpen() {
	w.mayDropOpenPart.Store(true)
	if free, _, err := w.disk.Space(); err == nil && free < minToOpen {
		w.dropOpenPart()
	}
}

// dropOpenPart releases the replica's part of the ballast, and reports whether there was one.
func (w *Waiter) dropOpenPart() bool {
	entitled := w.mayDropOpenPart.Swap(false)
	if !entitled {
		return false
	}

	had, err := w.disk.dropOpenPart()
	if err != nil {
		w.disk.Log.Error("failed to release the ballast", "err", err)
	}
	return had
}

// MarkRunning marks the Raft group as running. From then on, a write for which no space can be
// freed waits instead of failing.
func (w *Waiter) MarkRunning() { w.groupRunning.Store(true) }

// WrapLog wraps a log so that its writes wait for space.
func (w *Waiter) WrapLog(log *wal.Log) Log { return Log{Log: log, waiter: w} }

// WrapMeta wraps a metadata store so that its writes wait for space.
func (w *Waiter) WrapMeta(store durable.MetaStore) Meta { return Meta{MetaStore: store, waiter: w} }

// retry calls write repeatedly for as long as it fails for lack of space. A log that has failed
// accepts no more writes, whatever the cause was, so that error is final.
func (w *Waiter) retry(write func() error) error {
	for {
		err := write()
		retriable := diskstore.IsFull(err) && !errors.Is(err, wal.ErrFailed)
		if !retriable {
			return err
		}
		if stopErr := w.HandleRefusal(err); stopErr != nil {
			return errors.Join(stopErr, err)
		}
	}
}

// HandleRefusal frees space after the host has refused a write, or waits briefly if there is
// nothing to free. If it returns nil, the caller should retry. err is the error of the refused
// write, and is only logged.
func (w *Waiter) HandleRefusal(err error) error {
	disk := w.disk
	released, dropErr := disk.DropBallast()
	switch {
	case dropErr != nil:
		disk.Log.Error("failed to release the ballast", "err", dropErr)
	case released:
		disk.Log.Warn(
			"the disk is full: this node is now using the space it reserved for this case, and growth is refused",
			"data", disk.Data, "err", err)
		if w.groupRunning.Load() {
			disk.compactLogs() // compaction also needs some space
		}
		return nil
	}

	// A group that is still being opened does not wait. The caller tries to open it again later.
	if !w.groupRunning.Load() {
		if released := w.dropOpenPart(); released {
			return nil
		}
		return ErrNoSpace
	}

	// Only the first of a series of refusals is logged.
	lastRefusal := disk.refusedAt.Swap(new(time.Now()))
	if lastRefusal == nil || time.Since(*lastRefusal) > refusalReportTime {
		disk.Log.Error("the disk is full: writes are waiting for space. Free space or enlarge the disk",
			"data", disk.Data, "err", err)
	}

	// While a write waits, the accounts report the disk as exhausted.
	disk.waitingWrites.Add(1)
	defer disk.waitingWrites.Add(-1)
	disk.compactLogs()
	if disk.Pause != nil {
		disk.Pause(w.ctx, refusedPause)
	} else {
		wait.Pause(w.ctx, refusedPause)
	}
	if at := disk.openingAt.Load(); at != nil && time.Since(*at) < openingTime {
		wait.Pause(w.ctx, openingTime-time.Since(*at))
	}
	return context.Cause(w.ctx)
}

// Fail stops the node, unless the group was closed while it was waiting for space.
func (w *Waiter) Fail(err error) {
	closed := w.ctx.Err() != nil && errors.Is(err, context.Canceled)
	if !closed {
		w.stopNode(err)
	}
}

// RecentlyRefusedWrite reports whether a write is waiting for space, or was recently.
func (d *Disk) RecentlyRefusedWrite() bool {
	at := d.refusedAt.Load()
	return at != nil && time.Since(*at) < refusalReportTime
}

// Log is a log whose writes wait for space.
type Log struct {
	*wal.Log
	waiter *Waiter
}

// Append implements durable.Log.
func (l Log) Append(b wal.Batch) error {
	return l.waiter.retry(func() error { return l.Log.Append(b) })
}

// TruncatePrefix implements durable.Log.
func (l Log) TruncatePrefix(index uint64) error {
	return l.waiter.retry(func() error { return l.Log.TruncatePrefix(index) })
}

// Reset implements durable.Log.
func (l Log) Reset(index, term uint64) error {
	return l.waiter.retry(func() error { return l.Log.Reset(index, term) })
}

// Meta is a metadata store whose writes wait for space.
type Meta struct {
	durable.MetaStore
	waiter *Waiter
}

// Save implements durable.MetaStore.
func (m Meta) Save(meta *durable.Meta) error {
	return m.waiter.retry(func() error { return m.MetaStore.Save(meta) })
}
