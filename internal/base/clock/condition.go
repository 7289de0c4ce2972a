package clock

import (
	"sync"
	"time"
)

// Condition tracks whether a condition holds and since when, so that a brief occurrence does not
// raise an alarm.
type Condition struct {
	mu    sync.Mutex
	since time.Time
}

// Observe records whether the condition holds and returns how long it has held, or 0 if it does not
// hold.
func (l *Condition) Observe(holds bool) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !holds {
		l.since = time.Time{}
		return 0
	}
	if l.since.IsZero() {
		l.since = time.Now()
	}
	return max(time.Since(l.since), 1)
}
