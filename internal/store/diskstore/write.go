package diskstore

import (
	"fmt"

	"golang.org/x/sys/unix"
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

// WriteObject implements Store.
func (o *objects) WriteObject(id uint64, off int64, data []byte) error {
	return o.change(id, off, int64(len(data)), true, func(f *file, from, length int64) error {
		piece := int64(pieceBytes)
		trails := length >= streamBytes && from > trailBytes && o.unread != nil && o.unread()
		if trails {
			piece = trailBytes
		}
		for at, end := from, from+length; at < end; {
			n, err := unix.Pwrite(f.fd, data[:min(end-at, piece-at%piece)], at)
			if err == unix.EINTR {
				continue
			}
			if err != nil {
				return fmt.Errorf("store: write object %x: %w", id, err)
			}
			data, at = data[n:], at+int64(n)
		}
		// Both calls are advice, and do not wait for the disk as O_DIRECT would. They leave its
		// errors for the checkpoint's fdatasync.
		if length >= streamBytes {
			_ = unix.SyncFileRange(f.fd, from, length, unix.SYNC_FILE_RANGE_WRITE)
		}
		if trails {
			behind := max(from-2*trailBytes, 0)
			_ = unix.Fadvise(f.fd, behind, from-trailBytes-behind, unix.FADV_DONTNEED)
		}
		return nil
	})
}
