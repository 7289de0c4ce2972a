package wal

import (
	"errors"
	"fmt"
	"path"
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
	// cached: it cannot be written past the page cache. Log.writeMu guards it.
	cached bool

	// guarded by Log.mu:
	first    uint64 // index of locs[0]
	locs     []loc  // the entries that are in this segment and not replaced
	detached bool   // not in the log any more; the file's content may be anything
}

// lastLocked returns the index of the last entry in s, or 0. Log.mu is held.
func (s *segment) lastLocked() uint64 {
	if len(s.locs) == 0 {
		return 0
	}
	return s.first + uint64(len(s.locs)) - 1
}

// spare is a former segment that waits for reuse.
type spare struct {
	file vfs.File
	name string
}

const (
	segmentSuffix = ".seg"
	prepareName   = "prepare.tmp"
)

// spareSuffix is how the names of files end that a Log keeps for reuse; see RemoveSpares.
const spareSuffix = ".spare"

func (l *Log) segmentName(seq uint64) string {
	return path.Join(l.dir, fmt.Sprintf("%016x%s", seq, segmentSuffix))
}

// parseName returns the number in a name of 16 digits and suffix.
func parseName(name, suffix string) (uint64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok || len(digits) != 16 {
		return 0, false
	}
	seq, err := strconv.ParseUint(digits, 16, 64)
	return seq, err == nil
}

// preparer is the outcome of preparing a segment.
type preparer struct {
	seg *segment
	err error
}

// prepareLoop prepares the segments that are ordered, one at a time.
func (l *Log) prepareLoop() {
	defer close(l.done)
	for seq := range l.requests {
		seg, err := l.prepare(seq)
		l.prepared <- preparer{seg, err}
	}
}

// order asks for the segment after the active one, ahead of need. writeMu is held, or the Log is
// not shared yet.
func (l *Log) order() {
	if l.requests != nil && !l.requested {
		l.requests <- l.active.seq + 1
		l.requested = true
	}
}

// takePrepared returns the segment after the active one. writeMu is held.
func (l *Log) takePrepared() (*segment, error) {
	if l.requests == nil {
		return l.prepare(l.active.seq + 1)
	}
	ahead := l.requested
	l.order()
	l.hurry.Store(true)
	defer l.hurry.Store(false)
	for {
		p := <-l.prepared
		l.requested = false
		if p.err == nil || !ahead || l.Err() != nil {
			return p.seg, p.err
		}
		// That may be long ago, and for lack of space that is there by now.
		ahead = false
		l.order()
	}
}

// nextSegment makes a new segment the active one, when the present one is durable. An error in
// preparing the new one changes nothing. writeMu is held.
func (l *Log) nextSegment() error {
	l.closeDirect()
	if err := l.dropRefused(); err != nil {
		return err
	}
	seg, err := l.takePrepared()
	if err != nil {
		return fmt.Errorf("wal: prepare segment: %w", err)
	}
	// A frame in the new segment says that all of this one is durable.
	if err := l.sync(); err != nil {
		return errors.Join(err, seg.file.Close())
	}
	l.prevEnd = l.end
	l.active, l.end, l.synced = seg, segmentHeaderBytes, segmentHeaderBytes
	l.rotate = false
	l.mu.Lock()
	l.segs = append(l.segs, seg)
	l.mu.Unlock()
	l.order()
	return nil
}

// dropRefused sees to it that no frame is found at the end of the active segment that was never
// appended. writeMu is held.
func (l *Log) dropRefused() error {
	if !l.refused || l.end == l.active.size {
		return nil
	}
	_, err := l.active.file.WriteVSync([][]byte{zeros[:min(frameHeaderBytes, l.active.size-l.end)]}, l.end)
	if err != nil {
		err = fmt.Errorf("wal: write the end of %s again: %w", l.active.name, err)
		if isFull(err) {
			return err
		}
		return l.fail(err)
	}
	l.refused = false
	return nil
}

// prepare makes segment seq from a spare or from nothing. When it returns, header and name are
// durable.
func (l *Log) prepare(seq uint64) (*segment, error) {
	l.dirMu.Lock()
	defer l.dirMu.Unlock()
	from, size, err := l.takeSpare(l.opts.newBytes(seq))
	if err != nil {
		return nil, err
	}
	h := segmentHeader{seq: seq, salt: l.newSalt(), size: size}
	seg := &segment{file: from.file, name: l.segmentName(seq), seq: seq, salt: h.salt, size: h.size}
	if _, err := seg.file.WriteAt(h.encode(), 0); err != nil {
		return nil, errors.Join(err, l.giveBack(from))
	}
	if err := seg.file.Sync(); err != nil {
		return nil, errors.Join(l.fail(fmt.Errorf("sync %s: %w", from.name, err)), seg.file.Close())
	}
	if err := l.fs.Rename(from.name, seg.name); err != nil {
		return nil, errors.Join(err, l.giveBack(from))
	}
	if err := l.fs.SyncDir(l.dir); err != nil {
		return nil, errors.Join(l.fail(fmt.Errorf("sync %s: %w", l.dir, err)), seg.file.Close())
	}
	return seg, nil
}

