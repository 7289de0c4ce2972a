package capacity

import (
	"fmt"
	"sync"
	"time"
)

const (
	// retryPause is how long a node has no other try after a copy did not fit, at first; it is
	// twice as long each time, up to retryPauseMost.
	retryPause     = time.Minute
	retryPauseMost = 32 * time.Minute
)

// Shortages are the copies of volumes for which a node had no room, by the volumes' numbers.
type Shortages struct {
	mu    sync.Mutex
	known map[uint32]*shortage
}

type shortage struct {
	why   string
	pause time.Duration
	until time.Time // the next try
	total uint64    // of the disk: one that was enlarged is worth a try at once
	// discard: what was received is to be thrown away.
	discard bool
}

// Note remembers that a copy did not fit.
func (s *Shortages) Note(volume uint32, why string, total uint64, discard bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	pause := retryPause
	if was := s.known[volume]; was != nil {
		pause = min(2*was.pause, retryPauseMost)
	}
	if s.known == nil {
		s.known = map[uint32]*shortage{}
	}
	s.known[volume] = &shortage{why: why, pause: pause, until: time.Now().Add(pause), total: total, discard: discard}
}

// Forget forgets what Note remembered.
func (s *Shortages) Forget(volume uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.known, volume)
}

// Waits says why a copy is not to be received now, "" if it may be.
func (s *Shortages) Waits(volume uint32, total uint64) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.known[volume]
	if k == nil || time.Now().After(k.until) || total > k.total {
		return ""
	}
	return fmt.Sprintf("%s; the next try is at %s", k.why, k.until.Local().Format(time.TimeOnly))
}

// Discarding reports, once, whether a copy is to be thrown away.
func (s *Shortages) Discarding(volume uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.known[volume]
	if k == nil || !k.discard {
		return false
	}
	k.discard = false
	return true
}
