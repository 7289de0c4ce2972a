package wal

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/storage/vfs"
)

// segment is a file of the log.
type segment struct {
	file vfs.File
	name string // path
	seq  uint64
	salt uint64
	size int64
	// noDirectIO is set if the segment does not support direct I/O. Guarded by Log.writeMu.
	noDirectIO bool

	// guarded by Log.mu:
	firstIndex uint64 // index of locs[0]
	locs       []loc  // the entries in this segment that have not been replaced
	detached   bool   // no longer part of the log; the file's content is arbitrary
}

// lastIndexLocked returns the index of the last entry in s, or 0. Log.mu is held.
func (s *segment) lastIndexLocked() uint64 {
	if len(s.locs) == 0 {
		return 0
	}
	return s.firstIndex + uint64(len(s.locs)) - 1
}

// spare is a former segment awaiting reuse.
type spare struct {
	file vfs.File
	name string
	size int64
}

const (
	segmentSuffix = ".seg"
	prepareName   = "prepare.tmp"
)

// spareSuffix is the name suffix of the files that a Log keeps for reuse; see RemoveSpares.
const spareSuffix = ".spare"

func (l *Log) segmentName(seq uint64) string {
	return path.Join(l.dir, fmt.Sprintf("%016x%s", seq, segmentSuffix))
}

// parseName parses a file name that consists of 16 hex digits followed by suffix.
func parseName(name, suffix string) (uint64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok || len(digits) != 16 {
		return 0, false
	}
	seq, err := strconv.ParseUint(digits, 16, 64)
	return seq, err == nil
}

// prepareResult is the result of preparing a segment.
type prepareResult struct {
	seg *segment
	err error
}

// prepareLoop prepares the requested segments, one at a time.
func (l *Log) prepareLoop() {
	defer close(l.done)
	for seq := range l.requests {
		seg, err := l.prepare(seq)
		l.prepared <- prepareResult{seg: seg, err: err}
	}
}

// requestNext requests the next segment in advance. writeMu must be held unless the Log is not
// shared yet.
func (l *Log) requestNext() {
	if l.requests != nil && !l.nextRequested {
		l.requests <- l.active.seq + 1
		l.nextRequested = true
	}
}

// takePrepared returns the segment after the active one, and waits for it if it is not ready. If a
// preparation that was requested earlier has failed, it tries once more. writeMu must be held.
func (l *Log) takePrepared() (*segment, error) {
	preparesOnDemand := l.requests == nil
	if preparesOnDemand {
		return l.prepare(l.active.seq + 1)
	}

	requestedEarlier := l.nextRequested
	l.requestNext()
	// The flag makes fill stop early, so that the segment is ready sooner.
	l.appendWaiting.Store(true)
	defer l.appendWaiting.Store(false)

	seg, err := l.awaitPrepared()
	failureMayBeOld := err != nil && requestedEarlier
	if failureMayBeOld && l.Err() == nil {
		// Space may have become available since.
		l.requestNext()
		return l.awaitPrepared()
	}
	return seg, err
}

// awaitPrepared waits for the result of requestNext. writeMu is held.
func (l *Log) awaitPrepared() (*segment, error) {
	result := <-l.prepared
	l.nextRequested = false
	return result.seg, result.err
}

// nextSegment syncs the active segment and switches to a new one. A failure to prepare the new
// segment changes nothing. writeMu must be held.
func (l *Log) nextSegment() error {
	l.closeDirect()
	if err := l.erasePartialFrame(); err != nil {
		return err
	}

	seg, err := l.takePrepared()
	if err != nil {
		return fmt.Errorf("wal: prepare segment: %w", err)
	}

	// A frame in the new segment implies that the old segment is fully durable.
	if err := l.sync(); err != nil {
		return errors.Join(err, seg.file.Close())
	}

	l.prevEnd = l.end
	l.active = seg
	l.end = segmentHeaderBytes
	l.syncedEnd = segmentHeaderBytes
	l.needsNewSegment = false

	l.mu.Lock()
	l.segs = append(l.segs, seg)
	l.mu.Unlock()

	l.grow()
	l.requestNext()
	return nil
}

