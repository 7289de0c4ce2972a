package grouprunner

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxRestarts is how many times a failed group is restarted in place within restartWindow.
	// After that, it fails over.
	maxRestarts   = 2
	restartWindow = 10 * time.Minute
)

// restartCount counts a group's restarts on this machine. It is safe for concurrent use.
type restartCount struct {
	mu      sync.Mutex
	times   []time.Time
	why     string // reason for the last restart
	retries uint64 // see failover.Order.Retries
}

// tryAdd reports whether another restart is allowed at the given time and, if so, records the
// restart with its reason.
func (c *restartCount) tryAdd(at time.Time, why error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.times = slices.DeleteFunc(c.times, func(t time.Time) bool { return at.Sub(t) > restartWindow })
	if len(c.times) >= maxRestarts {
		return false
	}

	c.times = append(c.times, at)
	c.why = why.Error()
	return true
}

// lastReason returns the reason for the last restart, or "" if that restart is older than
// restartWindow.
func (c *restartCount) lastReason(at time.Time) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.times) == 0 || at.Sub(c.times[len(c.times)-1]) > restartWindow {
		return ""
	}
	return c.why
}

// resetOnRetry clears the count if an administrator has requested a retry since the last call.
// retries is the cluster's total of such requests (failover.Order.Retries).
func (c *restartCount) resetOnRetry(retries uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if retries > c.retries {
		c.times = nil
		c.retries = retries
	}
}
