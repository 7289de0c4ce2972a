package fastpart

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// Move takes the log and the metadata of a replica to another disk. Nearly all of their bytes are
// in files that never change, which CopyAhead copies while the replica runs. The replica is closed
// only for Commit.
//
// The copies gather in a directory that datadir.Dir.DropUnfinished removes, and the originals stay
// untouched until the pointer has changed. A crash therefore costs only the work done so far.
type Move struct {
	dir     string       // the replica's directory
	disk    *datadir.Dir // the disk that holds dir
	target  *datadir.Dir
	source  string // the result of Locate
	name    string // of the new fast part
	staging string
	// copied has the state of each original before it was copied, by its path within source.
	copied map[string]fs.FileInfo

	stepHook func() // lets tests simulate a crash after a step of Commit
}

// Pacer runs one step of a copy, and may delay or refuse it. It chooses the most bytes that step
// may copy, and step returns how many it has made durable.
type Pacer func(step func(limit int64) (int64, error)) error

// NewMove plans to move the log and the metadata of the replica in dir, which is on disk, to
// target. If target is disk, the replica loses its fast part.
func NewMove(dir string, disk, target *datadir.Dir) (*Move, error) {
	source, err := Locate(dir)
	if err != nil {
		return nil, err
	}
	if source == dir && target == disk {
		return nil, fmt.Errorf("%s has no fast part", dir)
	}

	name := newName(dir)
	return &Move{
		dir:      dir,
		disk:     disk,
		target:   target,
		source:   source,
		name:     name,
		staging:  target.Join(datadir.Restored, name+datadir.Unfinished),
		copied:   map[string]fs.FileInfo{},
		stepHook: func() {},
	}, nil
}

// list returns the files of the log and the metadata, by their paths within the source.
func (m *Move) list() (map[string]fs.FileInfo, error) {
	files := map[string]fs.FileInfo{}
	add := func(name string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}

		if err == nil && !info.IsDir() && !wal.IsSpare(name) {
			files[name] = info
		}
		return err
	}

	for _, name := range []string{MemberFile, LogDir, MetadataDir} {
		if err := fs.WalkDir(os.DirFS(m.source), name, add); err != nil {
			return nil, fmt.Errorf("list %s: %w", m.source, err)
		}
	}
	return files, nil
}

// Survey deletes the copies whose originals are gone or have changed. It returns the bytes that
// have been copied, and the bytes that there are in all.
func (m *Move) Survey() (done, total int64, err error) {
	files, err := m.dropOutdated()
	for name, info := range files {
		total += info.Size()
		if m.copied[name] != nil {
			done += info.Size()
		}
	}
	return done, total, err
}

// dropOutdated is like list, but also deletes the copies that no longer match.
func (m *Move) dropOutdated() (map[string]fs.FileInfo, error) {
	files, err := m.list()
	if err != nil {
		return nil, err
	}

	for name, was := range m.copied {
		now := files[name]
		if now != nil && os.SameFile(was, now) && was.Size() == now.Size() && was.ModTime().Equal(now.ModTime()) {
			continue
		}
		if err := os.Remove(filepath.Join(m.staging, name)); err != nil {
			return nil, err
		}
		delete(m.copied, name)
	}
	return files, nil
}

// CopyAhead copies the files that will not change and have not been copied yet. sealed is the
// result of wal.Log.SealedFiles. The replica must not be reopened between this call and Commit.
func (m *Move) CopyAhead(sealed []string, pace Pacer) error {
	return m.copyFiles(pace, func(name string) bool {
		// Pebble only appends to its tables, so the size reveals one that was copied too early. The
		// log overwrites its segments, which timestamps are too coarse to reveal.
		extension := filepath.Ext(name)
		return extension == ".sst" || extension == ".blob" || slices.Contains(sealed, filepath.Base(name))
	})
}

// copyFiles brings the copies of the chosen files up to date.
func (m *Move) copyFiles(pace Pacer, chosen func(name string) bool) error {
	if len(m.copied) == 0 {
		if err := makeDirs(m.staging); err != nil {
			return err
		}
	}
	files, err := m.dropOutdated()
	if err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(files)) {
		if m.copied[name] != nil || !chosen(name) {
			continue
		}
		if err := m.copyFile(name, pace); err != nil {
			return err
		}
	}
	return nil
}

