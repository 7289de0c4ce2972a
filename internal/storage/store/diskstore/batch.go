package diskstore

import (
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
)

var _ store.BatchReader = (*Disk)(nil)

// fiemap is struct fiemap of linux/fiemap.h, with room for its result.
type fiemap struct {
	start, length          uint64
	_, mapped, capacity, _ uint32
	extents                [64]struct {
		logical, physical, length uint64
		_                         [2]uint64
		flags                     uint32
		_                         [3]uint32
	}
}

const (
	ioctlFiemap = 0xc020660b // FS_IOC_FIEMAP
	// extentUnknown marks an extent without an address, such as one that is only in the page cache.
	extentUnknown = 0x2
)

// MapObject implements store.BatchReader. It maps only the host file in which the range begins.
func (o *objects) MapObject(id uint64, off, length int64) (extents []store.Extent) {
	key, fileOff := o.locate(id, off)

	// The cache of open files is left to clients.
	fd, err := unix.Open(o.path(key), unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)

	const maxExtents = 1 << 16
	chunkStart := uint64(off - fileOff)
	end := uint64(fileOff + min(length, o.chunkSize()-fileOff))
	for next := uint64(fileOff); next < end && len(extents) < maxExtents; {
		request := fiemap{start: next, length: end - next}
		request.capacity = uint32(len(request.extents))
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), ioctlFiemap, uintptr(unsafe.Pointer(&request)))
		if errno != 0 {
			break
		}

		for _, e := range request.extents[:request.mapped] {
			next = e.logical + e.length
			if e.flags&extentUnknown == 0 {
				extents = append(extents, store.Extent{
					Off:     chunkStart + e.logical,
					Length:  e.length,
					Address: e.physical,
				})
			}
		}
		if request.mapped < request.capacity {
			break
		}
	}
	return extents
}

// ReadObjects implements store.BatchReader. One thread submits the reads, because those of several
// goroutines would reach the disk in any order.
func (o *objects) ReadObjects(reads []store.Read, uncached bool) {
	for group := range slices.Chunk(reads, maxInFlight) {
		if uncached {
			o.readDirect(group)
			continue
		}

		for _, read := range group {
			o.prefetch(read)
		}
		for i, read := range group {
			group[i].Err = o.ReadObject(read.Object, read.Off, read.Buf)
		}
	}
}

// prefetch starts to bring the data of a read into the page cache. The read reports any error.
func (o *objects) prefetch(read store.Read) {
	key, off := o.locate(read.Object, read.Off)
	f, err := o.open(key, false /* create */)
	if err != nil || f == nil {
		return
	}
	defer o.files.put(f)

	// The kernel silently shortens a call to the size of the disk's largest request.
	const stepBytes = 256 << 10
	for done := 0; done < len(read.Buf); done += stepBytes {
		_ = unix.Fadvise(f.fd, off+int64(done), int64(min(stepBytes, len(read.Buf)-done)), unix.FADV_WILLNEED)
	}
}

// readDirect makes up to maxInFlight uncached reads.
func (o *objects) readDirect(reads []store.Read) {
	// ReadObjectUncached deals with everything unusual: errors, missing files, and hosts without
	// direct or asynchronous I/O.
	done := o.tryDirect(reads)
	for i, read := range reads {
		reads[i].Err = nil
		if !done[i] {
			reads[i].Err = o.ReadObjectUncached(read.Object, read.Off, read.Buf)
		}
	}
}

// tryDirect submits reads together, and reports which have succeeded.
func (o *objects) tryDirect(reads []store.Read) (done [maxInFlight]bool) {
	files := map[fileKey]int{}
	defer func() {
		for _, fd := range files {
			unix.Close(fd)
		}
	}()

	requests := make([]asyncRead, 0, len(reads))
	for i, read := range reads {
		key, off := o.locate(read.Object, read.Off)
		if off+int64(len(read.Buf)) > o.chunkSize() {
			continue
		}
		if _, isOpen := files[key]; !isOpen {
			fd, err := o.openDirect(key)
			if err != nil {
				continue
			}
			files[key] = fd
		}
		requests = append(requests, asyncRead{tag: i, fd: files[key], off: off, buf: read.Buf})
	}

	readAsync(requests, func(request asyncRead, count int) {
		if count == len(request.buf) || endsBy(request.fd, request.off+int64(count)) {
			clear(request.buf[count:])
			done[request.tag] = true
		}
	})
	return done
}

// endsBy reports whether a file is known to have no bytes from off on.
func endsBy(fd int, off int64) bool {
	var stat unix.Stat_t
	return unix.Fstat(fd, &stat) == nil && stat.Size <= off
}
