package diskstore

import (
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// ReadObjectUncached implements Store. It opens the file by name, so it also notices a file that
// was deleted or replaced while the store had it open. The host decides whether buf and off are
// aligned well enough for direct I/O; otherwise the page cache is used.
func (o *objects) ReadObjectUncached(id uint64, off int64, buf []byte) error {
	key, fileOff := o.locate(id, off)
	if fileOff+int64(len(buf)) > o.chunkSize() {
		return o.ReadObject(id, off, buf)
	}

	fd, err := vfs.Await(func() (int, error) { return o.openDirect(key) })
	if err != nil {
		// The file is missing, or the host has no direct I/O. ReadObject deals with both.
		return o.ReadObject(id, off, buf)
	}
	defer unix.Close(fd)

	n, err := unix.Pread(fd, buf, fileOff)
	switch {
	case err == unix.EINVAL || err == unix.EINTR:
		// EINVAL means that buf or the offset is not aligned for direct I/O.
		return o.ReadObject(id, off, buf)
	case err != nil:
		return store.Unreadable(fmt.Sprintf("read object %x", id), err)
	}

	// Part of buf is left at the end of the file, or after a short read.
	return o.ReadObject(id, off+int64(n), buf[n:])
}

// openDirect opens a file by name for direct reads, and notices if it was deleted or replaced.
func (o *objects) openDirect(key fileKey) (fd int, err error) {
	fd, err = unix.Open(o.path(key), unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NOFOLLOW|unix.O_DIRECT, 0)
	replaced := err == nil && !o.files.matches(key, fd)
	if replaced || isNotExist(err) {
		o.forgetLost(key)
	}
	return fd, err
}

// forgetLost closes a file that no longer has its name, so that a repair creates a new one. The
// file may be the link that ShareObject remembers, so its next call must check again.
func (o *objects) forgetLost(key fileKey) {
	o.files.forget(key)
	o.mu.Lock()
	o.lastLinkedID = noObject
	o.mu.Unlock()
}

// ObjectLength implements Store.
func (o *objects) ObjectLength(id uint64) (int64, error) {
	chunks, err := o.extraChunks(id)
	if err != nil {
		return 0, err
	}

	// A truncation may have removed the last chunks since they were listed.
	for _, chunk := range slices.Backward(append([]uint32{0}, chunks...)) {
		info, err := os.Stat(o.path(fileKey{id: id, chunk: chunk}))
		if isNotExist(err) {
			continue
		}
		if err != nil {
			return 0, store.Unreadable(fmt.Sprintf("get the length of object %x", id), err)
		}

		start := int64(chunk) << o.offsetBits
		return start + info.Size(), nil
	}
	return 0, nil
}
