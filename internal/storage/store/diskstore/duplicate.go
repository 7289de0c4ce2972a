package diskstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// Duplicate copies the objects of a store to another directory while the store is in use.
//
// The store repeats each change on the duplicate, whether or not that object has been copied. So
// one pass suffices however fast clients write, and nothing is left to copy when the store closes.
// Tracking the changed ranges instead would take memory without bound, and might never catch up.
//
// Changes are repeated in order and in the background, under the lock under which the pass reads
// and writes a piece of that object. Either the pass has seen a change, or the repetition comes
// after it. A late repetition may undo what the pass has seen, but only until the next ones.
//
// A failure of the duplicate never reaches the store's callers. It only ends the duplicate. So does
// a disk that hangs: after duplicateTimeout, or after StallTimeout while the queue is full. Another
// Duplicate in the same directory then continues the work (resume.go).
type Duplicate struct {
	// StartsOver keeps the store from recording changes, so that no later Duplicate can continue
	// this one. It must be set before RepeatOn.
	StartsOver bool

	// source supplies the paths of the originals. It has no open files.
	source   *objects
	target   *objects
	progress *changeMap     // of the target
	locks    [64]wait.Mutex // by the ID of the object
	working  sync.WaitGroup // see locked
	err      atomic.Pointer[error]
	// writeProgress is the target's WriteProgress. showsSyncs means that it changes during a sync.
	writeProgress func() uint64
	showsSyncs    bool

	mu          sync.Mutex
	queue       []repetition // each stays until it has been made
	queuedBytes int
	repeated    atomic.Uint64 // the changes that have left the queue; changed under mu
	advanced    wait.Changes  // signaled when one has, and when the duplicate fails

	// The pass owns the remaining fields.
	buffer        []byte
	unsyncedBytes int64
	earlier       changes  // progress as it was when the pass began
	reached       position // how far this pass has come
}

// repetition is a change that has yet to be made on a duplicate.
type repetition struct {
	span   objectSpan
	bytes  int // what it counts for in the queue
	change func(*objects) error
}

// ObjectNames lists what a Duplicate stands in for in the directory of a store.
var ObjectNames = []string{ObjectsDir, trashDir, chunksFile}

const (
	// duplicateStepBytes limits how long a change waits for the pass.
	duplicateStepBytes = 1 << 20
	// duplicateSyncBytes is how much the pass writes between two syncs, so that other users of that
	// disk never wait behind much. Each step counts as at least duplicateMinCost.
	duplicateSyncBytes = 16 << 20
	duplicateMinCost   = 16 << 10
	// duplicateTimeout is generous, because no client waits for it.
	duplicateTimeout = 30 * time.Second
	// duplicateQueueBytes bridges the pauses of the target. Once that much is queued, clients wait
	// for each change to be repeated.
	duplicateQueueBytes = 32 << 20
	// clientsTimeout is how long clients wait for a target that completes no write. Giving up costs
	// little, but a disk that is only slow must be able to finish a move while clients write.
	clientsTimeout = time.Second
	// blindFactor lengthens that on a file system such as ZFS, on which a slow sync cannot be told
	// from a hang.
	blindFactor = 5
	// duplicateKeptFree is the space that a reservation leaves free on the target.
	duplicateKeptFree = 128 << 20
)

var (
	errDuplicateClosed = errors.New("store: the duplicate is closed")
	errDuplicateStalls = errors.New("the copying has held up clients without any progress, so a disk may be hung")
	errDuplicateHangs  = fmt.Errorf("one of the two disks has not responded for %v", duplicateTimeout)
)

// NewDuplicate creates a duplicate in targetDir of the store in sourceDir. If that store is open,
// the caller must pass the result to Disk.RepeatOn before calling CopyAll. Any earlier duplicate in
// targetDir, of whichever store, must have been closed.
func NewDuplicate(sourceDir, targetDir string) (*Duplicate, error) {
	bits, err := readChunkBits(sourceDir)
	if err != nil {
		return nil, err
	}

	target, err := openObjects(targetDir, progressFile, Options{OpenFiles: 64, DirtyBytes: duplicateSyncBytes})
	if err != nil {
		return nil, err
	}
	target.expectsReads = func() bool { return false }
	progress, err := openProgress(targetDir)
	if err != nil {
		return nil, errors.Join(err, target.close())
	}

	source := &objects{root: filepath.Join(sourceDir, ObjectsDir), offsetBits: bits}
	return &Duplicate{
		source: source, target: target, progress: progress,
		writeProgress: target.WriteProgress, showsSyncs: target.host.completedWrites() != 0,
	}, nil
}

