package core

import "time"

// promises is the follower's side of the lease: what this replica has promised, and how much it may
// promise. Type lease lists the invariants.
type promises struct {
	*member

	// promisedUntil is when the last of this replica's promises expires. promisedTo is the leader
	// that got the latest one, or 0 if none has since the start.
	promisedUntil int64
	promisedTo    uint64
	// forgottenUntil is when any promise from before the start has expired. It is unknown to which
	// member that was made.
	forgottenUntil int64

	// bound is the longest promise that this replica may make, because it would wait for at least
	// that long after a restart. recording means that a new bound is being written.
	bound     time.Duration
	recording bool
}

// calmBoundLeases is how far a raised bound falls, in leases of the floor. Short delays recur on
// most machines, and each would otherwise cost every group two writes. The price is that a
// restarted replica waits that long before it votes.
const calmBoundLeases = 4

// waitOutForgotten makes a starting replica keep any promise that it can have made before.
func (p *promises) waitOutForgotten() {
	p.bound = p.cfg.Timing.Lease
	if p.cfg.Meta != nil && p.cfg.Meta.PromiseBound > 0 {
		p.bound = p.cfg.Meta.PromiseBound
	}

	p.forgottenUntil = p.now + int64(p.bound)
	if p.cfg.Solitary {
		p.forgottenUntil = p.now // there has never been anyone to make a promise to
	}
	p.promisedUntil = p.forgottenUntil
}

// grantFor returns the length of the promise with which this replica answers a heartbeat.
func (p *promises) grantFor(beat heartbeat) time.Duration { return min(beat.lease, p.bound) }

// promise binds this replica to the leader whose heartbeat it has just accepted. A shorter promise
// does not cancel a longer one, on which the leader may still rely.
func (p *promises) promise(leader uint64, beat heartbeat) {
	p.promisedUntil = max(p.promisedUntil, p.now+int64(p.grantFor(beat)))
	p.promisedTo = leader
}

// forbidsSupporting reports whether a promise to another member keeps this replica from voting for
// candidate, which may be this replica itself.
func (p *promises) forbidsSupporting(candidate uint64) bool {
	if p.now < p.forgottenUntil {
		return true
	}
	return p.now < p.promisedUntil && p.promisedTo != candidate
}

// follows reports whether this member has an unexpired promise to its current leader.
func (p *promises) follows() bool {
	return p.state.lead != 0 && p.promisedTo == p.state.lead && p.now < p.promisedUntil
}

// adjustBound starts to record another bound, if the timing needs a longer one or has returned to
// its floor. A higher bound takes effect once it is durable, and a lower one at once.
func (p *promises) adjustBound() {
	floor := p.pacing.floor
	if p.recording || !floor.adapts() {
		return
	}

	needed := p.pacing.timing.Lease
	if p.isSoleVoter() {
		needed = floor.Lease // it makes no promises
	}

	wanted := p.bound
	switch {
	case needed == floor.Lease:
		wanted = min(max(p.bound, needed), calmBoundLeases*needed)
	case needed > p.bound:
		// A machine in trouble should not have to write again for the next level.
		wanted = min(2*needed, floor.longestLease())
	}

	longerPromiseRuns := p.promisedUntil > p.now+int64(wanted)
	if wanted == p.bound || longerPromiseRuns {
		return
	}

	p.bound = min(p.bound, wanted)
	p.recording = true
	p.out.Appends = append(p.out.Appends, AppendWork{PromiseBound: wanted})
}

// boundRecorded is called when the write that adjustBound has requested is durable.
func (p *promises) boundRecorded(bound time.Duration) {
	p.bound = bound
	p.recording = false
}
