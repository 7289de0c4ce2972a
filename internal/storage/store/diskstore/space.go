package diskstore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
)

// On a full disk a flush waits for space, because the log cannot be truncated without it. A
// compaction gives up instead: while it waited, its output would hold the space that it waits for.

const (
	// compactionLeaves is the free space that a compaction leaves for flushes. It looks after every
	// checkBytes.
	compactionLeaves, checkBytes = 4 << 20, 1 << 20
	// starvedPause is the time after which a compaction that did not fit is tried again.
	starvedPause = 5 * time.Second
	// stallSublevels is the backlog at which flushes wait for compactions. Pebble's own limit would
	// also make them wait for compactions that cannot run.
	stallSublevels = 12
	// stallMemTables is the number of memtables at which Commit blocks. AwaitFlush blocks at half.
	stallMemTables = 4
	// opOverhead is about what a memtable takes for a change besides its key and value.
	opOverhead = 64
	// minGarbage is the least that is worth a compaction by Collect.
	minGarbage = 256 << 10
)

// errStarved ends a compaction for which there is no space.
var errStarved = errors.New("no space for a compaction")

// footprint tracks the disk space of a database. Pebble's own figures may wait for the disk.
type footprint struct {
	committed, flushing, flushed atomic.Uint64 // positions in the stream of changes, in bytes
	tables                       atomic.Uint64 // bytes, as of the last Collect
	output                       atomic.Uint64 // bytes that the running compaction has written
	waiting                      atomic.Int32  // writes that are waiting
	starvedAt                    atomic.Pointer[time.Time]
	changedAt                    atomic.Int64  // when the tables last changed, in Unix nanoseconds
	garbage                      uint64        // owned by Collect
	begun, ended                 atomic.Uint64 // compactions
	changes                      wait.Changes  // signaled when a flush, a compaction or a wait ends
}

func (f *footprint) stopWaiting() {
	f.waiting.Add(-1)
	f.changes.Signal()
}

func (f *footprint) listen(l *pebble.EventListener) {
	changed := func() { f.changedAt.Store(time.Now().UnixNano()) }
	changed()
	l.TableStatsLoaded = func(pebble.TableStatsInfo) { changed() }
	l.CompactionBegin = func(pebble.CompactionInfo) { f.begun.Add(1) }
	l.CompactionEnd = func(pebble.CompactionInfo) {
		f.output.Store(0)
		changed()
		f.ended.Add(1)
		f.changes.Signal()
	}
	l.FlushBegin = func(pebble.FlushInfo) { f.flushing.Store(f.committed.Load()) }
	l.FlushEnd = func(i pebble.FlushInfo) {
		changed()
		if !IsFull(i.Err) {
			f.flushed.Store(f.flushing.Load())
			f.changes.Signal()
		}
		for _, t := range i.Output {
			f.tables.Add(t.Size)
		}
	}
}

func (f *footprint) unflushed() uint64 {
	flushed := f.flushed.Load()
	return f.committed.Load() - flushed
}

// Needs returns the free bytes that the metadata needs for its next flush, and for a compaction. It
// never waits for the disk.
func (d *Disk) Needs() (flush, compaction uint64) {
	f := &d.db.space
	// A compaction rewrites level 0 and the base level, or one table and those beneath it.
	tables := f.tables.Load()
	compaction = min(tables, 192<<20+tables/32)
	return f.unflushed(), compaction - min(compaction, f.output.Load())
}

// AwaitFlush waits while Commit might block because a flush is waiting for space. A caller that
// commits under a lock calls it first, so that readers can go on.
func (d *Disk) AwaitFlush(ctx context.Context) {
	f := &d.db.space
	_ = f.changes.Until(ctx, func() bool { return f.waiting.Load() == 0 || f.unflushed() <= stallMemTables/2*d.opt.MemTableBytes })
}