// copyFile makes a durable copy of a file, unless the file has been deleted meanwhile.
func (m *Move) copyFile(name string, pace Pacer) (err error) {
	from, err := os.Open(filepath.Join(m.source, name))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer from.Close()
	info, err := from.Stat()
	if err != nil {
		return err
	}

	path := filepath.Join(m.staging, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	to, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()

	// Each step is synced, so that the flushes of clients never queue behind much of the copy.
	complete := false
	step := func(limit int64) (int64, error) {
		copied, err := io.Copy(to, io.LimitReader(from, limit))
		if err != nil {
			return 0, err
		}
		complete = copied < limit
		return copied, to.Sync()
	}
	for !complete {
		if err := pace(step); err != nil {
			return err
		}
	}

	m.copied[name] = info
	return nil
}

// unpaced is the Pacer that copies a file in one step.
func unpaced(step func(limit int64) (int64, error)) error {
	_, err := step(math.MaxInt64)
	return err
}

// Commit copies the remaining files of the closed replica, switches it to the copies, and moves the
// originals to the trash. After an error, the replica is complete in one of the two places.
func (m *Move) Commit() error {
	// A replica whose parts do not match must not pass for intact afterward.
	if _, err := Open(m.dir); err != nil {
		return err
	}

	if err := m.copyFiles(unpaced, func(string) bool { return true }); err != nil {
		return err
	}
	if err := m.syncStaging(); err != nil {
		return err
	}

	// A disk that was unmounted meanwhile has looked empty.
	if _, err := Locate(m.dir); err != nil {
		return err
	}
	m.stepHook()

	switchOver := m.switchToFast
	if m.target == m.disk {
		switchOver = m.switchToLarge
	}
	if err := switchOver(); err != nil {
		return err
	}
	m.stepHook()

	if m.source == m.dir {
		return DropLeftovers(m.dir, m.disk)
	}
	return Discard(m.source)
}

// syncStaging makes the names of the copies durable, and checks that none has been deleted.
func (m *Move) syncStaging() error {
	files := 0
	err := filepath.WalkDir(m.staging, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return vfs.OS().SyncDir(path)
		}
		files++
		return nil
	})

	if err == nil && files != len(m.copied) {
		return fmt.Errorf("%s has %d files instead of %d", m.staging, files, len(m.copied))
	}
	return err
}

// switchToFast makes the staged files the replica's fast part.
func (m *Move) switchToFast() error {
	if err := (generations{}).write(m.staging); err != nil {
		return err
	}

	part := pathOn(m.target.Path, m.name)
	if err := makeDir(filepath.Dir(part)); err != nil {
		return err
	}
	if err := m.target.MoveInto(m.staging, part); err != nil {
		return err
	}
	m.stepHook()

	return point(m.dir, part)
}

// switchToLarge moves the staged files into the replica's directory, where they have no effect
// until the pointer is gone.
func (m *Move) switchToLarge() error {
	if err := DropLeftovers(m.dir, m.disk); err != nil {
		return err
	}

	names := []string{LogDir, MetadataDir}
	if m.copied[MemberFile] != nil {
		names = append(names, MemberFile)
	}
	for _, name := range names {
		if err := m.disk.MoveInto(filepath.Join(m.staging, name), filepath.Join(m.dir, name)); err != nil {
			return err
		}
		m.stepHook()
	}

	if err := os.Remove(filepath.Join(m.dir, Pointer)); err != nil {
		return err
	}
	return vfs.OS().SyncDir(m.dir)
}

// Close deletes the copies that Commit has not used.
func (m *Move) Close() error { return os.RemoveAll(m.staging) }

// DropLeftovers discards the outdated log and metadata that an interrupted move has left in dir,
// which is on disk. It does nothing unless the replica has a fast part, and that part is present.
func DropLeftovers(dir string, disk *datadir.Dir) error {
	located, err := Locate(dir)
	if err != nil || located == dir {
		return err
	}

	for _, name := range []string{MemberFile, LogDir, MetadataDir} {
		if err := discard(disk, filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}
