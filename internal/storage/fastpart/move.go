package fastpart

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/staging"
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
	dir    string       // the replica's directory
	disk   *datadir.Dir // the disk that holds dir
	target *datadir.Dir
	source string // the result of Locate
	name   string // of the new fast part
	files  *staging.Area

	lastStep staging.LastStep

	stepHook func() // lets tests simulate a crash after a step of Commit
}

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
		files:    stage(source, target.Join(datadir.Restored, name+datadir.Unfinished)),
		stepHook: func() {},
	}, nil
}

// stage returns the area in dir for the log and the metadata in source.
func stage(source, dir string) *staging.Area {
	return &staging.Area{Source: source, Dir: dir, Roots: []string{MemberFile, LogDir, MetadataDir}, Omits: wal.IsSpare}
}

// Survey is staging.Area.Survey for the log and the metadata.
func (m *Move) Survey() (done, total int64, err error) { return m.files.Survey() }

// CopyAhead copies the files that will not change and have not been copied yet. sealed is the
// result of wal.Log.SealedFiles. The replica must not be reopened between this call and Commit.
func (m *Move) CopyAhead(sealed []string, pace staging.Pacer) error {
	return m.files.Copy(pace, func(name string) bool { return IsSettled(name, sealed) })
}

// IsSettled reports whether a file of the log or the metadata can be copied while it is open.
// sealed is the result of wal.Log.SealedFiles.
func IsSettled(name string, sealed []string) bool {
	// Pebble only appends to its tables, so the size reveals one that was copied too early. The
	// log overwrites its segments, which timestamps are too coarse to reveal.
	extension := filepath.Ext(name)
	return extension == ".sst" || extension == ".blob" || slices.Contains(sealed, filepath.Base(name))
}

// hangTimeout is how long Commit waits for an SSD that makes no progress. Each of its steps writes
// a few megabytes at most.
const hangTimeout = 5 * time.Second

// Commit copies the remaining files of the closed replica, switches it to the copies, and moves the
// originals to the trash. After an error, the replica is complete in one of the two places, and may
// be reopened at once.
func (m *Move) Commit() error {
	// A replica whose parts do not match must not pass for intact afterward.
	if _, err := Open(m.dir); err != nil {
		return err
	}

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

// completeFiles copies the remaining files.
func (m *Move) completeFiles() error {
	if err := makeDirs(m.files.Dir); err != nil {
		return err
	}
	if err := m.files.Complete(); err != nil {
		return err
	}

	// A disk that was unmounted meanwhile has looked empty.
	_, err := Locate(m.dir)
	return err
}

// switchToFast makes the staged files the replica's fast part.
func (m *Move) switchToFast() error {
	// The replica does not need the target yet, and so does not wait for one that hangs.
	for _, step := range []func() error{m.completeFiles, m.nameNewPart} {
		if err := m.lastStep.Run(m.target.Path, hangTimeout, m.files.Progress, step); err != nil {
			return err
		}
		m.stepHook()
	}
	return point(m.dir, m.newPart())
}

// newPart returns the path of the fast part that the move creates.
func (m *Move) newPart() string { return pathOn(m.target.Path, m.name) }

// nameNewPart turns the staged files into a fast part, to which nothing points yet.
func (m *Move) nameNewPart() error {
	if err := (generations{}).write(m.files.Dir); err != nil {
		return err
	}
	if err := makeDir(filepath.Dir(m.newPart())); err != nil {
		return err
	}
	return m.target.MoveInto(m.files.Dir, m.newPart())
}

// switchToLarge moves the staged files into the replica's directory, where they have no effect
// until the pointer is gone.
func (m *Move) switchToLarge() error {
	if err := m.completeFiles(); err != nil {
		return err
	}
	m.stepHook()

	if err := DropLeftovers(m.dir, m.disk); err != nil {
		return err
	}

	names := []string{LogDir, MetadataDir}
	if m.files.Has(MemberFile) {
		names = append(names, MemberFile)
	}
	for _, name := range names {
		if err := m.disk.MoveInto(filepath.Join(m.files.Dir, name), filepath.Join(m.dir, name)); err != nil {
			return err
		}
		m.stepHook()
	}

	if err := os.Remove(filepath.Join(m.dir, Pointer)); err != nil {
		return err
	}
	return vfs.OS().SyncDir(m.dir)
}

// Close deletes the copies that Commit has not used. It waits for a target that hangs.
func (m *Move) Close() error {
	if abandoned := m.lastStep.Wait(); abandoned {
		if err := Discard(m.newPart()); err != nil {
			return err
		}
	}
	return os.RemoveAll(m.files.Dir)
}

// DropLeftovers discards the outdated log and metadata that an interrupted move has left in dir,
// which is on disk. It does nothing unless the replica has a fast part, and that part is present.
func DropLeftovers(dir string, disk *datadir.Dir) error {
	located, err := Locate(dir)
	if err != nil || located == dir {
		return err
	}

	for _, name := range []string{MemberFile, LogDir, MetadataDir} {
		if err := disk.Discard(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}
