package config

import (
	"cmp"
	"fmt"
	"time"
)

// Timing determines how quickly failures are detected. It is a floor, which the Raft groups exceed
// while their members are slow.
type Timing struct {
	Tick Duration `json:"tick"`
	// Election is the minimum number of ticks without a message from the leader before a node
	// campaigns.
	Election int `json:"election"`
	// Lease is how long a leader serves reads after a majority has acknowledged it. It must expire
	// before an election can start.
	Lease Duration `json:"lease"`
	// Drift is the maximum clock drift during a lease. The leader shortens its own lease by this
	// amount.
	Drift Duration `json:"drift"`
}

// MaxLease is how far a lease grows on slow machines. It bridges a pause of a few seconds, and
// keeps the replacement of a dead leader well below the timeouts of NFS clients.
const MaxLease = 3 * time.Second

const (
	defaultTick     = 20 * time.Millisecond
	defaultElection = 10
	// leaseMarginTicks is how many ticks before the earliest possible election the default lease
	// ends.
	leaseMarginTicks = 1
	// driftDivisor sets the default drift to one percent of the lease. Real clocks drift far less
	// than that.
	driftDivisor = 100

	minTick       = time.Millisecond
	maxTick       = 10 * time.Second
	minElection   = 4
	maxElection   = 1000
	minLeaseTicks = 3 // a lease survives two lost heartbeats
)

// Complete sets zero fields to their defaults. Lease and Drift are derived from Tick and Election.
func (t *Timing) Complete() {
	if t.Tick == 0 {
		t.Tick = Duration(defaultTick)
	}
	t.Election = cmp.Or(t.Election, defaultElection)
	if t.Lease == 0 {
		t.Lease = t.Tick * Duration(t.Election-leaseMarginTicks)
	}
	t.Drift = cmp.Or(t.Drift, t.Lease/driftDivisor)
}

// Validate returns an error if the timing is unsafe. Zero fields count as their defaults.
func (t *Timing) Validate() error {
	timing := *t
	timing.Complete()
	timeout := timing.Tick * Duration(timing.Election)

	switch {
	case time.Duration(timing.Tick) < minTick || time.Duration(timing.Tick) > maxTick:
		return fmt.Errorf("a tick must be between %v and %v", minTick, maxTick)
	case timing.Election < minElection || timing.Election > maxElection:
		return fmt.Errorf("the election timeout must be %d to %d ticks", minElection, maxElection)
	case timing.Drift < 0 || timing.Lease >= timeout-timing.Drift:
		return fmt.Errorf("the lease (%v) plus the drift (%v) must be shorter than the election timeout (%v)",
			timing.Lease, timing.Drift, timeout)
	case timing.Lease-timing.Drift < minLeaseTicks*timing.Tick:
		return fmt.Errorf("the lease (%v) minus the drift (%v) must be at least %d ticks of %v",
			timing.Lease, timing.Drift, minLeaseTicks, timing.Tick)
	}
	return nil
}

// ElectionTimeout returns how long a leader must be silent before another node campaigns.
func (t *Timing) ElectionTimeout() time.Duration {
	complete := *t
	complete.Complete()
	return time.Duration(complete.Tick) * time.Duration(complete.Election)
}
