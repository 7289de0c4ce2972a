package core

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"
)

// Timing controls how quickly a group detects the loss of its leader. A configured Timing is a
// floor: a group whose members are slow multiplies all of its durations (see pacing).
type Timing struct {
	// Tick is the heartbeat interval and the resolution of all timers.
	Tick time.Duration
	// ElectionTicks is the number of ticks without a leader after which a follower campaigns. Each
	// timeout is chosen at random between 1 and 1.5 times this value.
	ElectionTicks int
	// Lease is how long a follower that answers a heartbeat promises not to support another leader.
	Lease time.Duration
	// Drift is how much earlier a leader's lease ends than its followers' promises, to allow for
	// clocks that run at different rates. Two clocks may diverge by Drift over a period of Lease.
	Drift time.Duration
	// MaxLease is how far the lease may grow. If it is 0, the timing is fixed as in release 1.0,
	// and must be the same on all members.
	MaxLease time.Duration
}

// ElectionTimeout returns the shortest time without a leader after which a follower campaigns.
func (t Timing) ElectionTimeout() time.Duration { return t.Tick * time.Duration(t.ElectionTicks) }

// adapts reports whether the timing may change.
func (t Timing) adapts() bool { return t.MaxLease > 0 }

// longestLease returns the longest lease that a member with this floor asks for.
func (t Timing) longestLease() time.Duration { return max(t.Lease, t.MaxLease) }

// withLease returns the timing that has the given lease and the proportions of t.
func (t Timing) withLease(lease time.Duration) Timing {
	if lease == t.Lease {
		return t
	}

	factor := float64(lease) / float64(t.Lease)
	t.Tick = time.Duration(math.Ceil(float64(t.Tick) * factor))
	t.Drift = time.Duration(math.Ceil(float64(t.Drift) * factor))
	t.Lease = lease
	return t
}

// DefaultTiming returns a timing that fails over within a third of a second in a data center. The
// lease ends before the shortest election timeout, so replacing a slow leader never requires
// waiting for the lease after the timeout. A drift of 10 ms in 160 ms tolerates clock rates that
// differ by 6%, whereas quartz clocks differ by 0.02%.
func DefaultTiming() Timing {
	return Timing{
		Tick:          20 * time.Millisecond,
		ElectionTicks: 10,
		Lease:         160 * time.Millisecond,
		Drift:         10 * time.Millisecond,
	}
}

// WithDefaults replaces zero fields with defaults.
func (t Timing) WithDefaults() Timing {
	defaults := DefaultTiming()
	t.Tick = cmp.Or(t.Tick, defaults.Tick)
	t.ElectionTicks = cmp.Or(t.ElectionTicks, defaults.ElectionTicks)

	// The lease and the drift keep the proportions that they have in DefaultTiming.
	if t.Lease == 0 {
		t.Lease = t.Tick * time.Duration(t.ElectionTicks) * 8 / 10
	}
	t.Drift = cmp.Or(t.Drift, t.Lease/16)
	return t
}

var errTiming = errors.New("replica: invalid timing")

// Validate returns an error if a lease is not safe or not usable with t.
func (t Timing) Validate() error {
	election := t.ElectionTimeout()
	switch {
	case t.Tick <= 0 || t.ElectionTicks < 3 || t.Drift < 0:
		return fmt.Errorf("%w: tick %v, %d election ticks, drift %v", errTiming, t.Tick, t.ElectionTicks, t.Drift)
	case t.Lease+t.Drift >= election:
		return fmt.Errorf("%w: a lease of %v plus a drift of %v must be shorter than the election timeout of %v",
			errTiming, t.Lease, t.Drift, election)
	case t.Lease-t.Drift < 3*t.Tick:
		return fmt.Errorf("%w: a lease of %v minus a drift of %v must span three ticks of %v",
			errTiming, t.Lease, t.Drift, t.Tick)
	}
	return nil
}
