package link

import (
	"bufio"
	"errors"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// wire is the transport beneath a TLS connection. It can buffer the output of TLS, so that many
// records take one system call and writing a record never blocks.
type wire struct {
	net.Conn
	raw    syscall.RawConn // nil if the connection does not support nonblocking writes
	reader *bufio.Reader   // nil if reads are not buffered
	// smallSegmentBytes is nonzero if the connection uses small segments; see writeBlocking.
	smallSegmentBytes int

	mu sync.Mutex
	// gather means that writes are buffered in out until flush or tryFlush.
	gather bool
	// closing means that the connection is about to be closed, so data is written only if the
	// socket has space for it.
	closing bool
	// flushing means that flush is writing, so no other goroutine may write.
	flushing bool
	out      []byte
	spare    []byte // reusable buffer that replaces out during a flush
}

func newWire(conn net.Conn) *wire {
	w := &wire{Conn: conn}
	if tcp, ok := conn.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			w.raw = raw
			w.smallSegmentBytes = smallSegment(raw)
		}
	}
	return w
}

// isKernelSocket reports whether the connection has a descriptor for system calls.
func (w *wire) isKernelSocket() bool { return w.raw != nil }

func (w *wire) usesSmallSegments() bool { return w.smallSegmentBytes != 0 }

// smallSegment returns the payload size of a segment if either side opened the connection with
// small segments, and 0 otherwise.
func smallSegment(raw syscall.RawConn) (size int) {
	_ = raw.Control(func(fd uintptr) {
		// The result is the configured size minus the space for TCP options.
		largestSmall := segments[1]
		current, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG)
		if err == nil && current <= largestSmall {
			size = current
		}
	})
	return size
}

// writeBlocking writes to the socket, waiting for space if necessary. Small segments are written
// one at a time with MSG_EOR, so that the kernel does not merge them. Otherwise it would pass
// several segments to a device as one packet, which software along the path may treat as oversized
// and drop.
func (w *wire) writeBlocking(data []byte) (int, error) {
	if !w.usesSmallSegments() {
		return w.Conn.Write(data)
	}

	// These escape to the heap, so they must not be named results.
	var written int
	var err error

	// RawConn.Write waits for space and calls again for as long as the function returns false.
	waitErr := w.raw.Write(func(fd uintptr) bool {
		sent, sendErr := w.send(int(fd), data[written:])
		written += sent
		err = sendErr
		return !errors.Is(sendErr, unix.EAGAIN)
	})
	if waitErr != nil {
		return written, waitErr
	}
	return written, err
}

// send writes as much as the socket has space for. It writes small segments one at a time, so that
// the kernel does not merge them (see writeBlocking).
func (w *wire) send(fd int, data []byte) (sent int, err error) {
	if !w.usesSmallSegments() {
		sent, err = unix.Write(fd, data)
		return max(sent, 0), err // a failed write(2) returns -1
	}

	for sent < len(data) {
		end := min(len(data), sent+w.smallSegmentBytes)
		n, err := unix.SendmsgN(fd, data[sent:end], nil /* oob */, nil /* to */, unix.MSG_EOR|unix.MSG_NOSIGNAL)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return sent, err
		}
		sent += n
	}
	return sent, nil
}

// readBytes is the size of a buffered wire's reads. A TLS record holds at most 16 KiB.
const readBytes = 64 << 10

// bufferReads enables large reads. No read may be in progress.
func (w *wire) bufferReads() { w.reader = bufio.NewReaderSize(w.Conn, readBytes) }

func (w *wire) Read(data []byte) (int, error) {
	if w.reader != nil {
		return w.reader.Read(data)
	}
	return w.Conn.Read(data)
}

// Write writes to the socket or, while the wire is gathering or closing, to the buffer, without
// blocking.
func (w *wire) Write(data []byte) (int, error) {
	w.mu.Lock()
	if !w.gather && !w.closing {
		w.mu.Unlock()
		return w.writeBlocking(data)
	}
	defer w.mu.Unlock()

	w.out = append(w.out, data...)
	if w.closing {
		// No flush will follow, so this is the only chance to send the data.
		w.tryFlushLocked()
	}
	return len(data), nil
}

func (w *wire) startGathering() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.gather = true
}

func (w *wire) startClosing() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closing = true
}

// buffered returns the number of buffered bytes.
func (w *wire) buffered() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.out)
}

// tryFlush writes as much as the socket accepts now and reports whether the buffer is empty.
func (w *wire) tryFlush() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tryFlushLocked()
	return len(w.out) == 0
}

// tryFlushLocked writes as much of the buffer as the socket accepts now. w.mu must be held.
func (w *wire) tryFlushLocked() {
	// Writing during a flush would put these bytes ahead of older ones.
	if !w.isKernelSocket() || w.flushing || len(w.out) == 0 {
		return
	}

	// A broken connection accepts no data, so any error surfaces when flush writes the rest.
	_ = w.raw.Write(func(fd uintptr) bool {
		sent, _ := w.send(int(fd), w.out)
		if sent > 0 {
			left := copy(w.out, w.out[sent:])
			w.out = w.out[:left]
		}
		return true // do not wait for space
	})
}

// keepBytes is the maximum size of a buffer that a wire keeps for reuse.
const keepBytes = 512 << 10

// flush writes all buffered data, blocking as necessary.
func (w *wire) flush() error {
	w.mu.Lock()
	if w.closing { // buffered data may be lost
		w.mu.Unlock()
		return net.ErrClosed
	}
	data := w.out
	if len(data) == 0 {
		w.mu.Unlock()
		return nil
	}

	// The write may block, so it runs without the lock. Meanwhile, Write fills the spare buffer.
	w.out = w.spare[:0]
	w.spare = nil
	w.flushing = true
	w.mu.Unlock()

	_, err := w.writeBlocking(data)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.flushing = false
	if cap(data) <= keepBytes {
		w.spare = data
	}
	return err
}

// NetConn returns the underlying connection, to give access to its socket options.
func (w *wire) NetConn() net.Conn { return w.Conn }
