package diskstore

import (
	"slices"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
)

var _ store.BatchReader = (*Disk)(nil)

// MapObject implements store.BatchReader. It maps only the host file in which the range begins.
func (o *objects) MapObject(id uint64, off, length int64) (extents []store.Extent) {
	key, fileOff := o.locate(id, off)

	// The cache of open files is left to clients.
	fd, err := unix.Open(o.path(key), unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)

	chunkStart := off - fileOff
	pieces, _ := extentsIn(fd, fileOff, min(length, o.chunkSize()-fileOff)) // not every host can tell
	for _, piece := range pieces {
		if piece.flags&extentUnknown == 0 {
			extents = append(extents, store.Extent{
				Off:     uint64(chunkStart + piece.logical),
				Length:  uint64(piece.length),
				Address: uint64(piece.physical),
			})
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
