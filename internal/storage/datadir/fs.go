package datadir

import (
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// FS is the file system through which a Dir reaches its disk. Tests replace it to make a disk hang
// or fail. The methods that it adds to vfs.FS behave like the functions of those names in package
// os, unless they say otherwise.
type FS interface {
	vfs.FS
	// ReadFile, unlike vfs.ReadFile, needs no right to write.
	ReadFile(name string) ([]byte, error)
	ReadDir(dir string) ([]fs.DirEntry, error)
	Lstat(name string) (fs.FileInfo, error)
	RemoveAll(name string) error
	// Touch is vfs.Touch.
	Touch(name string, now time.Time) error
	// Lock creates a file if it is missing, and takes its flock(2). If another holds that, the
	// error wraps unix.EWOULDBLOCK.
	Lock(name string) (unlock func(), err error)
}

// OS returns the operating system's file system.
func OS() FS { return osFS{vfs.OS()} }

type osFS struct{ vfs.FS }

func (osFS) ReadFile(name string) ([]byte, error)      { return os.ReadFile(name) }
func (osFS) ReadDir(dir string) ([]fs.DirEntry, error) { return os.ReadDir(dir) }
func (osFS) Lstat(name string) (fs.FileInfo, error)    { return os.Lstat(name) }
func (osFS) RemoveAll(name string) error               { return os.RemoveAll(name) }
func (osFS) Touch(name string, now time.Time) error    { return vfs.Touch(name, now) }

func (osFS) Lock(name string) (unlock func(), err error) {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, err
	}
	return func() { f.Close() }, nil
}
