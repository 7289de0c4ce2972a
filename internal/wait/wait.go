// Package wait has goroutines wait: for a time, or for a change of something.
package wait

import (
	"context"
	"sync"
	"time"
)

// Changes lets goroutines wait for the next change of something.
type Changes struct {
	mu      sync.Mutex
	changed chan struct{}
}

// NewChanges returns one to which nothing has happened.
func NewChanges() *Changes { return &Changes{changed: make(chan struct{})} }

// Next returns a channel that is closed at the next change.
func (c *Changes) Next() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changed
}

// Signal wakes all who wait.
func (c *Changes) Signal() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.changed)
	c.changed = make(chan struct{})
}

// Pause waits for d or until ctx ends.
func Pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

// origin is where the beats of this process are counted from.
var origin = time.Now()

// UntilBeat returns how long it is until the next beat of a period: more than nothing, and at most
// the period. All in a process who have the same period, or multiples of one, have their beats at
// the same moments. To wake an idle process costs more than most periodic work does, and so it is
// woken once for all of them.
func UntilBeat(period time.Duration) time.Duration {
	past := time.Since(origin) % period
	if past < 0 { // by the clock of a test
		return -past
	}
	return period - past
}

// Beat returns a channel that receives at the next beat of a period; see UntilBeat.
func Beat(period time.Duration) <-chan time.Time { return time.After(UntilBeat(period)) }
