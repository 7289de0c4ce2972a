package diskstore

import (
	"runtime"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file uses Linux's native asynchronous I/O, with which the kernel merges adjacent direct
// reads even of different files. Unlike io_uring, containers allow it by default.

// maxInFlight is the number of reads that are submitted together.
const maxInFlight = 128

// asyncRead is a read of a file that is open for direct I/O.
type asyncRead struct {
	tag int // for the caller
	fd  int
	off int64
	buf []byte
}

// controlBlock is struct iocb of linux/aio_abi.h. The operation 0 is a read.
type controlBlock struct {
	data       uint64
	_          [3]uint32
	fd         uint32
	buf, bytes uint64
	off        int64
	_          [2]uint64
}

// completion is struct io_event.
type completion struct {
	data, _   uint64
	result, _ int64
}

// contextPool holds idle AIO contexts, because destroying one takes tens of milliseconds. Jobs take
// turns, so there is about one for each disk.
type contextPool struct {
	mu   sync.Mutex
	idle []uintptr
}

var aioContexts contextPool

// get returns a context, or false if the kernel refuses to create one.
func (p *contextPool) get() (id uintptr, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if last := len(p.idle) - 1; last >= 0 {
		id = p.idle[last]
		p.idle = p.idle[:last]
		return id, true
	}
	_, _, errno := unix.Syscall(unix.SYS_IO_SETUP, maxInFlight, uintptr(unsafe.Pointer(&id)), 0)
	return id, errno == 0
}

func (p *contextPool) put(id uintptr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, id)
}

// readAsync submits up to maxInFlight reads in order, and waits for them. It calls succeeded with
// the number of bytes for each that the kernel has accepted and completed without an error.
func readAsync(reads []asyncRead, succeeded func(read asyncRead, count int)) {
	if len(reads) == 0 {
		return
	}
	id, ok := aioContexts.get()
	if !ok {
		return
	}

	var pinner runtime.Pinner
	defer pinner.Unpin()
	blocks := make([]*controlBlock, len(reads))
	for i, read := range reads {
		buf := unsafe.SliceData(read.buf)
		pinner.Pin(buf)
		blocks[i] = &controlBlock{
			data:  uint64(i),
			fd:    uint32(read.fd),
			buf:   uint64(uintptr(unsafe.Pointer(buf))),
			bytes: uint64(len(read.buf)),
			off:   read.off,
		}
	}
	pending, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, id, uintptr(len(blocks)), uintptr(unsafe.Pointer(&blocks[0])))
	if errno != 0 {
		pending = 0
	}

	var events [maxInFlight]completion
	for pending > 0 {
		count, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, id, pending, pending,
			uintptr(unsafe.Pointer(&events)), 0 /* timeout */, 0)
		if errno == unix.EINTR {
			continue
		}
		if errno != 0 {
			// This waits until the kernel has stopped writing to the buffers.
			_, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, id, 0, 0)
			return
		}

		for _, event := range events[:count] {
			if event.result >= 0 {
				succeeded(reads[event.data], int(event.result))
			}
		}
		pending -= count
	}
	aioContexts.put(id)
}
