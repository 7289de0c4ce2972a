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

// grain is how often an idle node wakes for its heartbeats, with the default timing.
const grain = 40 * time.Millisecond

// UntilBeat returns how long it is until the next beat of a period, which is more than nothing. All
// in a process who have the same period, or multiples of one, have their beats at the same moments,
// and those of long periods are put off to the next multiple of grain. To wake an idle process
// costs more than most periodic work does, and so it is woken once for all of them.
func UntilBeat(period time.Duration) time.Duration { return untilBeat(time.Since(origin), period) }

func untilBeat(now, period time.Duration) time.Duration {
	if now < 0 { // by the clock of a test
		return period - (now%period+period)%period
	}
	step := min(grain, period)
	next := now.Truncate(step).Truncate(period) + period
	return (next + step - 1).Truncate(step) - now
}

// Beat returns a channel that receives at the next beat of a period; see UntilBeat.
func Beat(period time.Duration) <-chan time.Time { return time.After(UntilBeat(period)) }

// Beats returns how many periods have passed.
func Beats(period time.Duration) uint64 { return uint64(max(time.Since(origin), 0) / period) }

// UntilBeatNumber returns how long it is until Beats returns number.
func UntilBeatNumber(period time.Duration, number uint64) time.Duration {
	return time.Duration(number)*period - time.Since(origin)
}
