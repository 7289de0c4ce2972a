package diskstore

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// streamBytes is from what size on a write sets out for the disk at once. Left to the next
// checkpoint, hundreds of them would be in the log's way together, and all clients would wait.
const streamBytes = 256 << 10

// trailBytes is how far behind such writes the page cache is given back where nobody reads: the
// disk has had time for that by then. So a stream uses the same few pages again and again.
const trailBytes = 16 << 20

// pieceBytes is the most that one call writes of what stays in the page cache. The kernel makes a
// folio as large as the write, and ext4 goes through all its blocks for each small write later.
const pieceBytes = 128 << 10

// Demand is who waits for what is being written.
type Demand int

// The demands on a store.
const (
	// Read: clients may read it soon, so it belongs into the page cache.
	Read Demand = iota
	// Unread: nobody is expected to, but more writes are waiting.
	Unread
	// Unhurried: nobody is expected to, and there is time to wait for the disk.
	Unhurried
)

// WriteObject implements Store.
func (o *objects) WriteObject(id uint64, off int64, data []byte) error {
	return o.change(id, off, int64(len(data)), true, func(f *file, from, length int64) error {
		if err := o.write(f.fd, data[:length], from); err != nil {
			return fmt.Errorf("store: write object %x: %w", id, err)
		}
		data = data[length:]
		return nil
	})
}

func (o *objects) write(fd int, data []byte, off int64) error {
	if len(data) < streamBytes {
		return writePieces(fd, data, off, pieceBytes)
	}
	demand := o.demand()
	if demand == Unhurried {
		if err := vfs.WriteDirect(fd, data, off); !errors.Is(err, vfs.ErrNotDirect) {
			return err
		}
	}
	piece, trails := int64(pieceBytes), demand != Read && off > trailBytes
	if trails {
		piece = trailBytes
	}
	if err := writePieces(fd, data, off, piece); err != nil {
		return err
	}
	// Both calls are advice, and do not wait for the disk. They leave its errors for the
	// checkpoint's fdatasync.
	_ = unix.SyncFileRange(fd, off, int64(len(data)), unix.SYNC_FILE_RANGE_WRITE)
	if trails {
		behind := max(off-2*trailBytes, 0)
		_ = unix.Fadvise(fd, behind, off-trailBytes-behind, unix.FADV_DONTNEED)
	}
	return nil
}

// writePieces writes through the page cache, with a call for each multiple of piece.
func writePieces(fd int, data []byte, off, piece int64) error {
	for len(data) > 0 {
		n, err := unix.Pwrite(fd, data[:min(int64(len(data)), piece-off%piece)], off)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return err
		}
		data, off = data[n:], off+int64(n)
	}
	return nil
}
