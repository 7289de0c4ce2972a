package core

import (
	"time"
)

// pacing adapts a member's timing to the delays that it observes (DESIGN.md, "Timing"). It decides
// only how long a member waits, and what a leader asks for. Safety rests on promises alone.
//
// The timing has levels. Level 0 is the floor, and each further level doubles the lease, the
// heartbeat interval and the election timeout, up to Timing.MaxLease. A delay calls for the level
// whose lease is at least twice as long. But one event is not a pattern: on a calm cluster, a
// needless failover costs less than the timeout that would have avoided it. A level is therefore
// adopted only when a second, separate delay calls for it. Each level expires by itself, so small
// delays do not prolong the effect of a large one.
type pacing struct {
	floor Timing
	// timing is the timing in force. update derives it from the other fields.
	timing Timing
	// lastTick is the time of the last tick, or 0 if it is unknown when the next one is due.
	lastTick int64
	// stalledAt is when the process last ended a stall that was long enough to be evidence, or 0.
	stalledAt int64

	// neededUntil holds the time until which each level is needed.
	neededUntil [maxLevels]int64
	// calledForAt holds the end of the last delay that has called for each level, or 0.
	calledForAt [maxLevels]int64

	// asked is the lease that the leader has asked for, which this member follows until askedUntil.
	asked      time.Duration
	askedUntil int64
}

const (
	// maxLevels suffices to get from a lease of 3 ms to one of 6 s.
	maxLevels = 12

	// A level is held until holdIntervals of the delays that call for it have failed to come,
	// within the bounds minHold and maxHold. A shortage is thus forgotten soon after its end,
	// however long it was, but pauses that recur every half minute are not. Delays that are further
	// apart than maxHold are unrelated.
	holdIntervals = 4
	minHold       = int64(10 * time.Second)
	maxHold       = int64(time.Minute)
	// probation is how long a member that has missed its own ticks holds level 1 without any
	// confirmation. In a shortage of CPU, the next stall follows at once and is often longer. It
	// would depose the leader before it could count as the second delay.
	probation = int64(time.Second)
	// stepDownAfter is how much longer each level is held than the one above it.
	stepDownAfter = int64(5 * time.Second)
)

// setFloor changes the shortest timing. The levels are multiples of the old floor, so they are
// forgotten.
func (p *pacing) setFloor(now int64, floor Timing) {
	if floor.Lease != p.floor.Lease {
		clear(p.neededUntil[:])
		clear(p.calledForAt[:])
	}
	p.floor = floor
	p.lastTick = 0 // the next tick may still come after the old interval
	p.update(now)
}

// onTick takes a late tick as evidence, and lets levels expire.
func (p *pacing) onTick(now int64) {
	if p.lastTick != 0 {
		late := time.Duration(now-p.lastTick) - p.floor.Tick
		p.observe(now, late)
		if p.isEvidence(late) {
			p.require(now, p.leaseAt(1), probation)
		}
	}
	p.lastTick = now
	p.update(now)
}

// leaseAt returns the lease of a level.
func (p *pacing) leaseAt(level int) time.Duration {
	return min(p.floor.Lease<<level, p.floor.longestLease())
}

// isEvidence reports whether a delay calls for a longer timing than the floor. A delay that no
// permitted lease could bridge is an outage, for which a quick failover is the right remedy.
func (p *pacing) isEvidence(delay time.Duration) bool {
	return delay > p.floor.Lease/2 && delay <= p.floor.MaxLease
}

// observe records that a member which was alive has just kept the group waiting for delay. The same
// event may be observed several times, in different ways.
func (p *pacing) observe(now int64, delay time.Duration) {
	if !p.isEvidence(delay) {
		return
	}

	// Trouble that has been confirmed already may grow by one level without further proof.
	calledFor := p.levelOf(2 * delay)
	began := now - int64(delay)
	present := p.neededLevel(now)
	if isNew := p.calledForAt[1] <= began; isNew && present > 0 && calledFor > present {
		p.require(now, p.leaseAt(present+1), minHold)
	}

	for level := 1; level <= calledFor; level++ {
		previous := p.calledForAt[level]
		p.calledForAt[level] = now

		separate := previous != 0 && previous <= began
		if interval := now - previous; separate && interval <= maxHold {
			hold := min(max(holdIntervals*interval, minHold), maxHold)
			p.require(now, p.leaseAt(level), hold)
		}
	}
}

