// Package staging copies a directory's files to another disk in rounds while they are in use, so
// that little is left to copy once their owner has closed them.
package staging

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"holdfast/internal/storage/vfs"
)

// Area is a directory that gathers the copies. Set its exported fields before use. Paths within
// Source and Dir are the same.
type Area struct {
	Source, Dir string
	// Roots lists the files and directories to copy, which need not exist.
	Roots []string
	// Omits reports whether a file or directory is left out.
	Omits func(name string) bool

	// copied has the state of each original before it was copied, by its path.
	copied map[string]fs.FileInfo
	steps  atomic.Uint64 // see Progress
}

// Pacer runs one step of a copy, and may delay or refuse it. It chooses the most bytes that step
// may copy, and step returns how many it has.
type Pacer func(step func(limit int64) (int64, error)) error

// List returns the originals by their paths.
func (a *Area) List() (map[string]fs.FileInfo, error) {
	files := map[string]fs.FileInfo{}
	add := func(name string, entry fs.DirEntry) error {
		if entry.IsDir() {
			return nil
		}
		info, err := entry.Info()
		if err == nil {
			files[name] = info
		}
		return err
	}

	for _, root := range a.Roots {
		if err := a.walk(a.Source, root, add); err != nil {
			return nil, fmt.Errorf("list %s: %w", a.Source, err)
		}
	}
	return files, nil
}

// walk visits what is not omitted below root, a path within dir. It ignores what is deleted
// meanwhile.
func (a *Area) walk(dir, root string, visit func(name string, entry fs.DirEntry) error) error {
	return fs.WalkDir(os.DirFS(dir), root, func(name string, entry fs.DirEntry, err error) error {
		if err == nil && a.Omits(name) {
			if entry.IsDir() {
				return fs.SkipDir
			}
			return nil
		}

		if err == nil {
			err = visit(name, entry)
		}
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		return err
	})
}

// Has reports whether a file has been copied.
func (a *Area) Has(name string) bool { return a.copied[name] != nil }

// Survey deletes the copies whose originals are gone or have changed. It returns the bytes that
// have been copied, and the bytes that there are in all.
func (a *Area) Survey() (done, total int64, err error) {
	files, err := a.dropOutdated()
	for name, info := range files {
		total += info.Size()
		if a.copied[name] != nil {
			done += info.Size()
		}
	}
	return done, total, err
}

// dropOutdated is like List, but also deletes the copies that no longer match.
func (a *Area) dropOutdated() (map[string]fs.FileInfo, error) {
	files, err := a.List()
	if err != nil {
		return nil, err
	}

	for name, was := range a.copied {
		now := files[name]
		if now != nil && os.SameFile(was, now) && was.Size() == now.Size() && was.ModTime().Equal(now.ModTime()) {
			continue
		}
		if err := os.Remove(filepath.Join(a.Dir, name)); err != nil {
			return nil, err
		}
		delete(a.copied, name)
	}
	return files, nil
}

// Copy brings the copies of the chosen files up to date. It may choose only files whose size or
// time of modification would reveal a change.
func (a *Area) Copy(pace Pacer, chosen func(name string) bool) error {
	if a.copied == nil {
		a.copied = map[string]fs.FileInfo{}
	}
	files, err := a.dropOutdated()
	if err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(files)) {
		if a.copied[name] != nil || !chosen(name) {
			continue
		}
		if err := a.copyFile(name, pace); err != nil {
			return err
		}
	}
	return nil
}

// copyFile makes a durable copy of a file, unless the file has been deleted meanwhile.
func (a *Area) copyFile(name string, pace Pacer) (err error) {
	from, err := os.Open(filepath.Join(a.Source, name))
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

	path := filepath.Join(a.Dir, name)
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

	a.copied[name] = info
	return nil
}

// completeStepBytes is how much Complete copies between two signs of progress.
const completeStepBytes = 8 << 20

// unpaced is the Pacer that never waits.
func (a *Area) unpaced(step func(limit int64) (int64, error)) error {
	defer a.steps.Add(1)
	_, err := step(completeStepBytes)
	return err
}

// Progress returns a number that changes while Complete makes progress.
func (a *Area) Progress() uint64 { return a.steps.Load() }

// Complete copies the remaining files, which must be closed. It makes the names of all copies
// durable, and checks that none has been deleted.
func (a *Area) Complete() error {
	if err := a.Copy(a.unpaced, func(string) bool { return true }); err != nil {
		return err
	}

	files := 0
	err := a.walk(a.Dir, ".", func(name string, entry fs.DirEntry) error {
		if entry.IsDir() {
			defer a.steps.Add(1)
			return vfs.OS().SyncDir(filepath.Join(a.Dir, name))
		}
		files++
		return nil
	})
	if err == nil && files != len(a.copied) {
		return fmt.Errorf("%s has %d files instead of %d", a.Dir, files, len(a.copied))
	}
	return err
}
