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

// noPage is the value of Direct.lastPageOff while no page is cached.
const noPage = -1

// ErrNotDirect means that a write must go through the page cache. Part of it may already have been
// written.
var ErrNotDirect = errors.New("vfs: direct I/O is not possible")

// Direct writes to a file with O_DIRECT, bypassing the page cache, and waits for the disk. This
// saves the kernel from allocating, clearing and later freeing pages for data that will not be
// read. The file may be read concurrently, but a Direct is not safe for concurrent use.
type Direct struct {
	fd int
	// lastPage is a copy of the final page of the last write. lastPageOff is its offset, or noPage.
	lastPage    [pageBytes]byte
	lastPageOff int64
}

// OpenDirect reopens f, which must come from OS, for direct I/O. It returns nil on failure. It also
// returns nil on file systems other than ext4 and XFS, because only those two are known to keep
// direct writes coherent with the page cache.
func OpenDirect(f File) (direct *Direct) {
	if file, ok := f.(*osFile); ok {
		_ = file.raw.Control(func(fd uintptr) { direct = openDirect(int(fd)) }) // fails if the file is closed
	}
	return direct
}

func openDirect(fd int) *Direct {
	var stat unix.Statfs_t
	if err := unix.Fstatfs(fd, &stat); err != nil {
		return nil
	}
	if stat.Type != unix.EXT4_SUPER_MAGIC && stat.Type != unix.XFS_SUPER_MAGIC {
		return nil
	}

	// The file is opened anew, because a duplicate descriptor would share O_DIRECT with the
	// original.
	direct, err := unix.Open("/proc/self/fd/"+strconv.Itoa(fd), unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	return &Direct{fd: direct, lastPageOff: noPage}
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

	d.lastPageOff = noPage // the zeros may overwrite it
	for end := off + length; off < end; off += largeStageBytes {
		zeros := zeroStage().bytes[:min(end-off, largeStageBytes)]
		if err := d.put(zeros, off, 0 /* flags */); err != nil {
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
	if off%pageBytes+total(bufs) <= largeStageBytes {
		return d.write(bufs, off, unix.RWF_DSYNC)
	}

	// The write takes several system calls, which share one sync.
	n, err := d.write(bufs, off, 0 /* flags */)
	if err != nil {
		return 0, err
	}
	if err := IgnoringEINTR(func() error { return unix.Fdatasync(d.fd) }); err != nil {
		return 0, fmt.Errorf("fdatasync: %w", err)
	}
	return n, nil
}

// write copies bufs to an aligned staging buffer, and writes that each time that it is full. flags
// are those of pwritev2. It returns ErrNotDirect if d is nil or the data does not end at a page
// boundary.
func (d *Direct) write(bufs [][]byte, off int64, flags int) (int64, error) {
	size := total(bufs)
	headBytes := off % pageBytes
	endsAtPageBoundary := (off+size)%pageBytes == 0
	if d == nil || !endsAtPageBoundary {
		return 0, ErrNotDirect
	}

	pool := &smallStages
	if headBytes+size > smallStageBytes {
		pool = &largeStages
	}
	staging := pool.Get().(*stage)
	if staging == nil {
		return 0, ErrNotDirect
	}
	defer pool.Put(staging)

	// Only whole pages can be written, so the first piece starts with what precedes off in its
	// page.
	piece := staging.bytes[:headBytes]
	pieceOff := off - headBytes
	if headBytes > 0 {
		if err := d.readPage(piece[:pageBytes], pieceOff); err != nil {
			return 0, err
		}
	}

	d.lastPageOff = noPage // its content is unknown if the write fails
	for _, buf := range bufs {
		for len(buf) > 0 {
			if len(piece) == cap(piece) {
				if err := d.put(piece, pieceOff, flags); err != nil {
					return 0, err
				}
				pieceOff += int64(len(piece))
				piece = piece[:0]
			}
			n := min(len(buf), cap(piece)-len(piece))
			piece = append(piece, buf[:n]...)
			buf = buf[n:]
		}
	}
	if err := d.put(piece, pieceOff, flags); err != nil {
		return 0, err
	}
	if size == 0 {
		return 0, nil
	}

	// The next write may start within the last page, and then need not read it from the disk.
	copy(d.lastPage[:], piece[len(piece)-pageBytes:])
	d.lastPageOff = off + size - pageBytes
	return size, nil
}

// readPage reads the page at off, from memory if the last write ended with it.
func (d *Direct) readPage(page []byte, off int64) error {
	if off == d.lastPageOff {
		copy(page, d.lastPage[:])
		return nil
	}

	if n, _ := unix.Pread(d.fd, page, off); n != len(page) {
		// If the disk is at fault, the buffered write reports it.
		return ErrNotDirect
	}
	return nil
}

// put writes whole, aligned pages. The flags are those of pwritev2.
func (d *Direct) put(pages []byte, off int64, flags int) error {
	for len(pages) > 0 {
		n, err := unix.Pwritev2(d.fd, [][]byte{pages}, off, flags)
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.EINVAL || err == unix.EOPNOTSUPP || err == unix.ENOSYS:
			// The host does not accept the alignment, the flags or pwritev2 itself.
			return ErrNotDirect
		case err != nil:
			return fmt.Errorf("direct write: %w", err)
		case n == 0:
			return fmt.Errorf("direct write: %w", io.ErrShortWrite)
		}

		pages = pages[n:]
		off += int64(n)
	}
	return nil
}
