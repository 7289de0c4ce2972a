package relocate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store/diskstore"
)

// errInUse means that an attempt still has a staging directory. It may be waiting for a disk that
// hangs, and write to the directory at any time.
var errInUse = errors.New("an earlier attempt is still waiting for the disk")

// lock opens a staging directory, which no one else may change until the result is closed.
func lock(dir string) (*os.File, error) {
	opened, err := os.Open(dir)
	if err != nil {
		return nil, err
	}

	err = unix.Flock(int(opened.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = errInUse
	}
	if err == nil {
		err = checkStillAt(opened, dir)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", dir, err), opened.Close())
	}
	return opened, nil
}

// checkStillAt returns an error if the previous holder of a lock has renamed the directory.
func checkStillAt(opened *os.File, dir string) error {
	held, heldErr := opened.Stat()
	named, namedErr := os.Stat(dir)
	if err := errors.Join(heldErr, namedErr); err != nil {
		return err
	}
	if !os.SameFile(held, named) {
		return errInUse
	}
	return nil
}

// takeOver creates the staging directory, or prepares the one that an earlier attempt has left. It
// does nothing if it has succeeded before.
func (c *Copy) takeOver() error {
	if c.lock != nil {
		return nil
	}
	if err := os.MkdirAll(c.files.Dir, 0o700); err != nil {
		return err
	}
	locked, err := lock(c.files.Dir)
	if err != nil {
		return err
	}

	c.objectBytes, err = keepOnlyFileData(c.files.Dir)
	if err != nil {
		return errors.Join(err, locked.Close())
	}
	c.lock = locked
	return nil
}

// keepOnlyFileData deletes the log and the metadata from a staging directory, which are small and
// soon outdated. It returns the space that the rest takes.
func keepOnlyFileData(dir string) (bytes int64, err error) {
	const statBlockBytes = 512
	objects := filepath.Join(storeDir, diskstore.ObjectsDir) + "/"

	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		isObject := strings.HasPrefix(name, objects)
		switch {
		case err != nil || name == "." || name == storeDir || name+"/" == objects:
			return err
		case isObject && entry.IsDir():
			return nil
		case isObject:
			info, err := entry.Info()
			if err == nil {
				bytes += info.Sys().(*syscall.Stat_t).Blocks * statBlockBytes
			}
			return err
		}

		if !isFileData(name) {
			err = os.RemoveAll(filepath.Join(dir, name))
		}
		if err == nil && entry.IsDir() {
			return fs.SkipDir
		}
		return err
	})
	return bytes, err
}

// DropUnwanted deletes the staging directories on a disk, even if that is full. It spares those
// that are in use, and those for which wanted is true. Its argument is the name of the replica's
// directory.
func DropUnwanted(disk *datadir.Dir, wanted func(name string) bool) error {
	entries, err := os.ReadDir(disk.Join(datadir.Restored))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	for _, entry := range entries {
		if name, isStaging := strings.CutSuffix(entry.Name(), datadir.Moving); isStaging && !wanted(name) {
			err = errors.Join(err, drop(disk, disk.Join(datadir.Restored, entry.Name())))
		}
	}
	return err
}

func drop(disk *datadir.Dir, dir string) error {
	locked, err := lock(dir)
	if errors.Is(err, errInUse) || errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer locked.Close()

	// On a full disk, the files are deleted one by one where they are.
	if err := diskstore.ForgetProgress(filepath.Join(dir, storeDir)); err != nil {
		return err
	}
	return disk.Discard(dir)
}
