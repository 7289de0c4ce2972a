package vfs

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// OS returns the operating system's file system. Files are created with mode 0600 and directories
// with 0700, because a replica's data is private.
func OS() FS { return osFS{} }

// Touch sets the times of a file or directory of the operating system, and syncs it. That write
// needs no space, so it shows whether a disk works.
func Touch(name string, now time.Time) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}

	touchErr := os.Chtimes(name, now, now)
	syncErr := f.Sync()
	return errors.Join(touchErr, syncErr, f.Close())
}

type osFS struct{}

func (osFS) Open(name string) (File, error)       { return openOS(name, os.O_RDWR) }
func (osFS) Rename(oldName, newName string) error { return os.Rename(oldName, newName) }
func (osFS) Remove(name string) error             { return os.Remove(name) }
func (osFS) MkdirAll(dir string) error            { return os.MkdirAll(dir, 0o700) }

// Create does not follow a symbolic link, because root's commands write into directories that
// belong to the service.
func (osFS) Create(name string) (File, error) {
	return openOS(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC|unix.O_NOFOLLOW)
}

func (osFS) List(dir string) ([]string, error) {
	f, err := openFile(dir, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	names, err := f.Readdirnames(-1)
	if err := errors.Join(err, f.Close()); err != nil {
		return nil, err
	}

	slices.Sort(names)
	return names, nil
}

func (osFS) Stat(name string) (Info, error) {
	info, err := os.Stat(name)
	if err != nil {
		return Info{}, err
	}

	const statBlockBytes = 512
	blocks := info.Sys().(*syscall.Stat_t).Blocks
	return Info{Dir: info.IsDir(), Size: info.Size(), Allocated: blocks * statBlockBytes}, nil
}

func (osFS) SyncDir(dir string) error {
	f, err := openFile(dir, os.O_RDONLY)
	if err != nil {
		return err
	}
	err = f.Sync()
	return errors.Join(err, f.Close())
}

// osFile implements File. It accesses the descriptor only through os.File or its raw connection, so
// that a call that races with Close can never affect another file that reuses the descriptor.
type osFile struct {
	*os.File
	raw syscall.RawConn
}

func openFile(name string, flag int) (*os.File, error) {
	return Await(func() (*os.File, error) { return os.OpenFile(name, flag, 0o600) })
}

func openOS(name string, flag int) (File, error) {
	f, err := openFile(name, flag)
	if err != nil {
		return nil, err
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &osFile{File: f, raw: raw}, nil
}

// control runs fn on the descriptor, retrying on EINTR.
func (f *osFile) control(op string, fn func(fd int) error) error {
	var err error
	controlErr := f.raw.Control(func(fd uintptr) {
		err = IgnoringEINTR(func() error { return fn(int(fd)) })
	})
	if controlErr != nil {
		err = fs.ErrClosed // the only reason for Control itself to fail
	}

	if err != nil {
		return &fs.PathError{Op: op, Path: f.Name(), Err: err}
	}
	return nil
}

// IgnoringEINTR repeats a system call for as long as signals interrupt it.
func IgnoringEINTR(fn func() error) error {
	for {
		if err := fn(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// MaxVectors is the maximum number of buffers that Linux accepts in one pwritev (UIO_MAXIOV).
const MaxVectors = 1024

func (f *osFile) WriteVAt(bufs [][]byte, off int64) (int64, error) {
	return f.writeAll(bufs, off, unix.Pwritev)
}

func (f *osFile) WriteVSync(bufs [][]byte, off int64) (int64, error) {
	n, err := f.writeAll(bufs, off, func(fd int, bufs [][]byte, off int64) (int, error) {
		return unix.Pwritev2(fd, bufs, off, unix.RWF_DSYNC)
	})
	if !errors.Is(err, unix.EOPNOTSUPP) && !errors.Is(err, unix.ENOSYS) {
		return n, err
	}

	// Fall back to a separate sync on Linux before 4.7 and on Linux emulation layers.
	n, err = f.WriteVAt(bufs, off)
	if err != nil {
		return n, err
	}
	return n, f.Sync()
}

// writeFunc is a system call that writes some or all of bufs.
type writeFunc func(fd int, bufs [][]byte, off int64) (int, error)

// writeAll writes all of bufs, in batches of at most MaxVectors.
func (f *osFile) writeAll(bufs [][]byte, off int64, write writeFunc) (int64, error) {
	var written int64
	for len(bufs) > 0 {
		batch := bufs[:min(len(bufs), MaxVectors)]
		n, err := f.writev(batch, off+written, write)
		written += n
		if err != nil {
			return written, err
		}
		bufs = bufs[len(batch):]
	}
	return written, nil
}

// writev writes all of bufs, which must fit in one system call. It makes more calls only after a
// short write.
func (f *osFile) writev(bufs [][]byte, off int64, write writeFunc) (int64, error) {
	var written int64
	want := total(bufs)
	for written < want {
		var count int
		err := f.control("pwritev", func(fd int) (err error) {
			count, err = write(fd, skip(bufs, written), off+written)
			return err
		})
		if err != nil {
			return written, err
		}
		if count == 0 {
			return written, &fs.PathError{Op: "pwritev", Path: f.Name(), Err: io.ErrShortWrite}
		}
		written += int64(count)
	}
	return written, nil
}

// skip returns bufs without the first n bytes. It does not modify bufs.
func skip(bufs [][]byte, n int64) [][]byte {
	if n == 0 {
		return bufs
	}

	for n >= int64(len(bufs[0])) {
		n -= int64(len(bufs[0]))
		bufs = bufs[1:]
	}
	rest := slices.Clone(bufs)
	rest[0] = rest[0][n:]
	return rest
}

func (f *osFile) Sync() error { return f.control("fdatasync", unix.Fdatasync) }

func (f *osFile) Preallocate(off, length int64) error {
	err := f.control("fallocate", func(fd int) error { return unix.Fallocate(fd, 0 /* mode */, off, length) })
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}

	// The file system cannot reserve space, but the length must still grow.
	size, err := f.Size()
	if err != nil || size >= off+length {
		return err
	}
	return f.Truncate(off + length)
}

func (f *osFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
