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

// WriteObject implements Store.
func (o *objects) WriteObject(id uint64, off int64, data []byte) error {
	return o.change(id, off, int64(len(data)), true, func(f *file, at, length int64) error {
		for end := at + length; at < end; {
			n, err := o.write(f.fd, data[:end-at], at)
			if err == unix.EINTR {
				continue
			}
			if err != nil {
				return fmt.Errorf("store: write object %x: %w", id, err)
			}
			data, at = data[n:], at+int64(n)
		}
		return nil
	})
}

// write is pwrite. It does not wait for the disk, as O_DIRECT would.
func (o *objects) write(fd int, b []byte, at int64) (int, error) {
	n, err := unix.Pwrite(fd, b, at)
	if n < streamBytes {
		return n, err
	}
	// Both calls are advice. They leave errors of the disk for the checkpoint's fdatasync.
	_ = unix.SyncFileRange(fd, at, int64(n), unix.SYNC_FILE_RANGE_WRITE)
	if end := at - trailBytes; end > 0 && o.unread != nil && o.unread() {
		from := max(end-trailBytes, 0)
		_ = unix.Fadvise(fd, from, end-from, unix.FADV_DONTNEED)
	}
	return n, nil
}
