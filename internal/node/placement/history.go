package placement

import (
	"slices"
	"time"

	"holdfast/internal/node/peerreport"
)

// History is what a member remembers between decisions. It outlasts a leadership, so that a fault
// that every member has does not chase leadership around. The zero value is ready to use. It is not
// safe for concurrent use.
type History struct {
	term       uint64
	leadsSince time.Time
	// fitSince is since when each other member has been fit without a break.
	fitSince map[uint64]time.Time
	// outlinkedSince is since when a fit member has had more links than the leader; zero if none
	// has.
	outlinkedSince time.Time
	// moves are counted for each cause, so that one that a client can stage does not delay the
	// reaction to a pulled cable.
	moves            [causes]backoff
	shunned, stalled backoff
}

// backoffKind says how soon a cause may move leadership again.
type backoffKind uint8

const (
	never backoffKind = iota
	// afterFault is for causes that the leader observes itself. The first two moves are free, and a
	// leadership that outlasts its pause shows that the next fault is a new one.
	afterFault
	// afterSuspicion is for causes that a client or a flapping link can bring about at will.
	afterSuspicion
)

// schedule is a series of pauses that double.
type schedule struct{ first, longest time.Duration }

var (
	// betweenMoves separates a member's moves for the same cause.
	betweenMoves = schedule{5 * time.Second, 10 * time.Minute}
	// whileShunned and whileStalled are how long a member asks not to be chosen after it failed its
	// clients. It cannot tell whether the fault is over without leading again.
	whileShunned = schedule{5 * time.Minute, time.Hour}
	whileStalled = schedule{30 * time.Second, time.Hour}
)

const (
	// calm is by how much a leadership has to outlast its pause to end a series of faults.
	calm = 5 * time.Second
	// forgetAfter is how long after the end of a pause the series starts over.
	forgetAfter = 20 * time.Minute
)

// backoff is a pause that grows with each event.
type backoff struct {
	events int
	pause  time.Duration
	until  time.Time
}

// note counts an event, and begins a pause unless the event is one of the free ones.
func (b *backoff) note(now time.Time, s schedule, free int) {
	if now.Sub(b.until) > forgetAfter {
		b.events = 0
	}
	b.events++
	b.pause = 0
	if n := b.events - free; n > 0 {
		b.pause = min(s.first<<min(n-1, 10), s.longest)
	}
	b.until = now.Add(b.pause)
}

// begin records that a leadership of this member begins.
func (h *History) begin(now time.Time, term uint64) {
	h.term, h.leadsSince, h.fitSince, h.outlinkedSince = term, now, nil, time.Time{}
	// An administrator chose this member, or no other could lead: its own observations count now.
	for _, b := range []*backoff{&h.shunned, &h.stalled} {
		if b.until.After(now) {
			b.until = now
		}
	}
}

// Observe records for how long the facts have been as they are.
func (h *History) Observe(f *Facts) {
	if f.Term != h.term {
		h.begin(f.Now, f.Term)
	}
	fit := make(map[uint64]time.Time)
	for _, m := range f.candidates(0) {
		since, ok := h.fitSince[m.Node]
		if !ok {
			since = f.Now
		}
		fit[m.Node] = since
	}
	h.fitSince = fit
	switch {
	case !slices.ContainsFunc(f.Others, f.better):
		h.outlinkedSince = time.Time{}
	case h.outlinkedSince.IsZero():
		h.outlinkedSince = f.Now
	}
}

// Moved records that the leader has carried out a decision, or has disturbed its clients in trying.
func (h *History) Moved(now time.Time, d Decision) {
	switch b := &h.moves[d.Cause]; policies[d.Cause].backoff {
	case afterFault:
		if now.Sub(h.leadsSince) > b.pause+calm {
			b.events = 0
		}
		b.note(now, betweenMoves, 1)
		h.leadsSince = now // if the attempt has failed, the next one belongs to the same series
	case afterSuspicion:
		b.note(now, betweenMoves, 0)
	}
	switch {
	case d.shun:
		h.shunned.note(now, whileShunned, 0)
	case d.Cause == Frozen || d.Cause == Slow:
		h.stalled.note(now, whileStalled, 0)
	}
}

// pause returns how long a move for a cause still has to wait; not more than 0 if it is allowed.
func (h *History) pause(now time.Time, cause Cause) time.Duration {
	return h.moves[cause].until.Sub(now)
}

// Obstacles returns what the member reports against itself because it recently failed its clients.
func (h *History) Obstacles(now time.Time) (o peerreport.Obstacles) {
	if now.Before(h.shunned.until) {
		o |= peerreport.ObstacleShunned
	}
	if now.Before(h.stalled.until) {
		o |= peerreport.ObstacleStalled
	}
	return o
}
