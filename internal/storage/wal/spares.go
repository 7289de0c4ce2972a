package wal

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"

	"holdfast/internal/storage/vfs"
)

// LimitBytes limits the disk space of the log by keeping fewer spares, and by making segments and
// packs smaller. One spare is always kept, because a full disk has no space for the next segment.
// Segments that hold entries are released only by TruncatePrefix. A limit of 0 means none.
func (l *Log) LimitBytes(bytes int64) error {
	l.limit.Store(bytes)

	size := l.newSegmentBytes()
	// Segments shrink only once the limit is a whole segment below what grow requires, so that a
	// limit that wavers changes nothing.
	for bytes > 0 && size > l.opts.FirstBytes && bytes < (MinSegments-1)*size {
		size = max(roundUp(size/2, pageBytes), l.opts.FirstBytes)
	}
	if size < l.newSegmentBytes() {
		if err := l.shrink(size); err != nil {
			return err
		}
	}

	l.dirMu.Lock()
	defer l.dirMu.Unlock()
	if err := l.Err(); err != nil {
		return err
	}
	return l.dropSpares(l.maxSpares())
}

// shrink lowers the size of new segments to size. If the active segment is larger and not empty,
// the log continues in a new one, so that the large one can be released. This needs no free space,
// because the new segment is made by truncating the one that was prepared in advance.
func (l *Log) shrink(size int64) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.Err(); err != nil {
		return err
	}
	if size >= l.newSegmentBytes() {
		return nil
	}

	// The segment prepared in advance has the old size. retire makes it a spare of the new size.
	var unused []*segment
	if l.nextRequested {
		if seg, err := l.takePrepared(); err == nil {
			unused = append(unused, seg)
		}
	}

	l.dirMu.Lock()
	l.grownSegmentBytes.Store(size)
	err := l.retire(unused)
	l.dirMu.Unlock()
	if err != nil {
		return l.fail(fmt.Errorf("shrink segments: %w", err))
	}
	l.requestNext()

	smallEnough := l.active.size <= size
	empty := l.end == segmentHeaderBytes // No segment may follow an empty one.
	if smallEnough || empty {
		return nil
	}
	if err := l.nextSegment(); err != nil {
		return err
	}

	// Recovery allows no empty segment before another, so the new one gets a frame at once.
	l.mu.RLock()
	marker := frame{hard: l.hard, trunc: l.trunc}
	l.mu.RUnlock()
	_, err = l.write(marker, true /* durable */)
	return err
}

// keepSpare renames a file to a spare and keeps it for reuse. dirMu must be held.
func (l *Log) keepSpare(s spare) error {
	to := path.Join(l.dir, fmt.Sprintf("%016x%s", l.nextSpare, spareSuffix))
	l.nextSpare++
	if err := l.fs.Rename(s.name, to); err != nil {
		return errors.Join(err, s.file.Close())
	}

	l.spares = append(l.spares, spare{file: s.file, name: to, size: s.size})
	l.spareCount.Add(1)
	return nil
}

// addSpare creates one more spare. dirMu must be held.
func (l *Log) addSpare() error {
	created, err := l.newSpare()
	if err != nil {
		return err
	}
	return l.keepSpare(created)
}

// reserveSpares ensures that count spares exist until release is called, so that an append spanning
// several segments cannot run out of space partway. writeMu must be held.
func (l *Log) reserveSpares(count int) (release func(), err error) {
	// The flag makes fill stop early, both here and in a preparation that holds dirMu.
	l.appendWaiting.Store(true)
	defer l.appendWaiting.Store(false)
	l.dirMu.Lock()
	defer l.dirMu.Unlock()

	had := len(l.spares)
	for len(l.spares) < count {
		if err := l.addSpare(); err != nil {
			dropErr := l.dropSpares(had)
			return nil, errors.Join(fmt.Errorf("wal: reserve segments: %w", err), dropErr)
		}
	}

	l.reservedSpares = count
	return func() {
		l.dirMu.Lock()
		defer l.dirMu.Unlock()
		l.reservedSpares = 0
	}, nil
}

// dropSpares removes spares until at most keep remain. dirMu must be held.
func (l *Log) dropSpares(keep int) error {
	if len(l.spares) <= keep {
		return nil
	}

	var errs []error
	for _, s := range l.spares[keep:] {
		removeErr := l.fs.Remove(s.name)
		closeErr := s.file.Close()
		errs = append(errs, removeErr, closeErr)
	}
	l.spares = l.spares[:keep]
	l.spareCount.Store(int32(keep))

	errs = append(errs, l.fs.SyncDir(l.dir))
	return errors.Join(errs...)
}

// maxSpares returns the number of former segments to keep. dirMu must be held.
func (l *Log) maxSpares() int { return max(l.normalSpares(), l.reservedSpares) }

// normalSpares returns the number of spares to keep if no append has reserved any. That is
// Options.Spares, or fewer if the segments and packs leave too little of the limit set by
// LimitBytes. That limit never lowers the number below one.
func (l *Log) normalSpares() int {
	limit := l.limit.Load()
	if limit == 0 || l.opts.Spares <= 1 {
		return max(l.opts.Spares, 0)
	}

	l.mu.RLock()
	defer l.mu.RUnlock()
	segmentsAllowed := (limit - l.packBytesLocked()) / l.newSegmentBytes()
	if !l.opts.NoGoroutines {
		segmentsAllowed-- // for the one that is prepared in advance
	}
	sparesAllowed := max(segmentsAllowed-int64(len(l.segs)), 1)
	return int(min(sparesAllowed, int64(l.opts.Spares)))
}

// SegmentEnd holds the last index and the size of a segment or pack.
type SegmentEnd struct {
	Last  uint64 // the index of its last entry
	Bytes int64  // its disk space
}

// SegmentEnds returns the ends of the segments and packs that hold entries, oldest first. The last
// one is always a segment.
func (l *Log) SegmentEnds() []SegmentEnd {
	l.mu.RLock()
	defer l.mu.RUnlock()

	var all []SegmentEnd
	for _, p := range l.packs {
		if p.lastIndex > l.trunc.index {
			all = append(all, SegmentEnd{Last: p.lastIndex, Bytes: p.size})
		}
	}
	for _, s := range l.segs {
		if len(s.locs) > 0 {
			all = append(all, SegmentEnd{Last: s.lastIndexLocked(), Bytes: s.size})
		}
	}

	// The stable sort keeps a segment after a pack that ends with the same entry.
	slices.SortStableFunc(all, func(a, b SegmentEnd) int { return cmp.Compare(a.Last, b.Last) })
	return all
}

// RemoveSpares deletes the spares of the log in dir. The log must not be open, and need not exist.
func RemoveSpares(fsys vfs.FS, dir string) error {
	names, err := fsys.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	for _, name := range names {
		if IsSpare(name) {
			err = errors.Join(err, fsys.Remove(path.Join(dir, name)))
		}
	}
	return err
}

// IsSpare reports whether a file in a log's directory is a spare, whose content is meaningless.
func IsSpare(name string) bool { return path.Ext(name) == spareSuffix }

// SealedFiles returns the names of the segments and packs that will not change for as long as the
// log is open and they have those names.
func (l *Log) SealedFiles() (names []string) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.mu.RLock()
	defer l.mu.RUnlock()

	for _, seg := range l.segs {
		if seg != l.active {
			names = append(names, path.Base(l.segmentName(seg.seq)))
		}
	}
	for id := range l.packs {
		if l.packer == nil || id != l.packer.id {
			names = append(names, path.Base(l.PackPath(id)))
		}
	}

	slices.Sort(names)
	return names
}
