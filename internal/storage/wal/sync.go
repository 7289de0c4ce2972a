package wal

import (
	"fmt"
	"sync/atomic"
	"time"
)

// The limits of the data that buffered appends leave for Sync. An append beyond them waits for the
// disk, so a slow or hung disk is noticed, and a power failure costs a bounded amount.
const (
	MaxBacklogBytes = 8 << 20
	MaxBacklogAge   = 100 * time.Millisecond
)

// backlog tracks the buffered appends that are not durable yet. It changes under Log.writeMu.
type backlog struct {
	// writtenBytes counts the bytes of all buffered appends, and syncedBytes those that are
	// durable.
	writtenBytes, syncedBytes atomic.Int64
	// since is no later than the oldest append that is not durable.
	since time.Time
}

func (b *backlog) bytes() int64 { return b.writtenBytes.Load() - b.syncedBytes.Load() }

func (b *backlog) add(n int64, now time.Time) {
	if b.bytes() == 0 {
		b.since = now
	}
	b.writtenBytes.Add(n)
}

// full reports whether the backlog has reached one of its limits.
func (b *backlog) full(now time.Time) bool {
	bytes := b.bytes()
	tooOld := bytes > 0 && now.Sub(b.since) >= MaxBacklogAge
	return bytes >= MaxBacklogBytes || tooOld
}

// Backlog returns the total bytes that buffered appends have written, and how many of those are
// durable. Neither count ever decreases. Everything appended before the call is durable once synced
// has reached the value that written has now. Backlog does not wait for the disk.
func (l *Log) Backlog() (written, synced int64) {
	// synced is read first, so that it cannot exceed written.
	synced = l.backlog.syncedBytes.Load()
	return l.backlog.writtenBytes.Load(), synced
}

// Sync makes the entries of all earlier appends durable. Buffered appends continue meanwhile. If
// there is nothing to do, Sync succeeds even on a Log that is closed or has failed.
func (l *Log) Sync() error {
	want := l.backlog.writtenBytes.Load()
	done := func() bool { return l.backlog.syncedBytes.Load() >= want }
	if done() {
		return nil
	}

	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	// Another sync may have done the work during the wait for the locks.
	if done() {
		return nil
	}

	scope := l.unsynced()
	start := l.opts.Now()

	// writeMu is released while the disk works, so that buffered appends can continue.
	l.syncMu.Lock()
	l.writeMu.Unlock()
	err := l.syncFiles(scope)
	l.syncMu.Unlock()
	l.writeMu.Lock()
	if err != nil {
		return err
	}

	l.recordSync(scope, start)
	return nil
}

// unsynced describes what a sync covers.
type unsynced struct {
	seg                 *segment
	end                 int64
	pack                *packer // nil if the active pack is durable
	packEnd             int64
	backlogWrittenBytes int64 // see backlog
}

// unsynced returns what a sync that begins now covers. writeMu must be held.
func (l *Log) unsynced() unsynced {
	scope := unsynced{seg: l.active, end: l.end, backlogWrittenBytes: l.backlog.writtenBytes.Load()}
	if p := l.packer; p != nil && p.syncedEnd < p.writtenEnd {
		scope.pack = p
		scope.packEnd = p.writtenEnd
	}
	return scope
}

// sync makes the active segment and pack durable. writeMu is held.
func (l *Log) sync() error {
	scope := l.unsynced()
	if l.syncedEnd == l.end && scope.pack == nil {
		return nil
	}

	start := l.opts.Now()
	l.syncMu.Lock()
	defer l.syncMu.Unlock()
	if err := l.syncFiles(scope); err != nil {
		return err
	}
	l.recordSync(scope, start)
	return nil
}

// syncFiles syncs the files of scope. syncMu must be held, because the kernel reports a failed
// write to only one of two concurrent syncs.
func (l *Log) syncFiles(scope unsynced) error {
	if err := l.Err(); err != nil {
		return err
	}

	awaitPack := func() error { return nil }
	if scope.pack != nil {
		awaitPack = l.alongside(scope.pack.file.Sync)
	}

	// The pack's sync is awaited even if the segment's fails, so that it does not outlive this
	// call.
	err := scope.seg.file.Sync()
	packErr := awaitPack()

	if err == nil {
		err = packErr
	}
	if err != nil {
		return l.fail(fmt.Errorf("sync %s or its pack: %w", scope.seg.name, err))
	}
	return nil
}

// alongside starts f, and returns a function that waits for its result and must be called once.
// With Options.NoGoroutines, f does not run until that call. A simulation thus writes a frame
// before its payload, which is the harder order for recovery.
func (l *Log) alongside(f func() error) (wait func() error) {
	if l.opts.NoGoroutines {
		return f
	}
	result := make(chan error, 1)
	go func() { result <- f() }()
	return func() error { return <-result }
}

// recordSync records that scope is durable after a sync that began at the given time. writeMu must
// be held.
func (l *Log) recordSync(scope unsynced, start time.Time) {
	took := l.opts.Now().Sub(start)

	// Sync releases writeMu, so an append may have changed the segment or synced further in the
	// meantime.
	if scope.seg == l.active {
		l.syncedEnd = max(l.syncedEnd, scope.end)
	}
	if scope.pack != nil {
		scope.pack.syncedEnd = max(scope.pack.syncedEnd, scope.packEnd)
	}
	if scope.backlogWrittenBytes > l.backlog.syncedBytes.Load() {
		l.backlog.syncedBytes.Store(scope.backlogWrittenBytes)
		// Whatever is still unsynced was appended after this sync began.
		l.backlog.since = start
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.stats.Syncs++
	l.stats.LastSync = took
}
