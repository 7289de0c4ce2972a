package vfs

import (
	"errors"
	"fmt"
	"io"
	"strconv"

	"golang.org/x/sys/unix"
)

// pageBytes is the unit of direct writes. No usual disk has larger blocks.
const pageBytes = 4096

// ErrNotDirect says that a write has to go through the page cache. Some of it may be written.
var ErrNotDirect = errors.New("vfs: cannot write past the page cache")

// Direct writes a file past the page cache (O_DIRECT), and waits for the disk. That saves the
// kernel finding, clearing and later freeing a page for what nobody is going to read. Others may
// read the file meanwhile. It is for one goroutine at a time.
type Direct struct {
	fd int
	// last is the page at lastAt, which the last write ended with; -1: none.
	last   [pageBytes]byte
	lastAt int64
}

// OpenDirect opens a file of OS once more. It returns nil if it cannot, and on file systems but
// ext4 and XFS, which are known to keep direct writes and the page cache in step.
func OpenDirect(f File) (d *Direct) {
	if file, ok := f.(*osFile); ok {
		_ = file.raw.Control(func(fd uintptr) { d = openDirect(int(fd)) }) // fails if it is closed
	}
	return d
}

func openDirect(fd int) *Direct {
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil || st.Type != unix.EXT4_SUPER_MAGIC && st.Type != unix.XFS_SUPER_MAGIC {
		return nil
	}
	direct, err := unix.Open("/proc/self/fd/"+strconv.Itoa(fd), unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	return &Direct{fd: direct, lastAt: -1}
}

// WriteDirect writes whole pages of the file with that descriptor past the page cache, and returns
// when the disk has taken them. Only a sync of the file makes them durable. For other writes, and
// where OpenDirect would fail, it returns ErrNotDirect.
func WriteDirect(fd int, data []byte, off int64) error {
	if off%pageBytes != 0 || len(data)%pageBytes != 0 {
		return ErrNotDirect
	}
	d := openDirect(fd)
	defer d.Close()
	_, err := d.write([][]byte{data}, off, 0)
	return err
}

// Close gives the descriptor back. d may be nil.
func (d *Direct) Close() {
	if d != nil {
		_ = unix.Close(d.fd) // nothing is under way that could still fail
	}
}

// WriteZeros fills whole pages with zeros, which File.Sync makes durable. If d is nil it returns
// ErrNotDirect.
func (d *Direct) WriteZeros(off, length int64) error {
	if d == nil || zeroStage() == nil {
		return ErrNotDirect
	}
	d.lastAt = -1
	for end := off + length; off < end; off += largeStage {
		if err := d.put(zeroStage().bytes[:min(end-off, largeStage)], off, 0); err != nil {
			return err
		}
	}
	return nil
}

// WriteVSync is File.WriteVSync for a write that ends with a page; for others, and if d is nil, it
// returns ErrNotDirect. What lies before off in its page is written again, so only d may have
// changed that page since it was opened.
func (d *Direct) WriteVSync(bufs [][]byte, off int64) (int64, error) {
	if off%pageBytes+total(bufs) <= largeStage {
		return d.write(bufs, off, unix.RWF_DSYNC)
	}
	n, err := d.write(bufs, off, 0)
	if err != nil {
		return 0, err
	}
	if err := ignoringEINTR(func() error { return unix.Fdatasync(d.fd) }); err != nil {
		return 0, fmt.Errorf("fdatasync: %w", err)
	}
	return n, nil
}

func (d *Direct) write(bufs [][]byte, off int64, flags int) (int64, error) {
	size, before := total(bufs), off%pageBytes
	if d == nil || (off+size)%pageBytes != 0 {
		return 0, ErrNotDirect
	}
	pool := &smallStages
	if before+size > smallStage {
		pool = &largeStages
	}
	s := pool.Get().(*stage)
	if s == nil {
		return 0, ErrNotDirect
	}
	defer pool.Put(s)
	piece, at := s.bytes[:before], off-before
	if before > 0 {
		if err := d.readPage(piece[:pageBytes], at); err != nil {
			return 0, err
		}
	}
	d.lastAt = -1
	for _, b := range bufs {
		for len(b) > 0 {
			if len(piece) == cap(piece) {
				if err := d.put(piece, at, flags); err != nil {
					return 0, err
				}
				piece, at = piece[:0], at+int64(len(piece))
			}
			n := min(len(b), cap(piece)-len(piece))
			piece, b = append(piece, b[:n]...), b[n:]
		}
	}
	if err := d.put(piece, at, flags); err != nil || size == 0 {
		return 0, err
	}
	copy(d.last[:], piece[len(piece)-pageBytes:])
	d.lastAt = off + size - pageBytes
	return size, nil
}

func (d *Direct) readPage(page []byte, at int64) error {
	if at == d.lastAt {
		copy(page, d.last[:])
	} else if n, _ := unix.Pread(d.fd, page, at); n != len(page) {
		return ErrNotDirect // if the disk is to blame, the other way says so
	}
	return nil
}

func (d *Direct) put(b []byte, at int64, flags int) error {
	for len(b) > 0 {
		n, err := unix.Pwritev2(d.fd, [][]byte{b}, at, flags)
		switch {
		case err == unix.EINTR:
		case err == unix.EINVAL, err == unix.EOPNOTSUPP, err == unix.ENOSYS:
			return ErrNotDirect
		case err != nil:
			return fmt.Errorf("direct write: %w", err)
		case n == 0:
			return fmt.Errorf("direct write: %w", io.ErrShortWrite)
		default:
			b, at = b[n:], at+int64(n)
		}
	}
	return nil
}
