package diskstore

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// streamBytes is the minimum size of a write for which writeback starts immediately. Smaller ones
// are collected first: see writebackBytes.
const streamBytes = 256 << 10

// trailBytes is how far behind a streaming write data is dropped from the page cache if no reads
// are expected. By then the disk has had time to write the data, so a stream keeps reusing the same
// few pages.
const trailBytes = 16 << 20

// pieceBytes is the maximum size of one write call for data that stays in the page cache. The
// kernel allocates a folio as large as the write, and ext4 later walks all of its blocks on each
// small write.
const pieceBytes = 128 << 10

// WriteObject implements Store.
func (o *objects) WriteObject(id uint64, off int64, data []byte) error {
	return o.change(id, off, int64(len(data)), true /* create */, func(f *file, from, length int64) error {
		if err := o.write(f, data[:length], from); err != nil {
			return fmt.Errorf("store: write object %x: %w", id, err)
		}
		data = data[length:]
		return nil
	})
}

// write writes to one host file and arranges for writeback: at once for a write of at least
// streamBytes if the log shares the disk, and otherwise together with other writes.
func (o *objects) write(f *file, data []byte, off int64) error {
	fd := f.fd
	streams := len(data) >= streamBytes
	if streams {
		o.cachesStreams.Store(o.expectsReads())
	}
	if !streams || o.writeback.lazy {
		defer o.writeback.add(f.key, off, len(data))
		return writePieces(fd, data, off, pieceBytes)
	}

	// Data that no client will read soon is dropped from the page cache behind the write. Small
	// pieces help only data that stays there: see pieceBytes.
	piece := int64(pieceBytes)
	dropBehind := off > trailBytes && !o.cachesStreams.Load()
	if dropBehind {
		piece = trailBytes
	}
	if err := writePieces(fd, data, off, piece); err != nil {
		return err
	}

	o.mu.Lock()
	o.lastStream = fileRange{key: f.key, off: off, end: off + int64(len(data))}
	o.mu.Unlock()

	// Both calls are advisory and do not wait for the disk. Disk errors are reported by the
	// checkpoint's fdatasync.
	_ = unix.SyncFileRange(fd, off, int64(len(data)), unix.SYNC_FILE_RANGE_WRITE)
	if dropBehind {
		from := max(off-2*trailBytes, 0)
		to := off - trailBytes
		_ = unix.Fadvise(fd, from, to-from, unix.FADV_DONTNEED)
	}
	return nil
}

// writePieces writes through the page cache, splitting the write at multiples of piece.
func writePieces(fd int, data []byte, off, piece int64) error {
	for len(data) > 0 {
		length := min(int64(len(data)), piece-off%piece)
		n, err := unix.Pwrite(fd, data[:length], off)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return err
		}

		data = data[n:]
		off += int64(n)
	}
	return nil
}
