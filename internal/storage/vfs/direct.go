package vfs

import (
	"errors"
	"fmt"
	"io"
	"strconv"

	"golang.org/x/sys/unix"
)

// pageBytes is the unit of direct writes. No common disk has larger blocks.
const pageBytes = 4096

// ErrNotDirect means that a write must go through the page cache. Part of it may already have been
// written.
var ErrNotDirect = errors.New("vfs: direct I/O is not possible")

// Direct writes to a file with O_DIRECT, bypassing the page cache, and waits for the disk. This
// saves the kernel from allocating, clearing and later freeing pages for data that will not be
// read. The file may be read concurrently, but a Direct is not safe for concurrent use.
type Direct struct {
	fd int
	// last is a copy of the final page of the last write. lastAt is its offset, or -1 if there is
	// none.
	last   [pageBytes]byte
	lastAt int64
}

// OpenDirect reopens f, which must come from OS, for direct I/O. It returns nil on failure. It also
// returns nil on file systems other than ext4 and XFS, because only those two are known to keep
// direct writes coherent with the page cache.
func OpenDirect(f File) (d *Direct) {
	if file, ok := f.(*osFile); ok {
		_ = file.raw.Control(func(fd uintptr) { d = openDirect(int(fd)) }) // fails if the file is closed
	}
	return d
}

func openDirect(fd int) *Direct {
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil || (st.Type != unix.EXT4_SUPER_MAGIC && st.Type != unix.XFS_SUPER_MAGIC) {
		return nil
	}
	direct, err := unix.Open("/proc/self/fd/"+strconv.Itoa(fd), unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	return &Direct{fd: direct, lastAt: -1}
}

// Close closes the descriptor. d may be nil.
func (d *Direct) Close() {
	if d != nil {
		_ = unix.Close(d.fd) // no write is in flight that could still fail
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

// WriteVSync is like File.WriteVSync for a write that ends on a page boundary. It returns
// ErrNotDirect for other writes and if d is nil. If off is in the middle of a page, the start of
// that page is rewritten, so the page must not have been changed other than through d since d was
// opened.
func (d *Direct) WriteVSync(bufs [][]byte, off int64) (int64, error) {
	if off%pageBytes+total(bufs) <= largeStage {
		return d.write(bufs, off, unix.RWF_DSYNC)
	}
	n, err := d.write(bufs, off, 0)
	if err != nil {
		return 0, err
	}
	if err := IgnoringEINTR(func() error { return unix.Fdatasync(d.fd) }); err != nil {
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
		return ErrNotDirect // if the disk is at fault, the buffered write reports it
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
