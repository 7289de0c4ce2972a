package diskstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/vfs"
)

// Dirty data is counted in runs, because each costs the disk a request. A run is a sequence of
// dirty pages within one region of a file.
const (
	pageBytes        = 4 << 10
	dirtyRegionPages = 64
	dirtyRegionBytes = dirtyRegionPages * pageBytes

	// writebackBytes is how much is written between two passes if the log shares the disk.
	writebackBytes = 1 << 20
	// maxDirtyRuns take a hard disk about half a minute. Beyond them, writers are slowed down.
	maxDirtyRuns = 4096
	// fewRegions take a hard disk a few seconds however many runs they have, because a region is
	// smaller than a track.
	fewRegions = 256
)

// A step has as many runs as the disk writes in stepTime. The upper limits bound the first step
// after cheap runs have given way to scattered ones.
const (
	stepTime        = 50 * time.Millisecond
	minStepRuns     = 8
	maxLazyStepRuns = 64
	maxStepRuns     = 256
)

// writeback passes dirty pages to the disk in short steps, in the order of files and offsets.
//
// Left alone, the page cache takes scattered writes a thousand times as fast as a hard disk. The
// next sync would then take many minutes and could not be interrupted, and reads and the log's
// flushes would wait behind it. So writeback keeps the disk's queue short, slows down writers that
// are too far ahead (await), and leaves little for a sync to do (drain).
//
// Its counts are estimates, since the kernel also writes pages. Durability rests on the sync alone.
type writeback struct {
	// write returns when the ranges have reached the disk.
	write func(ranges []fileRange)
	// lazy means that the log is on another disk. Pages then stay dirty for as long as the limits
	// allow, so that later writes can replace or join them.
	lazy     bool
	maxPages int

	worker  sync.WaitGroup
	changes wait.Changes // signaled after each step, and when a limit is lifted
	holds   atomic.Bool  // writers must wait; it spares them the lock

	mu          sync.Mutex
	dirty       map[dirtyRegion]uint64 // a bit for each page
	runs, pages int                    // in dirty
	pass        []dirtyRegion          // what is left of the current pass
	freshBytes  int                    // written since that pass began
	stepRuns    int
	// creditRuns is what writers may add beyond a limit. They get half of each step, so they never
	// stand still, and the excess still shrinks.
	creditRuns  int
	writtenRuns int // ever
	// draining is set during drain, and syncing from then until endSync.
	draining, syncing bool
	running, closed   bool
	stepWanted        bool // see WriteBackNow
}

// dirtyRegion identifies dirtyRegionBytes of a host file.
type dirtyRegion struct {
	key    fileKey
	number int64
}

func compareRegions(a, b dirtyRegion) int {
	return cmp.Or(
		cmp.Compare(a.key.id, b.key.id), cmp.Compare(a.key.chunk, b.key.chunk), cmp.Compare(a.number, b.number))
}

// fileRange is the bytes [off, end) of a host file.
type fileRange struct {
	key      fileKey
	off, end int64
}

// countRuns returns the number of sequences of set bits.
func countRuns(pages uint64) int { return bits.OnesCount64(pages &^ (pages << 1)) }

func (w *writeback) init(write func([]fileRange), lazy bool, maxBytes int) {
	w.write = write
	w.lazy = lazy
	w.maxPages = maxBytes / pageBytes
	w.dirty = map[dirtyRegion]uint64{}
	w.stepRuns = 2 * minStepRuns
}

// add records a write to the page cache. It never waits for the disk.
func (w *writeback) add(key fileKey, off int64, bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	end := (off + int64(bytes) + pageBytes - 1) / pageBytes
	for page := off / pageBytes; page < end; {
		first := page % dirtyRegionPages
		count := min(end-page, dirtyRegionPages-first)
		written := uint64(math.MaxUint64) >> (dirtyRegionPages - count) << first

		at := dirtyRegion{key: key, number: page / dirtyRegionPages}
		before := w.dirty[at]
		w.dirty[at] = before | written
		addedRuns := countRuns(before|written) - countRuns(before)
		w.runs += addedRuns
		w.creditRuns -= addedRuns
		w.pages += bits.OnesCount64(written &^ before)
		page += count
	}

	w.freshBytes += max(bytes, pageBytes) // even a single byte dirties a page
	w.updateLocked()
}

