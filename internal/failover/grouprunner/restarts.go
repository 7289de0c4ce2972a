package grouprunner

import (
	"slices"
	"sync"
	"time"
)

const (
	// restarts is how often within restartsIn a group that fails is started again where it is;
	// after that it goes elsewhere.
	restarts   = 2
	restartsIn = 10 * time.Minute
)

// restartCount counts how often a group was started again on this machine. It is safe for
// concurrent use.
type restartCount struct {
	mu      sync.Mutex
	times   []time.Time
	why     string // of the last one
	retries uint64 // as in failover.Order
}

// add counts one, and reports whether it is allowed.
func (c *restartCount) add(at time.Time, why error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.times = slices.DeleteFunc(c.times, func(t time.Time) bool { return at.Sub(t) > restartsIn })
	if len(c.times) >= restarts {
		return false
	}
	c.times, c.why = append(c.times, at), why.Error()
	return true
}

// last is the reason for the last one, as long as that counts.
func (c *restartCount) last(at time.Time) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.times) == 0 || at.Sub(c.times[len(c.times)-1]) > restartsIn {
		return ""
	}
	return c.why
}

// retried forgets all if a person has asked for that since the last call.
func (c *restartCount) retried(retries uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if retries > c.retries {
		c.times, c.retries = nil, retries
	}
}
