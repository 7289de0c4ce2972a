package diskstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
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
// A change is repeated after it was made, and under the lock under which the pass reads and writes
// a piece of that object. Either the pass has seen the change, or the repetition comes after it.
//
// A failure of the duplicate never reaches the store's callers. It only ends the duplicate. So does
// a disk that hangs, after it has held up a change for duplicateTimeout.
type Duplicate struct {
	// source supplies the paths of the originals. It has no open files.
	source  *objects
	target  *objects
	locks   [64]wait.Mutex // by the ID of the object
	working sync.WaitGroup // see locked
	err     atomic.Pointer[error]

	// The pass owns the remaining fields.
	buffer        []byte
	unsyncedBytes int64
}

// ObjectNames lists what a Duplicate stands in for in the directory of a store.
var ObjectNames = []string{"objects", "trash", chunksFile}

const (
	// duplicateStepBytes limits how long a change waits for the pass.
	duplicateStepBytes = 1 << 20
	// duplicateSyncBytes is how much the pass writes between two syncs, so that other users of that
	// disk never wait behind much. Each step counts as at least duplicateMinCost.
	duplicateSyncBytes = 16 << 20
	duplicateMinCost   = 16 << 10
	// duplicateTimeout is generous, because a failure may cost days of copying.
	duplicateTimeout = 30 * time.Second
	// duplicateKeptFree is the space that a reservation leaves free on the target.
	duplicateKeptFree = 128 << 20
)

var (
	errDuplicateClosed = errors.New("store: the duplicate is closed")
	errDuplicateHangs  = fmt.Errorf("one of the two disks has not responded for %v", duplicateTimeout)
)

// NewDuplicate creates an empty duplicate in targetDir of the store in sourceDir. If that store is
// open, the caller must pass the result to Disk.RepeatOn before calling CopyAll.
func NewDuplicate(sourceDir, targetDir string) (*Duplicate, error) {
	bits, err := readChunkBits(sourceDir)
	if err != nil {
		return nil, err
	}

	target, err := openObjects(targetDir, Options{OpenFiles: 64, DirtyBytes: duplicateSyncBytes})
	if err != nil {
		return nil, err
	}
	target.expectsReads = func() bool { return false }

	source := &objects{root: filepath.Join(sourceDir, "objects"), offsetBits: bits}
	return &Duplicate{source: source, target: target}, nil
}

// RepeatOn makes the store repeat all changes to objects on a duplicate, until that is closed. Any
// earlier duplicate fails.
func (d *Disk) RepeatOn(duplicate *Duplicate) {
	if earlier := d.duplicate.Swap(duplicate); earlier != nil {
		earlier.fail(errors.New("store: another duplicate has taken the place of this one"))
	}
}

// repeat makes a change on the duplicate, if there is one.
func (d *Disk) repeat(id uint64, change func(*objects) error) {
	if duplicate := d.liveDuplicate(); duplicate != nil {
		_ = duplicate.locked(id, func() error { return change(duplicate.target) }) // Sync reports it
	}
}

// AwaitWriteback waits briefly if the writes to objects are too far ahead of the disk. A writer
// that calls it after each write goes at the disk's pace, which bounds the time of SyncObjects.
func (d *Disk) AwaitWriteback(ctx context.Context) {
	d.writeback.await(ctx)

	duplicate := d.liveDuplicate()
	if duplicate == nil || !duplicate.target.writeback.holds.Load() {
		return
	}
	limited, cancel := context.WithTimeout(ctx, duplicateTimeout)
	defer cancel()
	duplicate.target.writeback.await(limited)
	if limited.Err() != nil && ctx.Err() == nil {
		duplicate.fail(errDuplicateHangs)
	}
}

// WritebackIsBehind reports whether AwaitWriteback would wait. It is cheap.
func (d *Disk) WritebackIsBehind() bool {
	duplicate := d.liveDuplicate()
	return d.writeback.holds.Load() || (duplicate != nil && duplicate.target.writeback.holds.Load())
}

// liveDuplicate returns the duplicate on which changes are repeated, or nil.
func (d *Disk) liveDuplicate() *Duplicate {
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

func (d *Duplicate) fail(err error) { d.err.CompareAndSwap(nil, &err) }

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

	var copyErr error
	listErr := d.source.ListObjects(func(id uint64) bool {
		copyErr = d.copyObject(id, pace)
		return copyErr == nil
	})
	if err := errors.Join(listErr, copyErr); err != nil {
		return err
	}
	return d.checkSource()
}

// checkSource tells a disk that was unmounted from one whose objects were removed.
func (d *Duplicate) checkSource() error {
	if _, err := os.Stat(d.source.root); err != nil {
		return fmt.Errorf("store: the originals have disappeared: %w", err)
	}
	return nil
}

func (d *Duplicate) copyObject(id uint64, pace Pacer) error {
	extra, err := d.source.extraChunks(id)
	if err != nil {
		return err
	}

	for _, chunk := range append([]uint32{0}, extra...) {
		cursor := chunkCursor{key: fileKey{id: id, chunk: chunk}}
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
	return nil
}

// chunkCursor is the position of the pass within a host file.
type chunkCursor struct {
	key fileKey
	off int64
	// end is the size that the file had when the pass reached it. What is appended later is
	// repeated anyway, and the pass must not chase it.
	end int64
	// hole is where the data at off was last seen to end. Finding that can mean a walk of all
	// extents.
	hole int64
	done bool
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
		if cursor.off == 0 {
			cursor.end = info.Size()
		}

		copied, err = d.copyPiece(original, cursor, min(limit, duplicateStepBytes))
		if err != nil || cursor.off < cursor.end {
			return err
		}
		cursor.done = true
		return d.copyShape(original, cursor.key, info.Size())
	})
	if err != nil {
		return 0, err
	}

	d.unsyncedBytes += max(copied, duplicateMinCost)
	return copied, nil
}

// start returns the offset within its object at which a host file of the source begins. The target
// may divide objects differently.
func (d *Duplicate) start(key fileKey) int64 { return int64(key.chunk) << d.source.offsetBits }

// copyPiece copies the data that follows the cursor, up to the next hole, and advances the cursor.
func (d *Duplicate) copyPiece(original *os.File, cursor *chunkCursor, limit int64) (int64, error) {
	from, err := original.Seek(cursor.off, unix.SEEK_DATA)
	if err == nil && from >= cursor.hole {
		cursor.hole, err = original.Seek(from, unix.SEEK_HOLE)
	}
	if errors.Is(err, unix.ENXIO) { // only a hole is left
		cursor.off = cursor.end
		return 0, nil
	}
	if err != nil {
		return 0, store.Unreadable("find the data of an object", err)
	}

	// A concurrent change may have shortened the piece. That change has yet to be repeated.
	piece := d.buffer[:min(limit, cursor.hole-from)]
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
	if err := d.target.SyncObjects(context.Background()); err != nil {
		return err
	}
	return d.Err()
}

// Close ends the repetition of changes, and leaves the files in place. It must be called once, and
// not during CopyAll or Sync.
func (d *Duplicate) Close() error {
	d.fail(errDuplicateClosed)
	for id := range uint64(len(d.locks)) {
		_ = d.locked(id, nil) // it only waits for a change that is being repeated
	}
	d.working.Wait()
	d.buffer = nil // the store may keep its pointer to d
	return d.target.close()
}