// allowFor is like observe for a delay that needs no confirmation.
func (p *pacing) allowFor(now int64, delay time.Duration) {
	if p.isEvidence(delay) {
		p.require(now, 2*delay, minHold)
	}
}

// levelOf returns the lowest level whose lease is at least the given one, or else the longest.
func (p *pacing) levelOf(lease time.Duration) int {
	lease = min(lease, p.floor.longestLease())
	level := 0
	for level+1 < maxLevels && p.leaseAt(level) < lease {
		level++
	}
	return level
}

// neededLevel returns the highest level that this member's own evidence needs at now.
func (p *pacing) neededLevel(now int64) int {
	// A level never expires before the one above it.
	level := 0
	for level+1 < maxLevels && now < p.neededUntil[level+1] {
		level++
	}
	return level
}

// require keeps the lease at least as long as lease for hold nanoseconds. After that, it shrinks by
// one level at a time.
func (p *pacing) require(now int64, lease time.Duration, hold int64) {
	until := now + hold
	for level := p.levelOf(lease); level > 0; level-- {
		p.neededUntil[level] = max(p.neededUntil[level], until)
		until += stepDownAfter
	}
	p.update(now)
}

// follow records the lease that the leader asks for. Its heartbeats become rarer in proportion, so
// this member must wait longer for them.
func (p *pacing) follow(now int64, asked time.Duration) {
	p.asked = asked
	p.askedUntil = now + minHold + int64(asked)
	p.update(now)
}

// takeOver is called when this member becomes the leader. It inherits the clients that slowed its
// predecessor, so it starts with that timing. The timing shrinks after one step, unless new delays
// confirm it.
func (p *pacing) takeOver(now int64) {
	if now < p.askedUntil {
		p.askedUntil = 0
		p.require(now, p.asked, stepDownAfter)
	}
}

// update derives the timing that is in force at now.
func (p *pacing) update(now int64) {
	lease := p.leaseAt(p.neededLevel(now))
	if now < p.askedUntil {
		lease = max(lease, min(p.asked, p.floor.longestLease()))
	}
	p.timing = p.floor.withLease(lease)
}

// isDue reports whether periodic work that was last done at doneAt is due at this tick.
func (p *pacing) isDue(now, doneAt int64, interval time.Duration) bool {
	if interval <= p.floor.Tick {
		return true
	}

	// The groups of a node share a clock, so they choose the same ticks.
	return now/int64(interval) != doneAt/int64(interval)
}

// tickNS returns the tick that is in force, in nanoseconds.
func (p *pacing) tickNS() int64 { return int64(p.timing.Tick) }

// electionTimeout returns the election timeout that is in force, in nanoseconds.
func (p *pacing) electionTimeout() int64 { return int64(p.timing.ElectionTimeout()) }

// stretched returns a timeout that was chosen for a calm machine, plus the allowance, in
// nanoseconds. Work that waits for a CPU looks like work that waits for a disk.
func (p *pacing) stretched(timeout time.Duration) int64 { return int64(timeout) + p.allowance() }

// allowance returns how much longer the election timeout is than at the floor, in nanoseconds.
// Timeouts that were chosen for a calm machine add it.
func (p *pacing) allowance() int64 {
	return int64(p.timing.ElectionTimeout() - p.floor.ElectionTimeout())
}

// SetTiming changes the floor of the timing, and how far the timing may adapt. The members need not
// change it at the same time. It returns the error of Timing.Validate.
func (c *Core) SetTiming(now int64, floor Timing) error {
	floor = floor.WithDefaults()
	if err := floor.Validate(); err != nil {
		return err
	}

	c.now = now
	c.pacing.setFloor(now, floor)
	return nil
}

// Timing returns the timing that is in force.
func (c *Core) Timing() Timing { return c.pacing.timing }

// TickInterval returns how often Tick must be called. That is the tick of the floor, except just
// after the floor was raised, while the followers still grant shorter leases.
func (c *Core) TickInterval() time.Duration {
	if !c.isLeader() {
		return c.pacing.floor.Tick
	}
	return min(c.pacing.floor.Tick, c.lease.heartbeatInterval())
}
