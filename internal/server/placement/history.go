package placement

import (
	"slices"
	"time"
)

// History holds a member's state between decisions. It is kept across leadership terms, so that a
// fault shared by all members does not make leadership move endlessly. The zero value is ready to
// use. It is not safe for concurrent use.
type History struct {
	term       uint64
	leadsSince time.Time
	// eligibleSince records when each other member last became eligible to lead. Members that are
	// not eligible are absent.
	eligibleSince map[uint64]time.Time
	// outlinkedSince is when an eligible member became better connected than the leader, or zero if
	// there is no such member.
	outlinkedSince time.Time
	// starvedSince is since when the leader has been starved and has kept stalling, or zero.
	// stalledAt is when Facts.Stalled last rose, to the value stalled.
	starvedSince, stalledAt time.Time
	stalled                 time.Duration
	// dueIndex was committed at least applyTime ago, so a member that keeps up has applied it.
	// nextDueIndex takes its place at nextDueAt.
	dueIndex, nextDueIndex uint64
	nextDueAt              time.Time
	// moveBackoffs holds a separate back-off for each cause, so that a client that provokes moves
	// for one cause cannot delay the reaction to another, such as a pulled cable.
	moveBackoffs                             [causes]backoff
	shunBackoff, stallBackoff, starveBackoff backoff
}

// backoffKind determines how soon a cause may move leadership again.
type backoffKind uint8

const (
	noBackoff backoffKind = iota
	// afterFault is for causes that the leader observes itself. The first two moves are not
	// delayed. If the member then leads for longer than its pause, the next fault counts as a new
	// one.
	afterFault
	// afterSuspicion is for causes that a client or a flapping link can trigger at any time.
	afterSuspicion
)

// schedule is a series of pauses that double.
type schedule struct{ first, longest time.Duration }

var (
	// betweenMoves is the back-off between a member's moves for the same cause.
	betweenMoves = schedule{first: 5 * time.Second, longest: 10 * time.Minute}
	// whileShunned and whileStalled are how long a member asks not to be chosen after it failed its
	// clients. It cannot detect whether the fault has cleared without leading again.
	whileShunned = schedule{first: 5 * time.Minute, longest: time.Hour}
	whileStalled = schedule{first: 30 * time.Second, longest: time.Hour}
)

const (
	// stableMargin is how much longer than its back-off pause a member must lead before the
	// back-off is reset.
	stableMargin = 5 * time.Second
	// forgetAfter is how long after the end of a pause the back-off is reset.
	forgetAfter = 20 * time.Minute
	// applyTime is ample time for a member to apply a committed entry and to report that.
	applyTime = 300 * time.Millisecond
	// maxDoublings keeps a pause from overflowing.
	maxDoublings = 10
)

// backoff is a pause that grows with each event.
type backoff struct {
	events int
	pause  time.Duration
	until  time.Time
}

// record counts an event and starts a pause. The free argument is the number of initial events that
// cause no pause.
func (b *backoff) record(now time.Time, pauses schedule, free int) {
	if now.Sub(b.until) > forgetAfter {
		b.events = 0
	}
	b.events++

	b.pause = 0
	if b.events > free {
		doublings := min(b.events-free-1, maxDoublings)
		b.pause = min(pauses.first<<doublings, pauses.longest)
	}
	b.until = now.Add(b.pause)
}

// begin records that this member has become the leader. What it observed about the other members in
// an earlier term is dropped, because it has not watched them since.
func (h *History) begin(now time.Time, term uint64) {
	h.term = term
	h.leadsSince = now
	h.eligibleSince = nil
	h.outlinkedSince = time.Time{}
	h.starvedSince = time.Time{}

	// Clear the obstacles from past failures. Either an administrator chose this member or no other
	// member could lead, so its current observations take precedence.
	for _, b := range []*backoff{&h.shunBackoff, &h.stallBackoff, &h.starveBackoff} {
		if b.until.After(now) {
			b.until = now
		}
	}
}

// Observe updates the history with the current facts, to track how long each condition has lasted.
func (h *History) Observe(facts *Facts) {
	if facts.Term != h.term {
		h.begin(facts.Now, facts.Term)
	}

	eligibleSince := make(map[uint64]time.Time)
	for _, member := range facts.candidates(0 /* tolerated */) {
		since, ok := h.eligibleSince[member.Node]
		if !ok {
			since = facts.Now
		}
		eligibleSince[member.Node] = since
	}
	h.eligibleSince = eligibleSince

	if !facts.Now.Before(h.nextDueAt) {
		h.dueIndex = h.nextDueIndex
		h.nextDueIndex = facts.Commit
		h.nextDueAt = facts.Now.Add(applyTime)
	}

	outlinked := slices.ContainsFunc(facts.Others, facts.betterConnected)
	switch {
	case !outlinked:
		h.outlinkedSince = time.Time{}
	case h.outlinkedSince.IsZero():
		h.outlinkedSince = facts.Now
	}
	h.observeStarvation(facts)
}

// observeStarvation updates starvedSince. The reason Starved outlasts a shortage by many seconds,
// in which a move would only disturb the clients.
func (h *History) observeStarvation(facts *Facts) {
	const longestCalm = 4 * time.Second
	if facts.Stalled > h.stalled {
		h.stalled = facts.Stalled
		h.stalledAt = facts.Now
	}

	switch {
	case facts.Leader.Reasons&Starved == 0 || facts.Now.Sub(h.stalledAt) > longestCalm:
		h.starvedSince = time.Time{}
	case h.starvedSince.IsZero():
		h.starvedSince = facts.Now
	}
}

// NoteMove records that the leader has carried out a decision, or has disrupted its clients in the
// attempt.
func (h *History) NoteMove(now time.Time, decision Decision) {
	moves := &h.moveBackoffs[decision.Cause]
	switch policies[decision.Cause].backoff {
	case afterFault:
		// After a stable time as the leader, this fault starts a new series.
		if now.Sub(h.leadsSince) > moves.pause+stableMargin {
			moves.events = 0
		}
		moves.record(now, betweenMoves, 1 /* free */)

		// If the attempt failed, the next attempt belongs to the same series.
		h.leadsSince = now
	case afterSuspicion:
		moves.record(now, betweenMoves, 0 /* free */)
	}

	// A leader that has failed its clients asks not to be chosen for a while; see Obstacles.
	switch {
	case decision.shun:
		h.shunBackoff.record(now, whileShunned, 0 /* free */)
	case decision.Cause == Frozen || decision.Cause == Slow:
		h.stallBackoff.record(now, whileStalled, 0 /* free */)
	case decision.Cause == Starvation:
		// Without clients it will seem well, and would get the volume back by a failback.
		h.starveBackoff.record(now, whileShunned, 0 /* free */)
	}
}

// pause returns how much longer a move for a cause must wait. The result is zero or negative if the
// move is allowed.
func (h *History) pause(now time.Time, cause Cause) time.Duration {
	return h.moveBackoffs[cause].until.Sub(now)
}

// Obstacles returns the obstacles that the member reports because it recently failed its clients.
func (h *History) Obstacles(now time.Time) (reasons Reasons) {
	if now.Before(h.shunBackoff.until) {
		reasons |= Shunned
	}
	if now.Before(h.stallBackoff.until) {
		reasons |= Stalled
	}
	if now.Before(h.starveBackoff.until) {
		reasons |= Starved
	}
	return reasons
}
