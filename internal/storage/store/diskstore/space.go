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
	// flushReserveBytes is the free space that a compaction leaves for flushes.
	flushReserveBytes = 4 << 20
	// checkBytes is how much a compaction writes between two checks of the free space.
	checkBytes = 1 << 20
	// starvedPause is the time after which a compaction that did not fit is tried again.
	starvedPause = 5 * time.Second
	// stallSublevels is the backlog at which flushes wait for compactions. Pebble's own limit would
	// also make them wait for compactions that cannot run.
	stallSublevels = 12
	// stallMemTables is the number of memtables at which Commit blocks. AwaitFlush blocks at half.
	stallMemTables = 4
	// minStallBytes raises that number for small memtables, so that a commit fits in between.
	minStallBytes = 4 << 20
	// opOverhead is about what a memtable takes for a change besides its key and value.
	opOverhead = 64
	// minGarbage is the least that is worth a compaction by Collect.
	minGarbage = 256 << 10
)

// errStarved ends a compaction for which there is no space.
var errStarved = errors.New("no space for a compaction")

// errFailed ends a write's wait for space once the database has failed. It does not wrap that
// failure, which may itself be a lack of space, and would then keep the write waiting.
var errFailed = errors.New("the database has failed")

// footprint tracks the disk space of a database. Pebble's own figures may wait for the disk.
type footprint struct {
	committedPos, flushingPos, flushedPos atomic.Uint64 // positions in the stream of changes, in bytes
	tableBytes                            atomic.Uint64 // bytes, as of the last Collect
	liveBytes                             atomic.Uint64 // tableBytes without garbageBytes
	outputBytes                           atomic.Uint64 // bytes that the running compaction has written
	waitingWrites                         atomic.Int32  // writes that are waiting
	// when a compaction ran out of space; nil once they may run again
	starvedAt atomic.Pointer[time.Time]
	// when the tables last changed, in Unix nanoseconds; 0 once they have been measured
	changedAt                          atomic.Int64
	garbageBytes                       uint64        // owned by Collect
	compactionsBegun, compactionsEnded atomic.Uint64 // compactions
	changes                            wait.Changes  // signaled when a flush, a compaction or a wait ends
}

func (f *footprint) stopWaiting() {
	f.waitingWrites.Add(-1)
	f.changes.Signal()
}

// listen sets the callbacks through which Pebble keeps f up to date.
func (f *footprint) listen(listener *pebble.EventListener) {
	changed := func() { f.changedAt.Store(time.Now().UnixNano()) }
	changed() // so that the first Collect measures the tables
	listener.TableStatsLoaded = func(pebble.TableStatsInfo) { changed() }

	listener.CompactionBegin = func(pebble.CompactionInfo) { f.compactionsBegun.Add(1) }
	listener.CompactionEnd = func(pebble.CompactionInfo) {
		f.outputBytes.Store(0)
		changed()
		f.compactionsEnded.Add(1)
		f.changes.Signal()
	}

	listener.FlushBegin = func(pebble.FlushInfo) { f.flushingPos.Store(f.committedPos.Load()) }
	listener.FlushEnd = func(info pebble.FlushInfo) {
		changed()
		// After a flush that found no space, the changes are still in the memtables.
		if !IsFull(info.Err) {
			f.flushedPos.Store(f.flushingPos.Load())
			f.changes.Signal()
		}
		for _, table := range info.Output {
			f.tableBytes.Add(table.Size)
		}
	}
}

// unflushed returns the size of the changes that are only in memtables.
func (f *footprint) unflushed() uint64 {
	// flushedPos is loaded first, so that it cannot overtake committedPos between the loads.
	flushed := f.flushedPos.Load()
	return f.committedPos.Load() - flushed
}

// SpaceNeeded returns the free bytes that the metadata needs for its next flush, and for a
// compaction. It never waits for the disk.
func (d *Disk) SpaceNeeded() (flush, compaction uint64) {
	usage := &d.db.space
	// A compaction rewrites level 0 and the base level, or one table and those beneath it. What the
	// running compaction has already written is deducted from that estimate.
	tables := usage.tableBytes.Load()
	compaction = min(tables, 192<<20+tables/32)
	written := min(compaction, usage.outputBytes.Load())
	return usage.unflushed(), compaction - written
}

// MetadataBytes returns the disk space of the metadata as of the last Collect: all of it, and a low
// estimate of what would remain without garbage. It never waits for the disk.
func (d *Disk) MetadataBytes() (all, live uint64) {
	return d.db.space.tableBytes.Load(), d.db.space.liveBytes.Load()
}

