package capacity

import (
	"fmt"
	"sync"
	"time"
)

const (
	// retryPause is the initial delay before a node retries a copy that did not fit. It doubles
	// each time, up to maxRetryPause.
	retryPause    = time.Minute
	maxRetryPause = 32 * time.Minute
)

// Shortages tracks the replicas for which a node had no space, by volume number.
type Shortages struct {
	mu    sync.Mutex
	known map[uint32]*shortage
}

type shortage struct {
	why       string
	pause     time.Duration
	retryAt   time.Time // time of the next attempt
	diskBytes uint64    // disk size; an enlarged disk warrants an immediate retry
	// discard is set if the received data must be discarded.
	discard bool
}

// Note records that a copy did not fit, and schedules the next attempt. total is the size of the
// disk, and discard says whether the data received so far must be discarded.
func (s *Shortages) Note(volume uint32, why string, total uint64, discard bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	pause := retryPause
	if last := s.known[volume]; last != nil {
		pause = min(2*last.pause, maxRetryPause)
	}

	if s.known == nil {
		s.known = map[uint32]*shortage{}
	}
	s.known[volume] = &shortage{
		why:       why,
		pause:     pause,
		retryAt:   time.Now().Add(pause),
		diskBytes: total,
		discard:   discard,
	}
}

// Forget clears the shortage recorded for a volume.
func (s *Shortages) Forget(volume uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.known, volume)
}

// WaitReason explains why a copy must not be received now. It returns "" if the copy may be
// received. total is the size of the disk; if that has grown, there is no need to wait.
func (s *Shortages) WaitReason(volume uint32, total uint64) string {
	s.mu.Lock()
	defer s.mu.Unlock()

	last := s.known[volume]
	if last == nil || time.Now().After(last.retryAt) || total > last.diskBytes {
		return ""
	}
	return fmt.Sprintf("%s; the next attempt is at %s", last.why, last.retryAt.Local().Format(time.TimeOnly))
}

// TakeDiscard reports whether a partial copy must be discarded, and clears the flag.
func (s *Shortages) TakeDiscard(volume uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	last := s.known[volume]
	if last == nil || !last.discard {
		return false
	}
	last.discard = false
	return true
}
