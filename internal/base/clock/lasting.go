package clock

import (
	"sync"
	"time"
)

// Lasting is something that is so or is not, and since when. What lasts for a moment is no alarm.
type Lasting struct {
	mu    sync.Mutex
	since time.Time
}

// Note notes whether it is so, and returns for how long it has been; 0 if it is not.
func (l *Lasting) Note(so bool) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !so {
		l.since = time.Time{}
		return 0
	}
	if l.since.IsZero() {
		l.since = time.Now()
	}
	return max(time.Since(l.since), 1)
}