// AwaitFlush waits while Commit might block because a flush is waiting for space. A caller that
// commits under a lock calls it first, so that readers can go on.
func (d *Disk) AwaitFlush(ctx context.Context) {
	usage := &d.db.space
	limit := stallMemTables / 2 * d.opt.MemTableBytes
	mayCommit := func() bool { return usage.waitingWrites.Load() == 0 || usage.unflushed() <= limit }
	_ = usage.changes.Until(ctx, mayCommit) // it fails only if ctx has ended
}

// CloseIdleFiles frees the space that XFS allocates beyond the end of a growing file, and keeps
// while it is open. Collect does that only for synced files, because closing any other makes the
// next sync one of the whole file system.
func (d *Disk) CloseIdleFiles() { d.files.closeIdle() }

// Collect does one step toward freeing the space of deleted and overwritten metadata, if that
// garbage may exceed the given fraction of the size of all tables. Pebble alone frees garbage only
// under further writes. Collect reports whether it did a step. With Options.OnFull, one goroutine
// must call it about every second, because it also resumes the compactions that had no space.
// So must a store that shares its cache, to keep its memtables from displacing blocks.
//
// On Btrfs, Collect also frees the space that partly used extents of objects pin.
func (d *Disk) Collect(ctx context.Context, fraction float64) (more bool, err error) {
	wantsSpace := fraction < 1
	if wantsSpace {
		d.files.closeSynced() // see CloseIdleFiles
	}

	// A busy store rewrites no more than one step each second.
	rewrote, unpinErr := d.unpin(wantsSpace)
	compacted, err := d.collectMetadata(ctx, fraction)
	return compacted || (rewrote && wantsSpace), errors.Join(err, unpinErr)
}

func (d *Disk) collectMetadata(ctx context.Context, fraction float64) (more bool, err error) {
	db := d.db
	usage := &db.space
	if starvedAt := usage.starvedAt.Load(); starvedAt != nil {
		if time.Since(*starvedAt) < starvedPause {
			return false, nil
		}
		usage.starvedAt.Store(nil)
		db.scheduler.start()
	}

	db.measure()
	tolerated := fraction * float64(usage.tableBytes.Load())
	littleGarbage := usage.garbageBytes < minGarbage || float64(usage.garbageBytes) <= tolerated
	if littleGarbage {
		return false, nil
	}

	if !db.healthy() {
		return false, nil
	}
	return db.compactStep(ctx)
}

// measure updates the sizes of the tables, their garbage and the memtables, if they may have
// changed.
func (d *database) measure() {
	usage := &d.space
	changedAt := usage.changedAt.Load()
	if changedAt == 0 && usage.unflushed() == 0 {
		return // the figures are up to date
	}

	// Pebble estimates the effect of deletions shortly after a change, so the figures for a recent
	// change are read again by the next call.
	if time.Since(time.Unix(0, changedAt)) > time.Second {
		usage.changedAt.CompareAndSwap(changedAt, 0)
	}

	metrics := d.Metrics()
	d.creditMemTables(metrics)
	usage.tableBytes.Store(metrics.Table.Local.LiveSize)
	deleted := metrics.Table.Garbage
	usage.garbageBytes = deleted.PointDeletionsBytesEstimate + deleted.RangeDeletionsBytesEstimate

	// Anything above the bottom level may replace older records.
	for _, level := range metrics.Levels[:len(metrics.Levels)-1] {
		usage.garbageBytes += uint64(level.TablesSize)
	}
	tables := metrics.Table.Local.LiveSize
	usage.liveBytes.Store(tables - min(tables, usage.garbageBytes))
}

// compactStep compacts the first table of the topmost level that has one, and reports whether it
// did. There is nothing to do if all tables are in the bottom level.
func (d *database) compactStep(ctx context.Context) (bool, error) {
	levels, err := d.SSTables()
	if err != nil {
		return false, err
	}
	top := slices.IndexFunc(levels, func(tables []pebble.SSTableInfo) bool { return len(tables) > 0 })
	if top < 0 || top == len(levels)-1 {
		return false, nil
	}

	// Compactions may be stopped while this one is queued, so the timeout keeps Compact from
	// waiting forever, and is no error. A compaction that has begun runs to its end.
	ctx, cancel := context.WithTimeout(ctx, starvedPause)
	defer cancel()

	// A single key takes one table down from each level, which bounds the space for the output.
	key := slices.Clip(levels[top][0].Smallest.UserKey)
	err = d.Compact(ctx, key, keyAfter(key), false /* parallelize */)
	if ctx.Err() != nil {
		return false, nil
	}
	return err == nil, err
}

// spaceFS makes Pebble's flushes wait for compactions and, with Options.OnFull, for space.
type spaceFS struct {
	vfs.FS
	meta *metadata
	db   *database
}

