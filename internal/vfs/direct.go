package vfs

import (
	"os"
	"strconv"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// UncachedBytes is from how much on it pays to write past the page cache.
	UncachedBytes = 256 << 10
	// directBytes is how much goes to the disk at a time.
	directBytes = 2 << 20
)

var pageBytes = int64(os.Getpagesize())

// directBuffers begin at a page, as the disk needs it.
var directBuffers = sync.Pool{New: func() any {
	b := make([]byte, directBytes+pageBytes)
	return (*[directBytes]byte)(b[-uintptr(unsafe.Pointer(&b[0]))%uintptr(pageBytes):])
}}

// WriteDirect writes the whole pages in bufs, which belong at off of an open file, past the page
// cache. It returns which bytes of bufs it has written; the caller writes the others as usual, and
// nobody else may write meanwhile. Nothing is durable by it.
//
// There is no error: many file systems cannot do it, and a disk that is full or fails says so
// again.
func WriteDirect(fd int, bufs [][]byte, off int64) (from, to int64) {
	from = -off & (pageBytes - 1)
	end := (off+total(bufs))&^(pageBytes-1) - off
	if end <= from {
		return 0, 0
	}
	// The flag would hold for all who use fd, and the file may have another name by now.
	direct, err := unix.Open("/proc/self/fd/"+strconv.Itoa(fd), unix.O_WRONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, 0
	}
	defer unix.Close(direct)
	buffer := directBuffers.Get().(*[directBytes]byte)
	defer directBuffers.Put(buffer)
	for to = from; to < end; {
		piece := buffer[:0]
		for _, b := range between(bufs, to, min(end, to+directBytes)) {
			piece = append(piece, b...)
		}
		if n, _ := unix.Pwrite(direct, piece, off+to); n != len(piece) {
			break
		}
		to += int64(len(piece))
	}
	return from, to
}

// between returns the bytes [from, to) of bufs.
func between(bufs [][]byte, from, to int64) (part [][]byte) {
	for _, b := range bufs {
		n := int64(len(b))
		if lo, hi := max(from, 0), min(to, n); lo < hi {
			part = append(part, b[lo:hi])
		}
		from, to = from-n, to-n
	}
	return part
}

func (f *osFile) WriteVUncached(bufs [][]byte, off int64) (int64, error) {
	var from, to int64
	butLast := between(bufs, 0, total(bufs)-1)
	if err := f.control("pwrite", func(fd int) error { from, to = WriteDirect(fd, butLast, off); return nil }); err != nil {
		return 0, err
	}
	if n, err := f.WriteVAt(between(bufs, 0, from), off); err != nil {
		return n, err
	}
	n, err := f.WriteVAt(between(bufs, to, total(bufs)), off+to)
	return to + n, err
}