// erasePartialFrame erases any remains of a failed write at the end of the active segment, so that
// recovery cannot find a frame that was never appended. writeMu must be held.
func (l *Log) erasePartialFrame() error {
	if !l.partialFrame || l.end == l.active.size {
		return nil
	}

	// Without its header, recovery does not recognize the rest of the frame.
	length := min(frameHeaderBytes, l.active.size-l.end)
	_, err := l.active.file.WriteVSync([][]byte{zeros[:length]}, l.end)
	if err != nil {
		err = fmt.Errorf("wal: rewrite the end of %s: %w", l.active.name, err)
		if isFull(err) {
			return err
		}
		return l.fail(err)
	}

	l.partialFrame = false
	return nil
}

// prepare creates segment seq from a spare or a new file. When it returns, the header and the name
// are durable.
func (l *Log) prepare(seq uint64) (*segment, error) {
	l.dirMu.Lock()
	defer l.dirMu.Unlock()

	from, err := l.takeSpare()
	if err != nil {
		return nil, err
	}

	header := segmentHeader{seq: seq, salt: l.newSalt(), size: from.size}
	seg := &segment{file: from.file, name: l.segmentName(seq), seq: seq, salt: header.salt, size: header.size}
	if _, err := seg.file.WriteAt(header.encode(), 0); err != nil {
		return nil, errors.Join(err, l.returnSpare(from))
	}
	if err := seg.file.Sync(); err != nil {
		err = l.fail(fmt.Errorf("sync %s: %w", from.name, err))
		return nil, errors.Join(err, seg.file.Close())
	}

	if err := l.fs.Rename(from.name, seg.name); err != nil {
		return nil, errors.Join(err, l.returnSpare(from))
	}
	if err := l.fs.SyncDir(l.dir); err != nil {
		err = l.fail(fmt.Errorf("sync %s: %w", l.dir, err))
		return nil, errors.Join(err, seg.file.Close())
	}
	return seg, nil
}

// returnSpare undoes takeSpare when the disk is too full to continue. dirMu must be held.
func (l *Log) returnSpare(s spare) error {
	if path.Ext(s.name) == spareSuffix {
		l.spares = append(l.spares, s)
		l.spareCount.Add(1)
		return nil
	}

	// The file is new, and the next attempt needs its temporary name.
	return l.discardSpare(s)
}

// discardSpare closes and removes a file that is not among l.spares.
func (l *Log) discardSpare(s spare) error {
	closeErr := s.file.Close()
	removeErr := l.fs.Remove(s.name)
	return errors.Join(closeErr, removeErr)
}

// newSalt returns a random salt. It is never zero, because unused parts of a file read as zeros.
func (l *Log) newSalt() uint64 {
	for {
		if salt := l.random(); salt != 0 {
			return salt
		}
	}
}

func (l *Log) random() uint64 {
	l.randMu.Lock()
	defer l.randMu.Unlock()
	return l.opts.Rand()
}

// MinSegments is the number of segments that a log needs: the active one, the one before, the one
// that is prepared in advance, and a spare.
const MinSegments = 4

// newSegmentBytes returns the size of new segments.
func (l *Log) newSegmentBytes() int64 { return max(l.grownSegmentBytes.Load(), l.opts.FirstBytes) }

// grow doubles the size of new segments, up to Options.SegmentBytes. It does nothing if the limit
// set by LimitBytes has no room for MinSegments segments of the new size. A log that has been
// lightly used thus keeps working when something else fills the disk. writeMu must be held.
func (l *Log) grow() {
	size := l.newSegmentBytes()
	if size == l.opts.SegmentBytes {
		return
	}

	l.dirMu.Lock()
	defer l.dirMu.Unlock()

	limit := l.limit.Load()
	size = min(2*size, l.opts.SegmentBytes)
	exceedsLimit := limit > 0 && limit < MinSegments*size
	// Growing would drop the spares that the append in progress has reserved.
	if l.reservedSpares > 0 || exceedsLimit {
		return
	}

	// Frames are split to fit new segments, so no smaller spare may become a segment.
	if slices.ContainsFunc(l.spares, func(s spare) bool { return s.size < size }) {
		if err := l.dropSpares(0 /* keep */); err != nil {
			return // A spare that remains is removed by the next Open.
		}
	}
	l.grownSegmentBytes.Store(size)
}

// takeSpare returns an unused file for a new segment. dirMu must be held.
func (l *Log) takeSpare() (spare, error) {
	if n := len(l.spares); n > 0 {
		s := l.spares[n-1]
		l.spares = l.spares[:n-1]
		l.spareCount.Add(-1)
		return s, nil
	}
	return l.newSpare()
}

