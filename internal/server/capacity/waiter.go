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

// Waiter writes one group's files to a disk that may be full, waiting for space if necessary.
type Waiter struct {
	disk *Disk
	end  func(error)     // stops the node after a failure
	ctx  context.Context // canceled when the group is closed
	// working is set once the group is running. Until then a write fails instead of waiting, and
	// the caller retries opening the group.
	working atomic.Bool
}

// NewWaiter returns a Waiter for a group that runs until ctx is done. end is called with errors
// that must stop the node.
func NewWaiter(ctx context.Context, disk *Disk, end func(error)) *Waiter {
	return &Waiter{disk: disk, ctx: ctx, end: end}
}

// Begin marks the group as running.
func (p *Waiter) Begin() { p.working.Store(true) }

// Log wraps a log so that its writes wait for space.
func (p *Waiter) Log(l *wal.Log) Log { return Log{l, p} }

// Meta wraps a metadata store so that its writes wait for space.
func (p *Waiter) Meta(m durable.MetaStore) Meta { return Meta{m, p} }

// retry calls fn repeatedly for as long as it fails for lack of space.
func (p *Waiter) retry(fn func() error) error {
	for {
		err := fn()
		if !diskstore.IsFull(err) || errors.Is(err, wal.ErrFailed) {
			return err
		}
		if end := p.HandleRefusal(err); end != nil {
			return errors.Join(end, err)
		}
	}
}

// HandleRefusal frees space after the host has refused a write, or waits briefly if there is
// nothing to free. If it returns nil, the caller should retry.
func (p *Waiter) HandleRefusal(err error) error {
	d := p.disk
	had, dropErr := d.DropBallast()
	switch {
	case dropErr != nil:
		d.Log.Error("failed to release the ballast", "err", dropErr)
	case had:
		d.Log.Warn("the disk is full: this node is now using the space it reserved for this case, and growth is refused", "data", d.Data, "err", err)
		if p.working.Load() {
			d.compactLogs() // compaction also needs some space
		}
		return nil
	}
	if !p.working.Load() {
		return ErrNoSpace
	}
	if last := d.refusedAt.Swap(new(time.Now())); last == nil || time.Since(*last) > refusalReportTime {
		d.Log.Error("the disk is full: writes are waiting for space. Free space or enlarge the disk", "data", d.Data, "err", err)
	}
	d.waiting.Add(1)
	defer d.waiting.Add(-1)
	d.compactLogs()
	if d.Pause != nil {
		d.Pause(p.ctx, refusedPause)
	} else {
		wait.Pause(p.ctx, refusedPause)
	}
	return context.Cause(p.ctx)
}

// Fail stops the node, unless the group was closed while it was waiting for space.
func (p *Waiter) Fail(err error) {
	if p.ctx.Err() == nil || !errors.Is(err, context.Canceled) {
		p.end(err)
	}
}

// Refuses reports whether a write is waiting for space, or was recently.
func (d *Disk) Refuses() bool {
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
func (p Meta) Save(m *durable.Meta) error {
	return p.waiter.retry(func() error { return p.MetaStore.Save(m) })
}
