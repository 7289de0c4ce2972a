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

// pieceBytes is the most that one call writes. The kernel makes a folio of the page cache as large
// as the write, and ext4 goes through all its blocks for each small write into it later.
const pieceBytes = 128 << 10

// WriteObject implements Store.
func (o *objects) WriteObject(id uint64, off int64, data []byte) error {
	return o.change(id, off, int64(len(data)), true, func(f *file, from, length int64) error {
		for at, end := from, from+length; at < end; {
			n, err := unix.Pwrite(f.fd, data[:min(end-at, pieceBytes-at%pieceBytes)], at)
			if err == unix.EINTR {
				continue
			}
			if err != nil {
				return fmt.Errorf("store: write object %x: %w", id, err)
			}
			data, at = data[n:], at+int64(n)
		}
		if length >= streamBytes {
			o.stream(f.fd, from, length)
		}
		return nil
	})
}

// stream sends what was written on its way. It does not wait for the disk, as O_DIRECT would.
func (o *objects) stream(fd int, at, length int64) {
	// Both calls are advice. They leave errors of the disk for the checkpoint's fdatasync.
	_ = unix.SyncFileRange(fd, at, length, unix.SYNC_FILE_RANGE_WRITE)
	if end := at - trailBytes; end > 0 && o.unread != nil && o.unread() {
		from := max(end-trailBytes, 0)
		_ = unix.Fadvise(fd, from, end-from, unix.FADV_DONTNEED)
	}
}