// updateLocked acts on a change of the counts or the limits.
func (w *writeback) updateLocked() {
	w.holds.Store(w.creditRuns <= 0 && w.overLimitLocked() && !w.closed)
	if !w.running && w.dueLocked() {
		w.running = true
		w.worker.Go(w.run)
	}
}

// exceedsLocked reports whether more than the given runs are dirty. Writes that stay within
// fewRegions are exempt, unless the log would wait behind them.
func (w *writeback) exceedsLocked(runs int) bool {
	return w.runs > runs && (!w.lazy || len(w.dirty) > fewRegions)
}

// syncRunsLocked returns the number of runs that may be left to a sync.
func (w *writeback) syncRunsLocked() int { return 2 * w.stepRuns }

func (w *writeback) overLimitLocked() bool {
	limit := maxDirtyRuns
	if w.syncing {
		limit = w.syncRunsLocked()
	}
	return w.pages > w.maxPages || w.exceedsLocked(limit)
}

// dueLocked reports whether the worker has a step to do.
func (w *writeback) dueLocked() bool {
	switch {
	case w.closed || len(w.dirty) == 0:
		return false
	case w.draining || w.stepWanted || w.overLimitLocked():
		return true
	case w.lazy:
		return w.pages > w.maxPages/4 || w.exceedsLocked(maxDirtyRuns/2)
	default:
		return len(w.pass) > 0 || w.freshBytes >= writebackBytes
	}
}

// run is the worker. It ends when no step is due.
func (w *writeback) run() {
	w.mu.Lock()
	defer w.mu.Unlock()

	for w.dueLocked() {
		ranges, runs := w.takeStepLocked()
		w.stepWanted = false
		w.mu.Unlock()
		began := time.Now()
		w.write(ranges)
		took := time.Since(began)
		w.mu.Lock()

		w.resizeLocked(runs, took)
		w.writtenRuns += runs
		w.creditRuns = max(runs/2, 1)
		w.updateLocked()
		w.changes.Signal()
	}
	w.running = false
	w.changes.Signal()
}

// takeStepLocked removes the next step from the dirty pages, of which there must be some.
func (w *writeback) takeStepLocked() (ranges []fileRange, runs int) {
	if len(w.pass) == 0 {
		w.pass = slices.SortedFunc(maps.Keys(w.dirty), compareRegions)
		w.freshBytes = 0
	}

	// One range for each file saves system calls. It includes what has been written to its gaps
	// since the pass began, so only a fast disk can afford it.
	bridgesGaps := w.stepRuns == maxStepRuns

	for len(w.pass) > 0 && runs < w.stepRuns {
		next := w.pass[0]
		w.pass = w.pass[1:]
		runs += countRuns(w.dirty[next])
		w.pages -= bits.OnesCount64(w.dirty[next])
		delete(w.dirty, next)

		off := next.number * dirtyRegionBytes
		last := len(ranges) - 1
		if last >= 0 && ranges[last].key == next.key && (ranges[last].end == off || bridgesGaps) {
			ranges[last].end = off + dirtyRegionBytes
		} else {
			ranges = append(ranges, fileRange{key: next.key, off: off, end: off + dirtyRegionBytes})
		}
	}
	w.runs -= runs
	return ranges, runs
}

// resizeLocked adapts the size of steps to the time that the last one took.
func (w *writeback) resizeLocked(runs int, took time.Duration) {
	limit := maxStepRuns
	if w.lazy {
		limit = maxLazyStepRuns
	}

	switch {
	case took > stepTime:
		affordable := int(time.Duration(runs) * stepTime / took)
		w.stepRuns = max(min(affordable, w.stepRuns), minStepRuns)
	case runs >= w.stepRuns:
		w.stepRuns = min(w.stepRuns+w.stepRuns/4, limit)
	}
}

// await waits while writers are held, but only for one step, because those that never wait may use
// up the credit of each.
func (w *writeback) await(ctx context.Context) {
	changed := w.changes.Next()
	if w.holds.Load() {
		_ = wait.For(ctx, changed) // the callers check ctx
	}
}

