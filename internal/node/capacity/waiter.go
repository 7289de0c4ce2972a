package capacity

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/wal"
)

// What must be stored is asked for before it is agreed on. Where the host refuses it all
// the same, as another program was faster or a quota says what no figure tells, the node gives up
// what it keeps for this, and then waits: the volume's other copies go on, and take the lead over.

// refusedFor is for how long a refusal is told.
const refusedFor = 10 * time.Second

// refusedPause is how long it takes until something is tried again that was refused.
const refusedPause = 500 * time.Millisecond

// Waiter is how one group's files are written on a disk that may be full.
type Waiter struct {
	disk *Disk
	end  func(error)     // of the node, by a failure
	ctx  context.Context // ends with the group
	// working: the group is at work. Before that nothing waits: to open it is tried again.
	working atomic.Bool
}

// NewWaiter returns that of a group that works until ctx ends. end is told of what the node must
// not survive.
func NewWaiter(ctx context.Context, disk *Disk, end func(error)) *Waiter {
	return &Waiter{disk: disk, ctx: ctx, end: end}
}

// Begin says that the group is at work.
func (p *Waiter) Begin() { p.working.Store(true) }

// Log returns a log that is written so.
func (p *Waiter) Log(l *wal.Log) Log { return Log{l, p} }

// Meta returns what is stored beside a log, written so.
func (p *Waiter) Meta(m replica.MetaStore) Meta { return Meta{m, p} }

// insist does fn, and again as long as the host refuses it for lack of room.
func (p *Waiter) insist(fn func() error) error {
	for {
		err := fn()
		if !diskstore.IsFull(err) || errors.Is(err, wal.ErrFailed) {
			return err
		}
		if end := p.Refused(err); end != nil {
			return errors.Join(end, err)
		}
	}
}

// Refused frees room after the host refused something, or waits a moment if there is nothing to
// free. After nil it is to be tried again.
func (p *Waiter) Refused(err error) error {
	d := p.disk
	had, dropErr := d.DropBallast()
	switch {
	case dropErr != nil:
		d.Log.Error("what is kept for a full disk cannot be given up", "err", dropErr)
	case had:
		d.Log.Warn("the disk is full: what this node keeps free for this is used now, and growth is refused", "data", d.Data, "err", err)
		if p.working.Load() {
			d.TidyLogs() // which takes some room, too
		}
		return nil
	}
	if !p.working.Load() {
		return ErrNoSpace
	}
	now := d.clock.MonotonicNS()
	if last := d.refusedAt.Swap(now); last == 0 || now-last > int64(refusedFor) {
		d.Log.Error("THE DISK IS FULL: what has to be stored waits for room. Free space, or enlarge the disk", "data", d.Data, "err", err)
	}
	d.TidyLogs()
	if d.Pause != nil {
		d.Pause(p.ctx, refusedPause)
	} else {
		wait.Pause(p.ctx, refusedPause)
	}
	return context.Cause(p.ctx)
}

// Fail ends the node, unless the group was closed while it waited for room.
func (p *Waiter) Fail(err error) {
	if p.ctx.Err() == nil || !errors.Is(err, context.Canceled) {
		p.end(err)
	}
}

// Refuses reports whether something waits for room, or did a moment ago.
func (d *Disk) Refuses() bool {
	at := d.refusedAt.Load()
	return at != 0 && d.clock.MonotonicNS()-at < int64(refusedFor)
}

// Log is a log that waits for room.
type Log struct {
	*wal.Log
	waiter *Waiter
}

// Append implements replica.Log.
func (l Log) Append(b wal.Batch) error {
	return l.waiter.insist(func() error { return l.Log.Append(b) })
}

// TruncatePrefix implements replica.Log.
func (l Log) TruncatePrefix(index uint64) error {
	return l.waiter.insist(func() error { return l.Log.TruncatePrefix(index) })
}

// Reset implements replica.Log.
func (l Log) Reset(index, term uint64) error {
	return l.waiter.insist(func() error { return l.Log.Reset(index, term) })
}

// Meta is what a replica writes down beside its log, on a disk that may be full.
type Meta struct {
	replica.MetaStore
	waiter *Waiter
}

// Save implements replica.MetaStore.
func (p Meta) Save(m *replica.Meta) error {
	return p.waiter.insist(func() error { return p.MetaStore.Save(m) })
}
