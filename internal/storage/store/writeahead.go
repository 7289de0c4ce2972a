package store

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/wait"
)

// ErrNotWritten is wrapped by the error of a read that needs an earlier change, which was
// deferred and cannot be made. Nothing is damaged: replaying the log repeats the change.
var ErrNotWritten = errors.New("store: a deferred write has failed")

// Log is the log whose entries are applied to a store. It is implemented by *wal.Log.
type Log interface {
	// Backlog returns two positions that never decrease. Everything appended so far is durable once
	// synced has reached the value that written has now.
	Backlog() (written, synced int64)
	// Sync makes everything appended so far durable.
	Sync() error
}

// WriteAhead is a Store whose objects never get ahead of the durable part of a log, although
// entries are applied before they are durable. Otherwise a power failure could keep an overwrite or
// a removal and lose its entry, and so destroy data that had long been durable.
//
// A change of an object waits in memory until the log has been synced. Only a call that needs its
// result waits for the log. If the process exits first, replaying the log repeats the change, like
// any other since the last checkpoint. While the log has no backlog, all calls pass through.
//
// The underlying store must itself sync the log before it flushes metadata on its own initiative.
type WriteAhead struct {
	Store
	log Log

	drainMu wait.Mutex // held while changes are made; taken before mu
	// needsDrain is set while changes are waiting, and after one has failed.
	needsDrain atomic.Bool
	// synchronous is described at SetSynchronous.
	synchronous atomic.Bool

	mu      sync.Mutex
	waiting []change // in order; each stays here until it is made
	err     error
}

// change is a change of the range [off, end) of an object.
type change struct {
	id          uint64
	off, end    int64
	logPosition int64 // the position up to which the log must be durable first
	do          func() error
}

// NewWriteAhead returns s with its changes ordered after log.
func NewWriteAhead(s Store, log Log) *WriteAhead { return &WriteAhead{Store: s, log: log} }

// SetSynchronous makes changes wait for the log instead of in memory. That is slower, but a change
// that waits for space then holds up no read of its range.
func (w *WriteAhead) SetSynchronous(on bool) { w.synchronous.Store(on) }

// canChangeNow reports whether a change may be made right away. That requires that the whole log is
// durable, and that no earlier change is waiting or has failed.
func (w *WriteAhead) canChangeNow() bool {
	written, synced := w.log.Backlog()
	return written == synced && !w.needsDrain.Load()
}

// change runs do, which changes the range [off, end) of an object, as soon as everything that is
// now in the log is durable. It does not wait for that, except after SetSynchronous.
func (w *WriteAhead) change(id uint64, off, end int64, do func() error) error {
	if w.canChangeNow() {
		return do()
	}

	if w.synchronous.Load() {
		if err := w.syncAndDrain(); err != nil {
			return err
		}
		return do()
	}

	after, _ := w.log.Backlog()
	w.mu.Lock()
	w.waiting = append(w.waiting, change{id: id, off: off, end: end, logPosition: after, do: do})
	w.needsDrain.Store(true)
	w.mu.Unlock()

	// The log may have been synced before the change was queued.
	return w.Drain()
}

// Drain makes the changes whose entries are durable. It should be called after each sync of the
// log. An error means that the disk has failed, and is returned by all later changes too.
func (w *WriteAhead) Drain() error {
	if !w.needsDrain.Load() {
		return nil
	}

	w.drainMu.Lock()
	defer w.drainMu.Unlock()
	_, synced := w.log.Backlog()

	w.mu.Lock()
	defer w.mu.Unlock()
	for w.err == nil && len(w.waiting) > 0 && w.waiting[0].logPosition <= synced {
		// The change stays in the queue while it is made, so that await holds back reads of its
		// range.
		do := w.waiting[0].do
		w.mu.Unlock()
		err := do()
		w.mu.Lock()

		w.waiting[0] = change{}
		w.waiting = w.waiting[1:]
		w.err = err
	}

	w.needsDrain.Store(len(w.waiting) > 0 || w.err != nil)
	return w.err
}

// syncAndDrain syncs the log and makes all earlier changes.
func (w *WriteAhead) syncAndDrain() error {
	if err := w.log.Sync(); err != nil {
		return err
	}
	return w.Drain()
}