// giveBack undoes takeSpare where the disk has no room to continue. dirMu is held.
func (l *Log) giveBack(s spare) error {
	if path.Ext(s.name) == spareSuffix {
		l.spares = append(l.spares, s)
		l.spareCount.Add(1)
		return nil
	}
	return errors.Join(s.file.Close(), l.fs.Remove(s.name))
}

// newSalt returns a random number that is not zero, as zeros are what files are full of. dirMu is
// held.
func (l *Log) newSalt() uint64 {
	for {
		if salt := l.opts.Rand(); salt != 0 {
			return salt
		}
	}
}

// newBytes returns the size that segment seq has at least.
func (o *Options) newBytes(seq uint64) int64 {
	size := o.FirstBytes
	for ; seq > 2 && size < o.SegmentBytes; seq-- {
		size *= 2
	}
	return min(size, o.SegmentBytes)
}

// takeSpare returns a file that nobody needs, of at least size bytes, and its size. dirMu is held.
func (l *Log) takeSpare(size int64) (spare, int64, error) {
	if n := len(l.spares); n > 0 {
		s := l.spares[n-1]
		l.spares = l.spares[:n-1]
		l.spareCount.Add(-1)
		return s, l.opts.SegmentBytes, nil
	}
	s, err := l.newSpare(size)
	return s, size, err
}

// newSpare makes a file of that size. dirMu is held.
func (l *Log) newSpare(size int64) (spare, error) {
	s := spare{name: path.Join(l.dir, prepareName)}
	var err error
	if s.file, err = l.fs.Create(s.name); err != nil {
		return spare{}, err
	}
	if err := s.file.Preallocate(0, size, false); err != nil {
		// A full disk needs the space more than the next attempt does.
		return spare{}, errors.Join(err, s.file.Close(), l.fs.Remove(s.name))
	}
	if err := l.fill(s.file, size); err != nil {
		return spare{}, errors.Join(err, s.file.Close(), l.fs.Remove(s.name))
	}
	return s, nil
}

// How much of a new file is written and synced at a time: little, so that appends do not wait long
// behind it on the disk, but not so little that the file system's journal is committed all the
// time.
const (
	fillBytes     = 1 << 20
	fillSyncBytes = 8 << 20
)

// fill writes a new file once all over. An fdatasync after a write to space that was only reserved
// has to make the file system's own metadata durable too, which says that the space is written now,
// and takes nearly twice as long (ext4, with a journal or without). It stops when somebody waits
// for the file.
func (l *Log) fill(f vfs.File, size int64) error {
	if l.opts.SyncPrepare {
		return nil // a simulated disk has no such metadata
	}
	direct := vfs.OpenDirect(f)
	defer direct.Close()
	for off := int64(0); off < size && !l.hurry.Load(); off += fillBytes {
		n := min(fillBytes, size-off)
		err := direct.WriteZeros(off, n)
		if errors.Is(err, vfs.ErrNotDirect) {
			_, err = f.WriteAt(zeros[:n], off)
		}
		if err != nil {
			return fmt.Errorf("fill a new segment: %w", err)
		}
		if (off+n)%fillSyncBytes != 0 {
			continue
		}
		if err := f.Sync(); err != nil {
			return l.fail(fmt.Errorf("sync a new segment: %w", err))
		}
	}
	return nil // prepare syncs the rest
}

// retire takes segments that left the log out of the folder, oldest first, so that a crash leaves
// no gap. dirMu is held.
func (l *Log) retire(segs []*segment) error {
	most := l.sparesMost()
	for _, s := range segs {
		if len(l.spares) >= most || s.size != l.opts.SegmentBytes {
			if err := errors.Join(l.fs.Remove(s.name), s.file.Close()); err != nil {
				return err
			}
			continue
		}
		err := l.keepSpare(spare{s.file, s.name})
		if isFull(err) { // a name may need room as well
			err = l.fs.Remove(s.name)
		}
		if err != nil {
			return err
		}
	}
	// A spare gets a new header only when it is durable that it is no segment any more.
	return l.fs.SyncDir(l.dir)
}
