package config

import (
	"bytes"
	"fmt"
	"time"
)

// Timing determines how quickly failures are detected. It is chosen when a cluster is created and
// is stored in the cluster state.
type Timing struct {
	Tick Duration `yaml:"tick" json:"tick"`
	// Election is the minimum number of ticks without a message from the leader before a node
	// campaigns.
	Election int `yaml:"election" json:"election"`
	// Lease is how long a leader serves reads after a majority has acknowledged it. It must expire
	// before an election can start.
	Lease Duration `yaml:"lease" json:"lease"`
	// Drift is the maximum clock drift during a lease. The leader shortens its own lease by this
	// amount.
	Drift Duration `yaml:"drift" json:"drift"`
}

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

func (t *Timing) setDefaults() { t.Tick, t.Election = Duration(defaultTick), defaultElection }

// Complete sets zero fields to their defaults. Lease and Drift are derived from Tick and Election.
func (t *Timing) Complete() {
	if t.Tick == 0 {
		t.Tick = Duration(defaultTick)
	}
	if t.Election == 0 {
		t.Election = defaultElection
	}
	if t.Lease == 0 {
		t.Lease = t.Tick * Duration(t.Election-leaseMarginTicks)
	}
	if t.Drift == 0 {
		t.Drift = t.Lease / driftDivisor
	}
}

// Validate returns the problems with the timing as Errors, or nil. Zero fields count as their
// defaults.
func (t *Timing) Validate() error {
	text := bytes.NewBufferString("timing:\n")
	for _, v := range []struct {
		key   string
		value any
		given bool
	}{{"tick", t.Tick, t.Tick != 0}, {"election", t.Election, t.Election != 0}, {"lease", t.Lease, t.Lease != 0}, {"drift", t.Drift, t.Drift != 0}} {
		if v.given {
			fmt.Fprintf(text, "  %s: %v\n", v.key, v.value)
		}
	}
	if *t == (Timing{}) {
		return nil
	}
	var file struct {
		Timing Timing `yaml:"timing"`
	}
	d := newDecoder("", text.Bytes())
	d.generated = true
	d.parse(text.Bytes(), &file)
	d.timing(&file.Timing)
	return d.result()
}

// timing validates the values under the "timing" key and fills in defaults.
func (d *decoder) timing(t *Timing) {
	switch tick := time.Duration(t.Tick); {
	case !d.usable("timing.tick"):
	case tick < minTick:
		d.failAt("timing.tick", "a tick must be at least %v", minTick)
	case tick > maxTick:
		d.failAt("timing.tick", "a tick must be at most %v; otherwise, detecting a node failure would take minutes", maxTick)
	}
	if d.usable("timing.election") && (t.Election < minElection || t.Election > maxElection) {
		d.failAt("timing.election", "the election timeout must be %d to %d ticks", minElection, maxElection)
	}
	if d.bad["timing.tick"] || d.bad["timing.election"] {
		return
	}
	quiet := time.Duration(t.Tick) * time.Duration(t.Election)
	if d.usable("timing.lease") && time.Duration(t.Lease) >= quiet {
		d.failAt("timing.lease", "the lease (%v) must be shorter than the election timeout (%d ticks of %v = %v)", t.Lease, t.Election, t.Tick, quiet)
	}
	t.Complete()
	if d.usable("timing.drift") && t.Drift >= t.Lease {
		d.failAt("timing.drift", "the drift (%v) must be shorter than the lease (%v)", t.Drift, t.Lease)
	}
	if d.bad["timing.lease"] || d.bad["timing.drift"] {
		return
	}
	// Choose the key to report errors against. If neither the lease nor the drift is set, both are
	// derived from the election timeout.
	key := "timing.election"
	for _, k := range []string{"timing.drift", "timing.lease"} {
		if d.has(k) {
			key = k
		}
	}
	switch least := minLeaseTicks * time.Duration(t.Tick); {
	case time.Duration(t.Lease+t.Drift) >= quiet:
		d.failAt(key, "the lease (%v) plus the drift (%v) must be shorter than the election timeout (%d ticks of %v = %v)", t.Lease, t.Drift, t.Election, t.Tick, quiet)
	case time.Duration(t.Lease-t.Drift) < least:
		d.failAt(key, "the lease (%v) minus the drift (%v) must be at least %d ticks of %v", t.Lease, t.Drift, minLeaseTicks, t.Tick)
	}
}