// await returns once no change of the range [off, end) of an object is waiting, so that a read sees
// all earlier changes. It syncs the log if need be.
func (w *WriteAhead) await(id uint64, off, end int64) error {
	if !w.needsDrain.Load() {
		return nil
	}

	overlaps := func(c change) bool { return c.id == id && c.off < end && off < c.end }
	w.mu.Lock()
	mustSettle := w.err != nil || slices.ContainsFunc(w.waiting, overlaps)
	w.mu.Unlock()
	if !mustSettle {
		return nil
	}

	if err := w.syncAndDrain(); err != nil {
		return fmt.Errorf("%w: %w", ErrNotWritten, err)
	}
	return nil
}

// WriteObject implements Store.
func (w *WriteAhead) WriteObject(id uint64, off int64, data []byte) error {
	if w.canChangeNow() {
		return w.Store.WriteObject(id, off, data)
	}

	// The change may be made after this call has returned, when the caller is reusing data.
	kept := slices.Clone(data)
	return w.change(id, off, off+int64(len(kept)), func() error { return w.Store.WriteObject(id, off, kept) })
}

// ShareObject implements Store.
func (w *WriteAhead) ShareObject(id uint64, off int64, data []byte, path string) error {
	if w.canChangeNow() {
		return w.Store.ShareObject(id, off, data, path)
	}

	// The change may be made after this call has returned, when the caller is reusing data.
	kept := slices.Clone(data)
	return w.change(id, off, off+int64(len(kept)), func() error { return w.Store.ShareObject(id, off, kept, path) })
}

// TruncateObject implements Store.
func (w *WriteAhead) TruncateObject(id uint64, size int64) error {
	return w.change(id, size, math.MaxInt64, func() error { return w.Store.TruncateObject(id, size) })
}

// PunchObject implements Store.
func (w *WriteAhead) PunchObject(id uint64, off, length int64) error {
	end := off + min(length, math.MaxInt64-off) // off+length may overflow
	return w.change(id, off, end, func() error { return w.Store.PunchObject(id, off, length) })
}

// RemoveObject implements Store.
func (w *WriteAhead) RemoveObject(id uint64) error {
	return w.change(id, 0, math.MaxInt64, func() error { return w.Store.RemoveObject(id) })
}

// AllocateObject implements Store. It waits for the log, because the caller needs its result.
func (w *WriteAhead) AllocateObject(id uint64, off, length int64) error {
	if err := w.syncAndDrain(); err != nil {
		return err
	}
	return w.Store.AllocateObject(id, off, length)
}

// ReadObject implements Store.
func (w *WriteAhead) ReadObject(id uint64, off int64, buf []byte) error {
	if err := w.await(id, off, off+int64(len(buf))); err != nil {
		return err
	}
	return w.Store.ReadObject(id, off, buf)
}

// ReadObjectUncached implements Store.
func (w *WriteAhead) ReadObjectUncached(id uint64, off int64, buf []byte) error {
	if err := w.await(id, off, off+int64(len(buf))); err != nil {
		return err
	}
	return w.Store.ReadObjectUncached(id, off, buf)
}

// ObjectLength implements Store.
func (w *WriteAhead) ObjectLength(id uint64) (int64, error) {
	if err := w.await(id, 0, math.MaxInt64); err != nil {
		return 0, err
	}
	return w.Store.ObjectLength(id)
}

// ListObjects implements Store.
func (w *WriteAhead) ListObjects(fn func(id uint64) bool) error {
	if err := w.syncAndDrain(); err != nil {
		return err
	}
	return w.Store.ListObjects(fn)
}

// SyncObjects implements Store.
func (w *WriteAhead) SyncObjects(ctx context.Context) error {
	if err := w.syncAndDrain(); err != nil {
		return err
	}
	return w.Store.SyncObjects(ctx)
}

// FlushMeta implements Store. It syncs the log first, so that the metadata does not get ahead of
// it.
func (w *WriteAhead) FlushMeta(ctx context.Context) error {
	if err := w.log.Sync(); err != nil {
		return err
	}
	return w.Store.FlushMeta(ctx)
}

// SnapshotMeta implements Store. The snapshot syncs the log before it is first read, so that no
// other replica and no backup gets a state that a power failure can take back.
func (w *WriteAhead) SnapshotMeta() (MetaSnapshot, error) {
	snapshot, err := w.Store.SnapshotMeta()
	if err != nil {
		return nil, err
	}
	return durableSnapshot{MetaSnapshot: snapshot, sync: sync.OnceValue(w.log.Sync)}, nil
}

// durableSnapshot is a MetaSnapshot that syncs the log before it is read.
type durableSnapshot struct {
	MetaSnapshot
	sync func() error
}

func (s durableSnapshot) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	if err := s.sync(); err != nil {
		return err
	}
	return s.MetaSnapshot.Scan(lo, hi, fn)
}
