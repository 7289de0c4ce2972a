package transport

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"sync"

	"holdfast/internal/base/buffers"
	"holdfast/internal/network/link"
)

// readFrame reads one frame and returns its content in a buffer of its own.
func readFrame(r *bufio.Reader, limit int) ([]byte, error) {
	var head [frameHeaderBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}

	size := binary.BigEndian.Uint32(head[:])
	if int64(size) > int64(limit) {
		return nil, fmt.Errorf("%w: %d bytes exceeds the limit of %d", ErrBadFrame, size, limit)
	}

	frame := buffers.Get(int(size))
	if _, err := io.ReadFull(r, frame); err != nil {
		return nil, fmt.Errorf("read a frame: %w", err)
	}
	return frame, nil
}

// holdsFrame reports whether r has buffered the entire next frame. That is never so for a split
// frame, whose flag reads as a huge length.
func holdsFrame(r *bufio.Reader) bool {
	if r.Buffered() < frameHeaderBytes {
		return false
	}

	head, _ := r.Peek(frameHeaderBytes) // already buffered
	return int64(r.Buffered()-frameHeaderBytes) >= int64(binary.BigEndian.Uint32(head))
}

// Stream carries the frames of a snapshot in both directions. Send and Receive may be called
// concurrently by two goroutines, and Close by any goroutine.
type Stream interface {
	// Send sends one frame of at most MaxStreamFrameBytes. The caller may reuse b afterwards.
	Send(b []byte) error
	// Receive returns the next frame in its own buffer, or io.EOF after the last frame.
	Receive() ([]byte, error)
	Close() error
}

// MaxStreamFrameBytes bounds a frame of a Stream.
const MaxStreamFrameBytes = 1 << 20

// stream implements Stream over a connection of its own.
type stream struct {
	conn   *link.Conn
	reader *bufio.Reader
	close  func() error
}

func newStream(conn *link.Conn, r *bufio.Reader) *stream {
	conn.AllowPauses() // the receiver reads only as fast as its disk writes
	return &stream{conn: conn, reader: r, close: sync.OnceValue(conn.Close)}
}

func (s *stream) Send(b []byte) error {
	if len(b) > MaxStreamFrameBytes {
		return fmt.Errorf("transport: full copy frame of %d bytes is too large", len(b))
	}

	var head [frameHeaderBytes]byte
	binary.BigEndian.PutUint32(head[:], uint32(len(b)))
	return s.conn.WriteBuffers([][]byte{head[:], b})
}

func (s *stream) Receive() ([]byte, error) { return readFrame(s.reader, MaxStreamFrameBytes) }

func (s *stream) Close() error { return s.close() }