// drain writes until little is left for a sync, and keeps it so until endSync, which must follow.
// It fails only if ctx ends.
func (w *writeback) drain(ctx context.Context) error { return w.changes.Until(ctx, w.beginDrain()) }

// beginDrain returns a function that must be called, at once and after each step, until it reports
// that the drain has ended.
func (w *writeback) beginDrain() (advance func() bool) {
	w.mu.Lock()
	start, initialRuns := w.writtenRuns, w.runs
	w.syncing = true
	w.creditRuns = w.stepRuns / 2
	w.updateLocked()
	w.mu.Unlock()

	return func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()

		// With writers that wait, the work is at most twice initialRuns. Others could go on
		// forever.
		written := w.writtenRuns - start
		caughtUp := w.runs <= w.syncRunsLocked() || (written >= initialRuns && !w.overLimitLocked())
		if !caughtUp && written < 3*initialRuns {
			// The decision to wait must itself start the worker, or no step might ever follow.
			w.draining = true
			w.updateLocked()
			return false
		}

		// The sync writes the rest.
		w.dirty = map[dirtyRegion]uint64{}
		w.pass = nil
		w.runs = 0
		w.pages = 0
		w.draining = false
		w.updateLocked()
		return true
	}
}

// endSync lifts the limit that drain has set.
func (w *writeback) endSync() {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.draining = false
	w.syncing = false
	w.updateLocked()
	w.changes.Signal()
}

// awaitStep waits for the end of the step that is in progress, if any.
func (w *writeback) awaitStep(ctx context.Context) error {
	before, _ := w.progress()
	return w.changes.Until(ctx, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return !w.running || w.writtenRuns != before
	})
}

// progress returns the runs that were ever written, and whether a step or a sync is under way.
func (w *writeback) progress() (runs int, busy bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.writtenRuns, w.running || w.syncing
}

// close ends the worker, and leaves the dirty pages to the kernel.
func (w *writeback) close() {
	w.mu.Lock()
	w.closed = true
	w.updateLocked()
	w.mu.Unlock()
	w.worker.Wait()
}

// WriteBackNow starts a step of writeback even if none is due, and waits for one or until ctx ends.
// A background job thus uses the disk during its own turn, and not in a long burst later.
func (o *objects) WriteBackNow(ctx context.Context) {
	o.mu.Lock()
	stream := o.lastStream
	o.lastStream = fileRange{}
	o.mu.Unlock()

	// The step then also waits for that write, and records its error for the next sync.
	w := &o.writeback
	if stream.end > 0 {
		w.add(stream.key, stream.off, int(stream.end-stream.off))
	}

	w.mu.Lock()
	w.stepWanted = len(w.dirty) > 0
	w.updateLocked()
	w.mu.Unlock()

	_ = w.awaitStep(ctx) // the callers check ctx
}

// writeRanges does one step of writeback. It starts all writes first, so that the disk can merge
// and sort them.
func (o *objects) writeRanges(ranges []fileRange) {
	// If a file cannot be opened, the sync reports that.
	for _, part := range ranges {
		_ = o.withFile(part.key, func(f *file) error {
			o.failSyncs(syncRange(f, part.off, part.end-part.off, unix.SYNC_FILE_RANGE_WRITE))
			return nil
		})
	}

	for _, part := range ranges {
		length := part.end - part.off
		_ = o.withFile(part.key, func(f *file) error {
			// The kernel reports a failed write only once, so the sync would not see it.
			o.failSyncs(syncRange(f, part.off, length, unix.SYNC_FILE_RANGE_WAIT_BEFORE))

			if o.writeback.lazy && length > streamBytes && !o.cachesStreams.Load() {
				_ = unix.Fadvise(f.fd, part.off, length, unix.FADV_DONTNEED) // only saves memory
			}
			return nil
		})
	}
}

// syncRange calls sync_file_range, which flushes nothing. A length of 0 means the rest of the file.
func syncRange(f *file, off, length int64, flags int) error {
	err := vfs.IgnoringEINTR(func() error { return unix.SyncFileRange(f.fd, off, length, flags) })

	// Some sandboxes lack the call or forbid it.
	if err == nil || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, unix.EPERM) {
		return nil
	}
	return fmt.Errorf("store: write back object %x: %w", f.key.id, err)
}
