package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"path"

	"holdfast/internal/storage/vfs"
)

// LimitBytes sets how much disk the log may take together with the former segments that it keeps
// for reuse: of those it has fewer then. One stays, as a full disk has none for the next segment.
func (l *Log) LimitBytes(bytes int64) error {
	l.dirMu.Lock()
	defer l.dirMu.Unlock()
	if err := l.Err(); err != nil {
		return err
	}
	l.limit = bytes
	return l.dropSpares(l.sparesMost())
}

// keepSpare gives a file the name of a spare, and keeps it for reuse. dirMu is held.
func (l *Log) keepSpare(s spare) error {
	to := path.Join(l.dir, fmt.Sprintf("%016x%s", l.nextSpare, spareSuffix))
	l.nextSpare++
	if err := l.fs.Rename(s.name, to); err != nil {
		return errors.Join(err, s.file.Close())
	}
	l.spares = append(l.spares, spare{s.file, to})
	l.spareCount.Add(1)
	return nil
}

// setAside sees to it that there are n spares until release is called: what needs several segments
// must not find the disk full in the middle. writeMu is held.
func (l *Log) setAside(n int) (release func(), err error) {
	l.hurry.Store(true)
	defer l.hurry.Store(false)
	l.dirMu.Lock()
	defer l.dirMu.Unlock()
	had := len(l.spares)
	for len(l.spares) < n {
		s, err := l.newSpare(l.opts.SegmentBytes)
		if err == nil {
			err = l.keepSpare(s)
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("wal: set segments aside: %w", err), l.dropSpares(had))
		}
	}
	l.aside = n
	return func() {
		l.dirMu.Lock()
		defer l.dirMu.Unlock()
		l.aside = 0
	}, nil
}

// dropSpares removes all spares but the first keep. dirMu is held.
func (l *Log) dropSpares(keep int) error {
	if len(l.spares) <= keep {
		return nil
	}
	var errs []error
	for _, s := range l.spares[keep:] {
		errs = append(errs, l.fs.Remove(s.name), s.file.Close())
	}
	l.spares = l.spares[:keep]
	l.spareCount.Store(int32(keep))
	return errors.Join(append(errs, l.fs.SyncDir(l.dir))...)
}

// sparesMost is how many former segments are kept. dirMu is held.
func (l *Log) sparesMost() int { return max(l.sparesUsual(), l.aside) }

func (l *Log) sparesUsual() int {
	if l.limit == 0 || l.opts.Spares <= 1 {
		return max(l.opts.Spares, 0)
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	left := l.limit/l.opts.SegmentBytes - int64(len(l.segs))
	return int(min(max(left, 1), int64(l.opts.Spares)))
}

// SegmentEnd tells how far a segment goes.
type SegmentEnd struct {
	Last  uint64 // the index of its last entry
	Bytes int64  // what it takes of the disk
}

// SegmentEnds returns where the segments end that hold entries, oldest first.
func (l *Log) SegmentEnds() []SegmentEnd {
	l.mu.RLock()
	defer l.mu.RUnlock()
	var all []SegmentEnd
	for _, s := range l.segs {
		if len(s.locs) > 0 {
			all = append(all, SegmentEnd{s.lastLocked(), s.size})
		}
	}
	return all
}

// RemoveSpares deletes the former segments that the log in dir keeps for reuse, while it is not
// open. There need not be a log.
func RemoveSpares(fsys vfs.FS, dir string) error {
	names, err := fsys.List(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		if path.Ext(name) == spareSuffix {
			err = errors.Join(err, fsys.Remove(path.Join(dir, name)))
		}
	}
	return err
}
