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
func (c *Condition) Observe(holds bool) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !holds {
		c.since = time.Time{}
		return 0
	}

	if c.since.IsZero() {
		c.since = time.Now()
	}
	// The result must not be 0, even if the clock has not moved.
	return max(time.Since(c.since), 1)
}
