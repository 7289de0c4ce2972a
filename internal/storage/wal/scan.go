package wal

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"holdfast/internal/storage/vfs"
)

// windowBytes is the size of a scanner's reads.
const windowBytes = 1 << 20

// scanner reads frames of a segment from front to back.
type scanner struct {
	file      vfs.File
	size      int64
	salt      uint64
	buf       []byte // buffered file contents
	bufOffset int64  // file offset of buf[0]
}

// bytes returns length bytes of the file from off. They are valid until the next call.
func (s *scanner) bytes(off, length int64) ([]byte, error) {
	buffered := off >= s.bufOffset && off+length <= s.bufOffset+int64(len(s.buf))
	if buffered {
		return s.buf[off-s.bufOffset:][:length], nil
	}
	if off+length > s.size {
		return nil, io.ErrUnexpectedEOF
	}

	want := max(length, windowBytes)
	want = min(want, s.size-off)
	if int64(cap(s.buf)) < want {
		s.buf = make([]byte, want)
	}
	s.buf = s.buf[:want]
	s.bufOffset = off

	if got, err := s.file.ReadAt(s.buf, off); int64(got) < want {
		s.buf = s.buf[:0]
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return nil, fmt.Errorf("read %d bytes at %d: %w", want, off, err)
	}
	return s.buf[:length], nil
}

// frame returns the frame at off and reports whether it is intact. It returns an error only if a
// read fails.
func (s *scanner) frame(off int64) (header frameHeader, descriptors []descriptor, ok bool, err error) {
	if off+frameHeaderBytes > s.size {
		return header, nil, false, nil
	}

	buf, err := s.bytes(off, frameHeaderBytes)
	if err != nil {
		return header, nil, false, err
	}
	header, ok = decodeFrameHeader(buf, s.salt, off, s.size)
	if !ok {
		return header, nil, false, nil
	}

	buf, err = s.bytes(off+frameHeaderBytes, header.dataOffset()-frameHeaderBytes)
	if err != nil {
		return header, nil, false, err
	}
	descriptors, ok = header.decodeDescriptors(buf)
	if !ok {
		return header, nil, false, nil
	}

	dataOff := off + header.dataOffset()
	for i, desc := range descriptors {
		sum, err := s.checksum(dataOff, int64(desc.length))
		if err != nil || sum != desc.checksum {
			return header, nil, false, err
		}
		if desc.hasBulk() {
			descriptors[i].ref, ok, err = s.reference(dataOff, desc.length)
			if !ok {
				return header, nil, false, err
			}
		}
		dataOff += int64(desc.length)
	}
	return header, descriptors, true, nil
}

// reference returns the reference that starts the length bytes at off, and reports whether it is
// valid.
func (s *scanner) reference(off int64, length uint32) (reference, bool, error) {
	if length < referenceBytes {
		return reference{}, false, nil
	}

	b, err := s.bytes(off, referenceBytes)
	if err != nil {
		return reference{}, false, err
	}

	ref := decodeReference(b)
	// The bulk's position must lie within the data that follows the reference.
	return ref, ref.entryOffset <= length-referenceBytes, nil
}

// checksum returns the checksum of the n bytes at off.
func (s *scanner) checksum(off, n int64) (uint32, error) {
	var sum uint32
	for n > 0 {
		window, err := s.bytes(off, min(n, windowBytes))
		if err != nil {
			return 0, err
		}
		sum = crc32.Update(sum, castagnoli, window)
		off += int64(len(window))
		n -= int64(len(window))
	}
	return sum, nil
}

// find returns the first frame header at or after off, even if its frame is not intact, and reports
// whether it found one.
func (s *scanner) find(off int64) (frameHeader, bool, error) {
	off = roundUp(off, frameAlign)
	for off+frameHeaderBytes <= s.size {
		length := min(windowBytes, s.size-off)
		window, err := s.bytes(off, length)
		if err != nil {
			return frameHeader{}, false, err
		}
		if header, ok := s.findInWindow(window, off); ok {
			return header, true, nil
		}

		if off+length == s.size {
			break
		}
		// The windows overlap, because a header may straddle the end of one.
		off += length - roundUp(frameHeaderBytes, frameAlign)
	}
	return frameHeader{}, false, nil
}

// findInWindow returns the first frame header that lies entirely in window, which was read at the
// aligned offset off. It searches for the salt, with which every header starts.
func (s *scanner) findInWindow(window []byte, off int64) (frameHeader, bool) {
	salt := binary.LittleEndian.AppendUint64(nil, s.salt)
	for from := 0; from+frameHeaderBytes <= len(window); {
		distance := bytes.Index(window[from:], salt)
		if distance < 0 {
			break
		}

		match := int64(from + distance)
		aligned := match%frameAlign == 0
		complete := match+frameHeaderBytes <= int64(len(window))
		if aligned && complete {
			candidate := window[match : match+frameHeaderBytes]
			if header, ok := decodeFrameHeader(candidate, s.salt, off+match, s.size); ok {
				return header, true
			}
		}
		from = int(roundUp(match+1, frameAlign))
	}
	return frameHeader{}, false
}