// RepeatOn makes the store repeat all changes to objects on a duplicate, until that is closed. Any
// earlier duplicate fails. From now on until ForgetChanges, the store also records which regions
// change, even after it has been opened again.
func (d *Disk) RepeatOn(duplicate *Duplicate) {
	var err error
	if duplicate.StartsOver {
		err = d.ForgetChanges()
	} else {
		err = d.tracker.start(duplicate.progress.id)
	}
	if err != nil {
		duplicate.fail(err)
	}

	if earlier := d.duplicate.Swap(duplicate); earlier != nil {
		earlier.fail(errors.New("store: another duplicate has taken the place of this one"))
	}
}

// repeat records a change that has been made, and queues it for the duplicate, if there is one.
// change must not refer to memory that is reused.
func (d *Disk) repeat(span objectSpan, change func(*objects) error) {
	if duplicate := d.noteChange(span); duplicate != nil {
		duplicate.enqueue(repetition{span: span, bytes: duplicateMinCost, change: change})
	}
}

// repeatWrite is like repeat for a write, whose data it copies.
func (d *Disk) repeatWrite(id uint64, off int64, data []byte) {
	span := objectSpan{id: id, off: off, length: int64(len(data))}
	duplicate := d.noteChange(span)
	if duplicate == nil {
		return
	}

	kept := slices.Clone(data)
	write := func(o *objects) error { return o.WriteObject(id, off, kept) }
	duplicate.enqueue(repetition{span: span, bytes: max(len(kept), duplicateMinCost), change: write})
}

// enqueue adds a change to the queue once that has room, unless the duplicate fails.
func (d *Duplicate) enqueue(change repetition) {
	// Counting the checks keeps a pause of the whole process from looking like a hang.
	const checks = 10
	var position uint64
	for idle := 0; idle <= checks; {
		advanced := d.advanced.Next()
		if settled := d.tryEnqueue(change); settled {
			return
		}

		select {
		case <-advanced:
		case <-time.After(d.StallTimeout() / checks):
			idle++
			if now := d.Progress(); now != position {
				position = now
				idle = 1
			}
		}
	}
	d.fail(errDuplicateStalls)
}

// StallTimeout returns how long Progress may stay the same while clients wait for the queue.
func (d *Duplicate) StallTimeout() time.Duration {
	if d.showsSyncs {
		return clientsTimeout
	}
	return blindFactor * clientsTimeout
}

// tryEnqueue returns false if the change must wait for room.
func (d *Duplicate) tryEnqueue(change repetition) (settled bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.Err() != nil {
		return true
	}
	if d.queuedBytes >= duplicateQueueBytes {
		return false
	}

	d.queue = append(d.queue, change)
	d.queuedBytes += change.bytes
	if len(d.queue) == 1 {
		d.working.Go(d.repeatQueued)
	}
	return true
}

// repeatQueued makes the queued changes until none is left. After a failure, it only drops them.
func (d *Duplicate) repeatQueued() {
	d.mu.Lock()
	defer d.mu.Unlock()

	for len(d.queue) > 0 {
		next := d.queue[0]
		d.mu.Unlock()
		d.awaitWriteback()
		_ = d.locked(next.span.id, func() error { return d.repeatOne(next) }) // Sync reports it
		d.mu.Lock()

		d.queue[0] = repetition{} // The array must not keep the data alive.
		d.queue = d.queue[1:]
		d.queuedBytes -= next.bytes
		d.repeated.Add(1)
		d.advanced.Signal()
	}
}

func (d *Duplicate) repeatOne(next repetition) error {
	if err := d.progress.mark(next.span); err != nil {
		return err
	}
	return next.change(d.target)
}

// awaitWriteback keeps the repetitions at the pace of the target.
func (d *Duplicate) awaitWriteback() {
	if d.Err() != nil || !d.target.writeback.holds.Load() {
		return
	}

	limited, cancel := context.WithTimeout(context.Background(), duplicateTimeout)
	defer cancel()
	d.target.writeback.await(limited)
	if limited.Err() != nil {
		d.fail(errDuplicateHangs)
	}
}

// awaitQueued returns when the changes that are now queued have been made, or the duplicate fails.
func (d *Duplicate) awaitQueued() error {
	d.mu.Lock()
	last := d.repeated.Load() + uint64(len(d.queue))
	d.mu.Unlock()

	// The wait needs no limit, because each change has one.
	_ = d.advanced.Until(context.Background(), func() bool { return d.repeated.Load() >= last || d.Err() != nil })
	return d.Err()
}

// Progress returns a number that changes while the target makes progress. It never waits for the
// disk, and may be called after Close.
func (d *Duplicate) Progress() uint64 { return d.repeated.Load() + d.writeProgress() }

// AwaitWriteback waits briefly if the writes to objects are too far ahead of the disk. A writer
// that calls it after each write goes at the disk's pace, which bounds the time of SyncObjects.
func (d *Disk) AwaitWriteback(ctx context.Context) { d.writeback.await(ctx) }