// newSpare creates a file for a new segment. dirMu must be held.
func (l *Log) newSpare() (spare, error) {
	size := l.newSegmentBytes()
	name := path.Join(l.dir, prepareName)
	file, err := l.fs.Create(name)
	if err != nil {
		return spare{}, err
	}

	created := spare{file: file, name: name, size: size}
	if vfs.KindOf(file).CopiesOnWrite() {
		// Frames would not reuse the space that is set aside, and Btrfs would keep all of it for as
		// long as a single page had not been overwritten.
		if err := file.Truncate(size); err != nil {
			return spare{}, errors.Join(err, l.discardSpare(created))
		}
		return created, nil
	}

	if err := file.Preallocate(0, size); err != nil {
		// On a full disk, freeing the space matters more than keeping it for the next attempt.
		return spare{}, errors.Join(err, l.discardSpare(created))
	}
	if err := l.fill(file, size); err != nil {
		return spare{}, errors.Join(err, l.discardSpare(created))
	}
	return created, nil
}

// These are the write size and the sync interval for filling a new file. They are small enough not
// to delay appends for long, and large enough to avoid constant commits of the file system's
// journal.
const (
	fillBytes     = 1 << 20
	fillSyncBytes = 8 << 20
)

// fill writes zeros to every block of a new file to speed up later syncs. The first write to
// preallocated space changes file system metadata, which makes fdatasync take nearly twice as long
// (on ext4, with or without a journal). fill stops early if an append is waiting for the file.
func (l *Log) fill(file vfs.File, size int64) error {
	if l.opts.NoGoroutines {
		return nil // a simulated disk has no such metadata
	}

	direct := vfs.OpenDirect(file)
	defer direct.Close()

	for off := int64(0); off < size && !l.appendWaiting.Load(); off += fillBytes {
		n := min(fillBytes, size-off)
		err := direct.WriteZeros(off, n)
		if errors.Is(err, vfs.ErrNotDirect) {
			_, err = file.WriteAt(zeros[:n], off)
		}
		if err != nil {
			return fmt.Errorf("fill a new segment: %w", err)
		}

		if (off+n)%fillSyncBytes != 0 {
			continue
		}
		if err := file.Sync(); err != nil {
			return l.fail(fmt.Errorf("sync a new segment: %w", err))
		}
	}
	return nil // prepare syncs the rest
}

// retire turns segments that are no longer part of the log into spares, or deletes them. The caller
// must order segs so that a crash leaves no gap in the numbering, normally oldest first. dirMu must
// be held.
func (l *Log) retire(segs []*segment) error {
	maxSpares := l.maxSpares()
	for i, seg := range segs {
		err := l.retireOne(seg, maxSpares)
		if err == nil {
			continue
		}

		// Nothing else refers to the remaining files.
		for _, rest := range segs[i+1:] {
			err = errors.Join(err, rest.file.Close())
		}
		return err
	}

	// A spare may get a new size or header only after its rename is durable.
	if err := l.fs.SyncDir(l.dir); err != nil {
		return err
	}
	return l.trimSpares()
}

// retireOne keeps a segment as a spare, or deletes it. After an error, its file is closed.
func (l *Log) retireOne(seg *segment, maxSpares int) error {
	// Frames are split to fit new segments, so a smaller file cannot be reused.
	enoughSpares := len(l.spares) >= maxSpares
	tooSmall := seg.size < l.newSegmentBytes()
	if enoughSpares || tooSmall {
		removeErr := l.fs.Remove(seg.name)
		closeErr := seg.file.Close()
		return errors.Join(removeErr, closeErr)
	}

	err := l.keepSpare(spare{file: seg.file, name: seg.name, size: seg.size})
	if isFull(err) {
		// Even a rename may need space.
		return l.fs.Remove(seg.name)
	}
	return err
}

// trimSpares cuts larger spares down to the size of new segments. A spare keeps its size if the
// disk is too full for that. dirMu must be held.
func (l *Log) trimSpares() error {
	for i := range l.spares {
		kept := &l.spares[i]
		size := l.newSegmentBytes()
		if kept.size <= size {
			continue
		}

		err := kept.file.Truncate(size)
		if isFull(err) {
			continue
		}
		if err != nil {
			return err
		}
		kept.size = size
	}
	return nil
}
