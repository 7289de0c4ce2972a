package backup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"sync"

	"holdfast/internal/volume"
)

// spoolChunk is the approximate size of a spool's memory buffer, and of each transfer.
const spoolChunk = 1 << 20

// ErrTooSlow is returned by Write when the unsent data exceeds Options.SpoolBytes.
var ErrTooSlow = errors.New("backup: clients are writing faster than the backup can be stored: use a faster target, a quieter time or a larger spool")

// spool buffers change records on their way to the stream. The newest are in memory and the rest
// are in an unlinked file.
type spool struct {
	dir   string
	limit int64
	admit func(bytes int) error // may be nil

	mu         sync.Mutex
	mem, spare []byte
	file       *os.File
	head, tail int64 // range of the data in the file
	chunks     []int // length of each write to the file; each write holds whole records
	pieces     uint64
	in, out    int64 // total bytes added and removed
	err        error
}

// put adds a change. It is the watch function for volume.BeginCopy.
func (s *spool) put(p *volume.Piece) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return
	}
	before := len(s.mem)
	s.mem = appendPiece(s.mem, p)
	s.in += int64(len(s.mem) - before)
	s.pieces++
	if len(s.mem) >= spoolChunk {
		s.err = s.spillLocked()
	}
}

func (s *spool) spillLocked() error {
	if waiting := s.tail - s.head + int64(len(s.mem)); waiting > s.limit {
		return fmt.Errorf("%w: %d bytes are waiting", ErrTooSlow, waiting)
	}
	if s.file == nil {
		if err := os.MkdirAll(cmp.Or(s.dir, os.TempDir()), 0o700); err != nil {
			return fmt.Errorf("backup: create the spool: %w", err)
		}
		f, err := os.CreateTemp(s.dir, "backup-spool-")
		if err != nil {
			return fmt.Errorf("backup: create the spool: %w", err)
		}
		s.file = f
		if err := os.Remove(f.Name()); err != nil {
			return fmt.Errorf("backup: create the spool: %w", err)
		}
	}
	if s.admit != nil {
		if err := s.admit(len(s.mem)); err != nil {
			return fmt.Errorf("%w: %w", ErrTooSlow, err)
		}
	}
	if _, err := s.file.WriteAt(s.mem, s.tail); err != nil {
		return fmt.Errorf("backup: write to the spool: %w", err)
	}
	s.tail += int64(len(s.mem))
	s.chunks = append(s.chunks, len(s.mem))
	s.mem = s.mem[:0]
	return nil
}

// drain calls fn, in order, with the records that were spooled before the call. It stops after
// about limit bytes.
func (s *spool) drain(limit int64, fn func(records []byte) error) error {
	s.mu.Lock()
	until := s.in
	if limit < until-s.out {
		until = s.out + limit
	}
	s.mu.Unlock()
	for {
		chunk, err := s.next(until)
		if err != nil || chunk == nil {
			return err
		}
		if err := fn(chunk); err != nil {
			return err
		}
	}
}

// next removes and returns the oldest records, which are valid until the next call. It returns nil
// once the total number of bytes removed has reached the value of until.
func (s *spool) next(until int64) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil || s.out >= until {
		return nil, s.err
	}
	if s.head == s.tail {
		if s.tail > 0 {
			s.head, s.tail = 0, 0
			if err := s.file.Truncate(0); err != nil {
				return nil, fmt.Errorf("backup: empty the spool: %w", err)
			}
		}
		s.mem, s.spare = s.spare[:0], s.mem
		s.out += int64(len(s.spare))
		return s.spare, nil
	}
	n := s.chunks[0]
	s.chunks = s.chunks[1:]
	if cap(s.spare) < n {
		s.spare = make([]byte, n)
	}
	s.spare = s.spare[:n]
	if _, err := s.file.ReadAt(s.spare, s.head); err != nil {
		return nil, fmt.Errorf("backup: read the spool: %w", err)
	}
	s.head += int64(n)
	s.out += int64(n)
	return s.spare, nil
}

func (s *spool) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.file == nil {
		return nil
	}
	if err := s.file.Close(); err != nil {
		return fmt.Errorf("backup: close the spool: %w", err)
	}
	return nil
}