// retry is like Options.retryIfFull, but also records that a write is waiting, and whether it gave
// up.
func (s spaceFS) retry(fn func() error) error {
	err := fn()
	if !IsFull(err) {
		return err
	}

	s.db.space.waitingWrites.Add(1)
	defer s.db.space.stopWaiting()
	err = s.meta.opt.retryIfFull(func() error {
		if s.db.check() != nil {
			return errFailed
		}
		return fn()
	})
	s.meta.opt.abandoned.Store(IsFull(err))
	return err
}

// Create returns a file that gives up on a full disk if it is for a compaction, and otherwise one
// that waits for space. Without Options.OnFull, a full disk fails the store instead.
func (s spaceFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == flushCategory {
		s.yieldToCompaction()
	}
	if s.meta.opt.OnFull == nil {
		return s.FS.Create(name, category)
	}

	if category == compactionCategory {
		f, err := s.FS.Create(name, category)
		if err != nil {
			return nil, wrapStarved(err)
		}
		return outputFile{File: f, fs: s}, nil
	}

	var f vfs.File
	err := s.retry(func() (err error) {
		f, err = s.FS.Create(name, category)
		return err
	})
	if err != nil {
		return nil, err
	}
	if category == flushCategory {
		return flushFile{waitingFile{File: f, fs: s}}, nil
	}
	return waitingFile{File: f, fs: s}, nil
}

// yieldToCompaction lets the running compaction finish before a flush, if level 0 has reached
// stallSublevels, or if the disk has less free space than Options.KeptFree.
func (s spaceFS) yieldToCompaction() {
	if !s.db.opened.Load() {
		return
	}
	s.db.checkBacklog() // after damage, there is no compaction to wait for

	farBehind := s.db.Metrics().Levels[0].Sublevels >= stallSublevels
	compactionGoesFirst := farBehind || s.freeBelow(s.meta.opt.KeptFree())
	if !compactionGoesFirst {
		return
	}

	usage := &s.db.space
	usage.waitingWrites.Add(1)
	defer usage.stopWaiting()

	endedBefore := usage.compactionsEnded.Load()
	_ = usage.changes.Until(context.Background(), func() bool {
		noneRunning := usage.compactionsBegun.Load() == endedBefore
		return noneRunning || usage.compactionsEnded.Load() > endedBefore
	})
}

// freeBelow reports whether the host is known to have fewer free bytes than given.
func (s spaceFS) freeBelow(bytes uint64) bool {
	free, _, err := space(s.meta.dir)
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

// flushFile is a table that a flush writes. Some file systems find out only in a sync that they
// have no space. A failed sync must not be repeated, but Pebble writes the whole table again, at
// once and forever. So the sync calls Options.OnFull, which delays the next attempt or ends them.
type flushFile struct{ waitingFile }

// SyncData is the sync with which Pebble finishes a table.
func (f flushFile) SyncData() error { return f.awaitSpace(f.File.SyncData()) }

// SyncTo is the sync that Pebble makes while it writes a table.
func (f flushFile) SyncTo(length int64) (fullSync bool, err error) {
	fullSync, err = f.File.SyncTo(length)
	return fullSync, f.awaitSpace(err)
}

// awaitSpace calls Options.OnFull once if err means that the host is out of space. It returns err,
// together with any error of OnFull.
func (f flushFile) awaitSpace(err error) error {
	if !IsFull(err) {
		return err
	}

	f.fs.db.space.waitingWrites.Add(1)
	defer f.fs.db.space.stopWaiting()
	waitErr := f.fs.meta.opt.OnFull(err)
	f.fs.meta.opt.abandoned.Store(waitErr != nil)
	return errors.Join(waitErr, err)
}

// outputFile is a table that a compaction writes.
type outputFile waitingFile

// Write ends the compaction with errStarved rather than take the space that flushes need.
func (f outputFile) Write(b []byte) (int, error) {
	size := uint64(len(b))
	total := f.fs.db.space.outputBytes.Add(size)
	checkDue := total%checkBytes < size // the total has crossed a multiple of checkBytes
	if checkDue && f.fs.freeBelow(flushReserveBytes) {
		return 0, wrapStarved(unix.ENOSPC)
	}

	n, err := f.File.Write(b)
	return n, wrapStarved(err)
}

// SyncData ends the compaction with errStarved if the host reports a lack of space only now.
func (f outputFile) SyncData() error { return wrapStarved(f.File.SyncData()) }

// SyncTo is like SyncData.
func (f outputFile) SyncTo(length int64) (fullSync bool, err error) {
	fullSync, err = f.File.SyncTo(length)
	return fullSync, wrapStarved(err)
}

// wrapStarved wraps err in errStarved if it means that the host is out of space.
func wrapStarved(err error) error {
	if IsFull(err) {
		return fmt.Errorf("%w: %w", errStarved, err)
	}
	return err
}
