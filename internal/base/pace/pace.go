// Package pace tells the parts of a node how well its process keeps time.
//
// A process that is throttled, paused or short of CPU sees everything else as late: replies,
// disks and other nodes. A Meter lets an observer tell its own delay from theirs, and lets a
// timeout follow the Raft groups, whose timing adapts to such delays (core/DESIGN.md, "Timing").
//
// A Turnstile keeps the node's own clients and background jobs from causing such delays.
//
// Both travel in the context, as the platform does.
//
// A Disk makes background jobs yield a disk to clients.
package pace

import (
	"context"
	"sync"
	"time"
)

const (
	// Tolerance is how late a timer may fire without counting as a stall. Healthy machines delay a
	// process by a few time slices of the scheduler.
	Tolerance = 30 * time.Millisecond

	// DefaultElectionTimeout is the election timeout of a calm cluster with the default tick. All
	// constant timeouts are chosen for it.
	DefaultElectionTimeout = 200 * time.Millisecond
)

// Timing is the slowest timing that any Raft group of a node has at one moment.
type Timing struct {
	// Heartbeat is the interval between the heartbeats of a busy leader.
	Heartbeat time.Duration
	// ElectionTimeout is how long a leader must be silent before another member campaigns.
	ElectionTimeout time.Duration
}

// Meter measures the stalls of a node's process, from the lateness of its Raft ticks. It is safe
// for concurrent use. The zero value is ready, and a nil Meter describes a calm node with the
// default timing.
type Meter struct {
	mu      sync.Mutex
	due     time.Time     // when the next tick should come; zero if none is expected
	stalled time.Duration // the sum of the stalls before the last tick
	timing  Timing
}

type contextKey struct{}

// With returns a context that carries a Meter.
func With(ctx context.Context, meter *Meter) context.Context {
	return context.WithValue(ctx, contextKey{}, meter)
}

// From returns the context's Meter, or nil if it has none.
func From(ctx context.Context) *Meter {
	meter, _ := ctx.Value(contextKey{}).(*Meter)
	return meter
}

// Ticked records a tick, and the present timing. due is when the next tick should come, or zero if
// there will be none.
func (m *Meter) Ticked(due time.Time, timing Timing) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()

	m.stalled += m.currentStall()
	m.due = due
	m.timing = timing
}

// currentStall returns for how long the next tick has been overdue, or 0 if that is within
// Tolerance. The caller holds mu.
func (m *Meter) currentStall() time.Duration {
	if m.due.IsZero() {
		return 0
	}
	if late := time.Since(m.due); late > Tolerance {
		return late
	}
	return 0
}

// Stalled returns the total time for which the process has been stalled. It never decreases. An
// observer reads it before and after a measurement, and the difference is its own share of the
// delay.
//
// After a pause, all timers fire in no particular order. The result therefore includes a stall
// that no tick has reported yet.
func (m *Meter) Stalled() time.Duration {
	if m == nil {
		return 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stalled + m.currentStall()
}

// Timing returns the present timing. It is zero before the first tick.
func (m *Meter) Timing() Timing {
	if m == nil {
		return Timing{}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.timing
}

// Allowance returns how much longer than by default a live node may be silent at present. A timeout
// for one answer of another node adds it.
func (m *Meter) Allowance() time.Duration {
	return max(m.Timing().ElectionTimeout-DefaultElectionTimeout, 0)
}

// Slack returns how much longer than by default a change of leader may take at present. A timeout
// around an election, a transfer of leadership or a change of members adds it.
func (m *Meter) Slack() time.Duration { return SlackFor(m.Timing().ElectionTimeout) }

// SlackFor is like Meter.Slack for a given election timeout.
func SlackFor(electionTimeout time.Duration) time.Duration {
	// One timeout ends the lease, a member with low priority waits for two more, and a split vote
	// costs another.
	const timeoutsPerElection = 4
	return timeoutsPerElection * max(electionTimeout-DefaultElectionTimeout, 0)
}