// WritebackIsBehind reports whether AwaitWriteback would wait. It is cheap.
func (d *Disk) WritebackIsBehind() bool { return d.writeback.holds.Load() }

// noteChange marks a span in the change map, and returns the duplicate on which to repeat the
// change, or nil. In this order, a new duplicate either finds the mark or gets the change.
func (d *Disk) noteChange(span objectSpan) *Duplicate {
	d.updateChanges(func(changes *changeMap) error { return changes.mark(span) })
	if duplicate := d.duplicate.Load(); duplicate != nil && duplicate.Err() == nil {
		return duplicate
	}
	return nil
}

// locked runs work under the lock of an object, unless the duplicate has failed. An error of work
// fails it. After an error, work may still be running, but what it writes no longer matters.
func (d *Duplicate) locked(id uint64, work func() error) error {
	lock := &d.locks[id%uint64(len(d.locks))]
	lock.Lock()
	defer lock.Unlock()

	if err := d.Err(); err != nil {
		return err
	}

	// A system call cannot be interrupted, so another goroutine makes it.
	done := make(chan error, 1)
	d.working.Go(func() { done <- work() })
	timeout := time.NewTimer(duplicateTimeout)
	defer timeout.Stop()

	err := errDuplicateHangs
	select {
	case err = <-done:
	case <-timeout.C:
	}
	if err != nil {
		d.fail(err)
	}
	return err
}

func (d *Duplicate) fail(err error) {
	d.err.CompareAndSwap(nil, &err)
	d.advanced.Signal()
}

// Err returns the error with which the duplicate has failed, or nil.
func (d *Duplicate) Err() error {
	if err := d.err.Load(); err != nil {
		return *err
	}
	return nil
}

// Pacer runs one step of a copy, and may delay or refuse it. It chooses the most bytes that step
// may copy, and step returns how many it has.
type Pacer = func(step func(limit int64) (int64, error)) error

// CopyAll copies the objects, with their holes and reservations. If an original cannot be read, the
// error wraps store.ErrUnreadable.
func (d *Duplicate) CopyAll(pace Pacer) error {
	d.buffer = make([]byte, duplicateStepBytes)
	if err := d.resume(); err != nil {
		return err
	}
	if err := d.removeOrphans(pace); err != nil {
		return err
	}

	var copyErr error
	listErr := d.source.ListObjects(func(id uint64) bool {
		copyErr = d.copyObject(id, pace)
		return copyErr == nil
	})
	if err := errors.Join(listErr, copyErr); err != nil {
		return err
	}
	if err := d.checkSource(); err != nil {
		return err
	}
	d.reached = endOfPass
	return nil
}

// checkSource tells a disk that was unmounted from one whose objects were removed.
func (d *Duplicate) checkSource() error {
	if _, err := os.Stat(d.source.root); err != nil {
		return fmt.Errorf("store: the originals have disappeared: %w", err)
	}
	return nil
}

func (d *Duplicate) copyObject(id uint64, pace Pacer) error {
	var parts []chunkCursor
	err := d.paced(pace, id, func() (err error) {
		parts, err = d.planObject(id)
		return err
	})
	if err != nil {
		return err
	}

	for _, cursor := range parts {
		for !cursor.done {
			if err := pace(func(limit int64) (int64, error) { return d.step(&cursor, limit) }); err != nil {
				return err
			}
			if d.unsyncedBytes < duplicateSyncBytes {
				continue
			}
			if err := d.Sync(); err != nil {
				return err
			}
		}
	}
	d.reached = positionAt(id, math.MaxInt64)
	return nil
}

// chunkCursor is the position of the pass within a part of a host file.
type chunkCursor struct {
	key fileKey
	// The part ends at end, but at most at the size that the file had when the pass reached it.
	// What is appended later is repeated anyway, and the pass must not chase it.
	off, end int64
	// hole is where the data at off was last seen to end. Finding that can mean a walk of all
	// extents.
	hole int64

	clears      bool // the copy may have outdated data where the part has holes
	last        bool // no other part of the file follows
	begun, done bool
}

// step copies the next piece of a host file. It opens the file anew, because the object may have
// been removed or replaced since the last step.
func (d *Duplicate) step(cursor *chunkCursor, limit int64) (int64, error) {
	var copied int64
	err := d.locked(cursor.key.id, func() error {
		original, err := vfs.Await(func() (*os.File, error) {
			return os.OpenFile(d.source.path(cursor.key), os.O_RDONLY|unix.O_NOFOLLOW, 0)
		})
		if isNotExist(err) {
			cursor.done = true
			return d.checkSource()
		}
		if err != nil {
			return store.Unreadable("open an object", err)
		}
		defer original.Close()

		info, err := original.Stat()
		if err != nil {
			return store.Unreadable("examine an object", err)
		}
		if err := d.beginPart(cursor, info.Size()); err != nil {
			return err
		}

		copied, err = d.copyPiece(original, cursor, min(limit, duplicateStepBytes))
		cursor.done = cursor.off >= cursor.end
		if err != nil || !cursor.done || !cursor.last {
			return err
		}
		return d.copyShape(original, cursor.key, info.Size())
	})
	if err != nil {
		return 0, err
	}

	d.unsyncedBytes += max(copied, duplicateMinCost)
	d.reached = positionAt(cursor.key.id, d.start(cursor.key)+min(cursor.off, cursor.end))
	return copied, nil
}

