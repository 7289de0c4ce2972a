package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
)

// Load is a workload running on a guest; see work.LoadArgs.
type Load struct {
	task *control.Task

	mu      sync.Mutex
	changed chan struct{} // closed and replaced at each event
	beats   []beat
	full    []time.Time // when out-of-space errors were reported
	errors  []string
	holding bool
}

// beat is a work.Beat with its arrival time.
type beat struct {
	work.Beat
	at time.Time
}

// StartLoad starts a load and waits for its first report of progress (work.Beat), and for its lock
// if it holds one.
func (g *Guest) StartLoad(ctx context.Context, args work.LoadArgs) (*Load, error) {
	if args.Name == "" {
		args.Name = g.Name
	}

	load := &Load{changed: make(chan struct{})}
	task, err := g.Start(ctx, "load", args, load.event)
	if err != nil {
		return nil, err
	}
	load.task = task

	started := func() bool {
		lockPending := args.Holds && !load.holding
		return len(load.beats) > 0 && !lockPending
	}
	return load, load.await(ctx, started)
}

// event records an event from the guest, and wakes the callers of await.
func (l *Load) event(raw json.RawMessage) {
	var event work.Beat
	err := json.Unmarshal(raw, &event)

	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err != nil:
		l.errors = append(l.errors, "event: "+err.Error())
	case event.Error != "":
		l.errors = append(l.errors, event.Error)
	case event.Full:
		l.full = append(l.full, time.Now())
	case event.Holding:
		l.holding = true
	default:
		l.beats = append(l.beats, beat{Beat: event, at: time.Now()})
	}

	close(l.changed)
	l.changed = make(chan struct{})
}

// await waits until met returns true. It calls met with the load's mutex held.
func (l *Load) await(ctx context.Context, met func() bool) error {
	for {
		l.mu.Lock()
		ok := met()
		changed := l.changed
		errs := l.errors
		l.mu.Unlock()
		if ok {
			return nil
		}

		select {
		case <-changed:
		case <-l.task.Done():
			return fmt.Errorf("the load ended: %w", l.task.Wait(nil))
		case <-ctx.Done():
			return fmt.Errorf("wait for the load: %w; its errors: %q", ctx.Err(), errs)
		}
	}
}

// AwaitBeats waits until the probe has sent count beats since the given time.
func (l *Load) AwaitBeats(ctx context.Context, after time.Time, count int) error {
	return l.await(ctx, func() bool {
		n := 0
		for i := len(l.beats) - 1; i >= 0 && l.beats[i].at.After(after); i-- {
			n++
		}
		return n >= count
	})
}

// Refused reports whether the guest has reported an out-of-space error since the given time.
func (l *Load) Refused(after time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.full) > 0 && l.full[len(l.full)-1].After(after)
}

// LongestGap returns the longest interval without an acknowledged write among the beats that
// arrived after the given time.
func (l *Load) LongestGap(after time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var gap time.Duration
	for _, b := range l.beats {
		if b.at.After(after) {
			gap = max(gap, b.LongestGap)
		}
	}
	return gap
}

// Errors returns the errors so far.
func (l *Load) Errors() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]string(nil), l.errors...)
}

// Refusals returns the times at which the guest reported an out-of-space error.
func (l *Load) Refusals() []time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]time.Time(nil), l.full...)
}

// Stop stops the load and returns its result.
func (l *Load) Stop() (work.LoadResult, error) {
	l.task.Stop()

	var result work.LoadResult
	err := l.task.Wait(&result)
	return result, err
}
