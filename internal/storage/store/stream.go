package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
)

// A stream of pairs starts with the magic string. Each frame that follows has a length (u32), a
// CRC-32C (u32) and that many bytes of pairs (uvarint key length, key, uvarint value length,
// value). The last frame has length 0 and is followed by the number of pairs (u64); its CRC field
// holds the CRC-32C of that number.
const (
	streamMagic       = "HFMETA1\n"
	streamHeaderBytes = 8 // the length and the CRC of a frame
	streamFrameBytes  = 64 << 10
	// streamFrameMax bounds a reader's allocations. A frame is flushed once it exceeds
	// streamFrameBytes, so it may be larger by one pair.
	streamFrameMax = 64 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrBadStream is returned by ReadStream for a damaged or truncated stream.
var ErrBadStream = errors.New("store: metadata stream is damaged")

// StreamWriter writes key-value pairs in frames with checksums.
type StreamWriter struct {
	w     io.Writer
	buf   []byte
	pairs uint64
	err   error
	// Written is the number of bytes written so far.
	Written int64
}

// NewStreamWriter starts a stream on w.
func NewStreamWriter(w io.Writer) *StreamWriter {
	s := &StreamWriter{w: w}
	s.write([]byte(streamMagic))

	// The buffer starts with room for the header of a frame, which Flush fills in.
	const lastPairBytes = 4096 // a guess at how far the last pair overfills a frame
	s.buf = make([]byte, streamHeaderBytes, streamFrameBytes+lastPairBytes)
	return s
}

func (s *StreamWriter) write(b []byte) {
	if s.err != nil {
		return
	}
	n, err := s.w.Write(b)
	s.Written += int64(n)
	s.err = err
}

// Add appends a pair and returns false once a write has failed. Close returns the error.
func (s *StreamWriter) Add(key, value []byte) bool {
	s.buf = binary.AppendUvarint(s.buf, uint64(len(key)))
	s.buf = append(s.buf, key...)
	s.buf = binary.AppendUvarint(s.buf, uint64(len(value)))
	s.buf = append(s.buf, value...)
	s.pairs++

	if len(s.buf) >= streamFrameBytes {
		s.Flush()
	}
	return s.err == nil
}

// Flush writes the pairs that have been added. Errors are reported by Add and Close.
func (s *StreamWriter) Flush() {
	body := s.buf[streamHeaderBytes:]
	if len(body) == 0 {
		// A frame of length 0 would end the stream.
		return
	}

	binary.BigEndian.PutUint32(s.buf, uint32(len(body)))
	binary.BigEndian.PutUint32(s.buf[4:], crc32.Checksum(body, castagnoli))
	s.write(s.buf)
	s.buf = s.buf[:streamHeaderBytes]
}

// Close finishes the stream and returns its size in bytes. It does not close the underlying writer.
func (s *StreamWriter) Close() (int64, error) {
	s.Flush()

	// The last frame has the length 0, and is followed by the number of pairs.
	var end [streamHeaderBytes + 8]byte
	count := end[streamHeaderBytes:]
	binary.BigEndian.PutUint64(count, s.pairs)
	binary.BigEndian.PutUint32(end[4:], crc32.Checksum(count, castagnoli))
	s.write(end[:])
	return s.Written, s.err
}

// ReadStream calls fn for every pair of a stream; the slices are valid during the call only.
func ReadStream(r io.Reader, fn func(key, value []byte) error) error {
	var head [8]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return fmt.Errorf("store: read metadata stream: %w", err)
	}
	if string(head[:]) != streamMagic {
		return fmt.Errorf("%w: it starts with %q", ErrBadStream, head[:])
	}

	var body []byte
	var pairs uint64
	for {
		if _, err := io.ReadFull(r, head[:]); err != nil {
			return fmt.Errorf("store: read metadata stream: %w", err)
		}
		length := binary.BigEndian.Uint32(head[:])
		sum := binary.BigEndian.Uint32(head[4:])
		if length == 0 {
			return readStreamEnd(r, sum, pairs)
		}
		if length > streamFrameMax {
			return fmt.Errorf("%w: frame of %d bytes", ErrBadStream, length)
		}

		var err error
		if body, err = readFrame(r, body, int(length)); err != nil {
			return fmt.Errorf("store: read metadata stream: %w", err)
		}
		if crc32.Checksum(body, castagnoli) != sum {
			return fmt.Errorf("%w: frame checksum mismatch", ErrBadStream)
		}

		for rest := body; len(rest) > 0; {
			var key, value []byte
			if key, rest, err = takeBytes(rest); err != nil {
				return err
			}
			if value, rest, err = takeBytes(rest); err != nil {
				return err
			}
			if err := fn(key, value); err != nil {
				return err
			}
			pairs++
		}
	}
}

// readFrame reads n bytes into buf, growing it only as bytes arrive, so that a forged length costs
// no memory.
func readFrame(r io.Reader, buf []byte, n int) ([]byte, error) {
	buf = buf[:0]
	for len(buf) < n {
		part := min(n-len(buf), 1<<20)
		filled := len(buf)
		buf = slices.Grow(buf, part)[:filled+part]
		if _, err := io.ReadFull(r, buf[filled:]); err != nil {
			return buf, err
		}
	}
	return buf, nil
}

// readStreamEnd reads the number that ends a stream, and checks it against its checksum and against
// the number of pairs that were read.
func readStreamEnd(r io.Reader, sum uint32, pairs uint64) error {
	var count [8]byte
	if _, err := io.ReadFull(r, count[:]); err != nil {
		return fmt.Errorf("store: read metadata stream: %w", err)
	}

	declared := binary.BigEndian.Uint64(count[:])
	if crc32.Checksum(count[:], castagnoli) != sum || declared != pairs {
		return fmt.Errorf("%w: it does not contain the declared %d pairs", ErrBadStream, declared)
	}
	return nil
}

// takeBytes splits a length-prefixed item off the front of b.
func takeBytes(b []byte) (item, rest []byte, err error) {
	length, start := binary.Uvarint(b)
	if start <= 0 || length > uint64(len(b)-start) {
		return nil, nil, fmt.Errorf("%w: a pair extends past the end of its frame", ErrBadStream)
	}
	end := start + int(length)
	return b[start:end:end], b[end:], nil
}