// Collect does one step toward freeing the space of deleted and overwritten metadata, if that may
// be more than the given fraction of all. Pebble alone frees it only under further writes. Collect
// reports whether it did a step. With Options.OnFull, one goroutine must call it about every
// second, because it also resumes the compactions that had no space.
func (d *Disk) Collect(ctx context.Context, fraction float64) (more bool, err error) {
	if fraction < 1 {
		// XFS allocates beyond the end of a growing file, and keeps that space while it is open.
		d.files.closeIdle()
	}
	db, f := d.db, &d.db.space
	if at := f.starvedAt.Load(); at != nil {
		if time.Since(*at) < starvedPause {
			return false, nil
		}
		f.starvedAt.Store(nil)
		db.scheduler.start()
	}
	// Pebble estimates the effect of deletions shortly after a change.
	if at := f.changedAt.Load(); at != 0 {
		if time.Since(time.Unix(0, at)) > time.Second {
			f.changedAt.CompareAndSwap(at, 0)
		}
		m := db.Metrics()
		f.tables.Store(m.Table.Local.LiveSize)
		f.garbage = m.Table.Garbage.PointDeletionsBytesEstimate + m.Table.Garbage.RangeDeletionsBytesEstimate
		for _, l := range m.Levels[:len(m.Levels)-1] {
			f.garbage += uint64(l.TablesSize) // any of it may replace older records
		}
	}
	if f.garbage < minGarbage || float64(f.garbage) <= fraction*float64(f.tables.Load()) || db.damage.Load() != nil || db.check() != nil {
		return false, nil
	}
	levels, err := db.SSTables()
	top := slices.IndexFunc(levels, func(l []pebble.SSTableInfo) bool { return len(l) > 0 })
	if err != nil || top < 0 || top == len(levels)-1 {
		return false, err
	}
	// Compactions may be stopped while this one is queued. One that has begun runs to its end.
	ctx, cancel := context.WithTimeout(ctx, starvedPause)
	defer cancel()
	// A single key takes one table down from each level, which bounds the space for the output.
	key := slices.Clip(levels[top][0].Smallest.UserKey)
	err = db.Compact(ctx, key, append(key, 0), false)
	if ctx.Err() != nil {
		return false, nil
	}
	return err == nil, err
}

// spaceFS is Pebble's file system if there is an Options.OnFull.
type spaceFS struct {
	vfs.FS
	m *metadata
	d *database
}

func (s spaceFS) retry(fn func() error) error {
	err := fn()
	if IsFull(err) {
		s.d.space.waiting.Add(1)
		defer s.d.space.stopWaiting()
		err = s.m.opt.retryIfFull(fn)
		s.m.opt.abandoned.Store(IsFull(err))
	}
	return err
}

func (s spaceFS) Create(name string, category vfs.DiskWriteCategory) (f vfs.File, err error) {
	switch category {
	case "pebble-compaction":
		if f, err = s.FS.Create(name, category); err != nil {
			return nil, starved(err)
		}
		return outputFile{f, s}, nil
	case "pebble-memtable-flush":
		s.yield()
	}
	if err := s.retry(func() (err error) { f, err = s.FS.Create(name, category); return err }); err != nil {
		return nil, err
	}
	return waitingFile{f, s}, nil
}

// yield lets the running compaction finish before a flush, if it is far behind or needs the space.
func (s spaceFS) yield() {
	if !s.d.opened.Load() {
		return
	}
	m := s.d.Metrics()
	if m.Levels[0].Sublevels < stallSublevels && !s.below(s.m.opt.KeptFree()) {
		return
	}
	s.d.space.waiting.Add(1)
	defer s.d.space.stopWaiting()
	f, ended := &s.d.space, s.d.space.ended.Load()
	_ = f.changes.Until(context.Background(), func() bool { return f.begun.Load() == ended || f.ended.Load() > ended })
}

func (s spaceFS) below(bytes uint64) bool {
	free, _, err := space(s.m.dir)
	return err == nil && free < bytes
}

func (s spaceFS) Rename(old, name string) error {
	return s.retry(func() error { return s.FS.Rename(old, name) })
}

func (s spaceFS) MkdirAll(dir string, mode os.FileMode) error {
	return s.retry(func() error { return s.FS.MkdirAll(dir, mode) })
}

func (s spaceFS) Unwrap() vfs.FS { return s.FS }

// waitingFile is a file whose writes wait for space.
type waitingFile struct {
	vfs.File
	fs spaceFS
}

func (f waitingFile) Write(b []byte) (done int, err error) {
	err = f.fs.retry(func() error {
		n, err := f.File.Write(b[done:])
		done += n
		return err
	})
	return done, err
}

// outputFile is a table that a compaction writes.
type outputFile waitingFile

func (f outputFile) Write(b []byte) (int, error) {
	if f.fs.d.space.output.Add(uint64(len(b)))%checkBytes < uint64(len(b)) && f.fs.below(compactionLeaves) {
		return 0, starved(unix.ENOSPC)
	}
	n, err := f.File.Write(b)
	return n, starved(err)
}

func starved(err error) error {
	if IsFull(err) {
		return fmt.Errorf("%w: %w", errStarved, err)
	}
	return err
}