// beginPart prepares for copying a part of a host file that now has the given size, unless that has
// been done.
func (d *Duplicate) beginPart(cursor *chunkCursor, size int64) error {
	if cursor.begun {
		return nil
	}
	cursor.begun = true
	cursor.end = min(cursor.end, size)

	if !cursor.clears || cursor.off >= cursor.end {
		return nil
	}
	return d.target.PunchObject(cursor.key.id, cursor.off, cursor.end-cursor.off)
}

// start returns the offset within its object at which a host file of the source begins. The target
// may divide objects differently.
func (d *Duplicate) start(key fileKey) int64 { return int64(key.chunk) << d.source.offsetBits }

// copyPiece copies the data that follows the cursor, up to the next hole, and advances the cursor.
func (d *Duplicate) copyPiece(original *os.File, cursor *chunkCursor, limit int64) (int64, error) {
	from, err := original.Seek(cursor.off, unix.SEEK_DATA)
	onlyHoleIsLeft := errors.Is(err, unix.ENXIO) || (err == nil && from >= cursor.end)
	if onlyHoleIsLeft {
		cursor.off = cursor.end
		return 0, nil
	}
	if err == nil && from >= cursor.hole {
		cursor.hole, err = original.Seek(from, unix.SEEK_HOLE)
	}
	if errors.Is(err, unix.ENXIO) { // the file has just been shortened
		cursor.off = cursor.end
		return 0, nil
	}
	if err != nil {
		return 0, store.Unreadable("find the data of an object", err)
	}

	// A concurrent change may have shortened the piece. That change has yet to be repeated.
	piece := d.buffer[:min(limit, cursor.hole-from, cursor.end-from)]
	length, err := original.ReadAt(piece, from)
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, store.Unreadable(fmt.Sprintf("read object %x", cursor.key.id), err)
	}

	cursor.off = from + int64(length)
	return int64(length), d.target.WriteObject(cursor.key.id, d.start(cursor.key)+from, piece[:length])
}

// copyShape gives the copy of a host file the length and the reserved space of the original.
func (d *Duplicate) copyShape(original *os.File, key fileKey, size int64) error {
	extend := func(f *file, lastByte, _ int64) error {
		var stat unix.Stat_t
		if err := unix.Fstat(f.fd, &stat); err != nil || stat.Size > lastByte {
			return err
		}
		return vfs.IgnoringEINTR(func() error { return unix.Ftruncate(f.fd, lastByte+1) })
	}
	if size > 0 {
		if err := d.target.change(key.id, d.start(key)+size-1, 1, true /* create */, extend); err != nil {
			return fmt.Errorf("store: extend object %x: %w", key.id, err)
		}
	}

	// A reservation is kept where both file systems allow it, as in AllocateObject.
	extents, _ := extentsIn(int(original.Fd()), 0, d.source.chunkSize())
	for _, extent := range extents {
		if extent.flags&extentUnwritten == 0 {
			continue
		}
		err := d.target.allocate(key.id, d.start(key)+extent.logical, extent.length, duplicateKeptFree)
		if err != nil {
			return err
		}
	}
	return nil
}

// Sync makes the duplicate durable, and returns an error if it has missed a change.
func (d *Duplicate) Sync() error {
	d.unsyncedBytes = 0
	if err := d.awaitQueued(); err != nil {
		return err
	}
	if err := d.target.SyncObjects(context.Background()); err != nil {
		return err
	}

	// The position needs no sync of its own, because an earlier one is true too.
	return errors.Join(d.progress.advance(d.reached), d.Err())
}

// Close ends the repetition of changes, and leaves the files in place. It must be called once, and
// not during CopyAll or Sync.
func (d *Duplicate) Close() error {
	// Under the lock, the failure keeps any further goroutine from being started for the queue.
	d.mu.Lock()
	d.fail(errDuplicateClosed)
	d.mu.Unlock()
	for id := range uint64(len(d.locks)) {
		_ = d.locked(id, nil) // it only waits for a change that is being repeated
	}
	d.working.Wait()

	// The store may keep its pointer to d.
	d.buffer = nil
	d.earlier.bitmap = nil
	d.progress.bitmap = nil
	return errors.Join(d.target.close(), d.progress.file.Close())
}
