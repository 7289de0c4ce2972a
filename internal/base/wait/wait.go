// Package wait provides helpers that wait for a time or for a change.
package wait

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Changes lets goroutines wait for the next change to some state. The zero value is ready.
type Changes struct {
	next atomic.Pointer[chan struct{}] // nil unless Next was called since the last Signal
}

// Next returns a channel that is closed at the next change.
func (c *Changes) Next() <-chan struct{} {
	for {
		if next := c.next.Load(); next != nil {
			return *next
		}

		// Another caller may install its channel first, or Signal may remove this one, so the
		// pointer is loaded again.
		c.next.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// Signal wakes all waiters. Without any, it costs one atomic load.
func (c *Changes) Signal() {
	if c.next.Load() == nil {
		return
	}
	if next := c.next.Swap(nil); next != nil {
		close(*next)
	}
}

// Until calls done now and after each change, until it returns true. It fails if ctx ends first.
func (c *Changes) Until(ctx context.Context, done func() bool) error {
	for {
		// The channel is taken before the check, so that a change in between is not missed.
		next := c.Next()
		if done() {
			return nil
		}
		if err := For(ctx, next); err != nil {
			return err
		}
	}
}

// For waits for a signal. It fails if ctx has ended.
func For(ctx context.Context, signal <-chan struct{}) error {
	select {
	case <-signal:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Notify signals c, which must be buffered, unless a signal is already pending. It never blocks.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Pause waits for d. It returns false if ctx has ended.
func Pause(ctx context.Context, d time.Duration) bool { return AtMost(ctx, d, nil) }

// AtMost waits for a signal, but no longer than d. It returns false if ctx has ended.
func AtMost(ctx context.Context, d time.Duration, signal <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()

	select {
	case <-signal:
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// origin is the time from which this process counts beats.
var origin = time.Now()

// InVirtualTime reports whether the caller runs under testing/synctest, where times have no
// monotonic reading. Real times lack one only from the year 2157.
func InVirtualTime() bool {
	now := time.Now()
	hasMonotonic := now != now.Round(0) // Round(0) strips the monotonic reading
	return !hasMonotonic && now.Year() < 2157
}

// elapsed returns the time since origin. Virtual time has a fixed origin instead, at an odd
// moment, so that no beat races with a test that has slept for a round duration.
func elapsed() time.Duration {
	if InVirtualTime() {
		return time.Since(time.Unix(0, 7_654_321))
	}
	return time.Since(origin)
}

// grain is the interval at which an idle node wakes for heartbeats with the default timing.
const grain = 40 * time.Millisecond

// UntilBeat returns the time until the next beat of period. The result is always positive. A beat
// is a tick that is aligned across the process, so timers whose periods are equal or multiples of
// each other fire together. Beats of long periods are also rounded up to a multiple of grain. The
// alignment lets one wakeup serve all timers, which matters because waking an idle process costs
// more than most periodic work.
func UntilBeat(period time.Duration) time.Duration { return untilBeat(elapsed(), period) }

// untilBeat implements UntilBeat. now is the time since the origin of the beats.
func untilBeat(now, period time.Duration) time.Duration {
	step := min(grain, period)

	// now is rounded down to a step first, so that a beat that has been rounded up is not skipped.
	next := now.Truncate(step).Truncate(period) + period
	roundedUp := (next + step - 1).Truncate(step)
	return roundedUp - now
}

// Beat returns a channel that receives at the next beat of a period; see UntilBeat.
func Beat(period time.Duration) <-chan time.Time { return time.After(UntilBeat(period)) }

// Beats returns the number of whole periods since the process started.
func Beats(period time.Duration) uint64 { return uint64(elapsed() / period) }

// UntilBeatNumber returns the time until Beats(period) reaches number.
func UntilBeatNumber(period time.Duration, number uint64) time.Duration {
	return time.Duration(number)*period - elapsed()
}

// While returns a context that is canceled once holds returns false. A goroutine calls holds after
// each interval. The caller must call stop, which cancels the context and waits for that goroutine.
func While(
	ctx context.Context, interval time.Duration, holds func(ctx context.Context) bool,
) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		defer cancel()
		for Pause(ctx, interval) {
			if !holds(ctx) {
				return
			}
		}
	})

	return ctx, func() {
		cancel()
		watcher.Wait()
	}
}

// Each calls f for all items concurrently, and returns the results in the order of the items.
func Each[T, R any](items []T, f func(T) R) []R {
	results := make([]R, len(items))
	var calls sync.WaitGroup
	for i, item := range items {
		calls.Go(func() { results[i] = f(item) })
	}
	calls.Wait()
	return results
}

// Ended reports whether done is closed. It never blocks.
func Ended(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}
