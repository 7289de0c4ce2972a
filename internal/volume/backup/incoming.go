package backup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// incomingPrefix is the name prefix of files that are being written. It is followed by digits.
const incomingPrefix = ".incoming-"

// incomingFile is a backup file that is still being written under a temporary name. The writer
// holds a flock on it, which the kernel releases when the process exits. Other processes can thus
// distinguish an abandoned file from one in progress. On file systems without locks, no file is
// considered abandoned.
type incomingFile struct {
	*os.File
}

// newIncomingFile removes the leftovers of killed backups from a directory and creates a new file
// in it.
func newIncomingFile(dir string) (*incomingFile, error) {
	removeAbandoned(dir)
	for {
		f, err := os.CreateTemp(dir, incomingPrefix)
		if errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("backup: directory %s does not exist: if a disk should be mounted there, mount it; otherwise create the directory", dir)
		}
		if err != nil {
			return nil, fmt.Errorf("backup: %w", err)
		}
		in := &incomingFile{f}
		err = lock(f)
		if err == nil || !errors.Is(err, unix.EWOULDBLOCK) {
			// Before the file was locked, another backup may have removed it as abandoned.
			named, nameErr := os.Stat(f.Name())
			mine, err := f.Stat()
			if err != nil {
				return nil, errors.Join(fmt.Errorf("backup: %w", err), in.discard())
			}
			if nameErr == nil && os.SameFile(named, mine) {
				return in, nil
			}
		}
		if err := f.Close(); err != nil {
			return nil, fmt.Errorf("backup: %w", err)
		}
	}
}

// finish syncs the file and gives it its final name.
func (in *incomingFile) finish(name string) error {
	if err := in.Sync(); err != nil {
		return fmt.Errorf("backup: sync: %w", err)
	}
	// Keep the file open until it is renamed. Without the lock it could be considered abandoned.
	if err := os.Rename(in.Name(), name); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if err := in.Close(); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return syncDir(filepath.Dir(name))
}

// discard removes the file.
func (in *incomingFile) discard() error {
	err := os.Remove(in.Name())
	if errors.Is(err, os.ErrNotExist) {
		err = nil // already renamed
	}
	if closed := in.Close(); !errors.Is(closed, os.ErrClosed) {
		err = errors.Join(err, closed)
	}
	return err
}

// removeAbandoned removes the files of backups whose processes have exited. Files that cannot be
// removed are harmless and stay.
func removeAbandoned(dir string) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return // creating the file will report the error
	}
	for _, e := range entries {
		digits, ok := strings.CutPrefix(e.Name(), incomingPrefix)
		if ok && digits != "" && strings.Trim(digits, "0123456789") == "" && e.Type().IsRegular() {
			removeIfAbandoned(filepath.Join(dir, e.Name()))
		}
	}
}

func removeIfAbandoned(name string) {
	f, err := os.OpenFile(name, os.O_RDWR|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }() // nothing was written
	if lock(f) == nil && looksLikeBackup(f) {
		_ = os.Remove(name) // see removeAbandoned
	}
}

// looksLikeBackup reports whether a file starts like a backup, as opposed to an unrelated file with
// a matching name.
func looksLikeBackup(f *os.File) bool {
	head := make([]byte, len(magic))
	n, err := f.ReadAt(head, 0)
	return (err == nil || err == io.EOF) && strings.HasPrefix(magic, string(head[:n]))
}

// lock locks a file, or returns unix.EWOULDBLOCK immediately if another process holds the lock.
func lock(f *os.File) error {
	for {
		if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("backup: sync %s: %w", dir, err)
	}
	return nil
}
