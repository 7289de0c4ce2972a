package core

import (
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// lease holds both sides of the leader lease: the promise that this replica made, and the promises
// made to it.
//
// A heartbeat carries the leader's clock at the time of sending, and asks for a promise of some
// length. A follower that accepts it promises neither to campaign nor to vote for another member
// for at most that long after receipt. It echoes the leader's clock value, and names the length
// that it has granted. The leader counts on that promise until the echoed value plus the length,
// minus the drift, and has a lease while it can count on a majority. Because sending precedes
// receipt, the leader's lease ends before the promises do.
//
// No other member can therefore be elected while a leader serves, and the leader can answer reads
// without sending a message. The proof (DESIGN.md, "The lease") rests on these invariants:
//
//  1. A majority of the present voters, or both majorities of a joint configuration, has echoed in
//     this term a heartbeat that justifies end. Only renew raises end, and a new term or a new
//     configuration resets it (Core.startTerm, Core.membersChanged).
//  2. During a promise, a replica neither campaigns (election.onTick) nor votes for another member
//     (election.admitVote). A transfer is exempt, because the leader has released its lease first.
//  3. A promise outlasts a restart. A replica starts as if it had just made the longest one that
//     it may, and records a longer bound before it uses it (promises.adjustBound).
//  4. A replica serves only while Raft has it as the leader, and after it has applied an entry of
//     its term, and with it all that earlier leaders acknowledged (servingUntil).
//
// The Raft library's own lease (ReadOnlyLeaseBased) was rejected: it counts ticks, starts when the
// response arrives instead of when the heartbeat is sent, and is forgotten on restart. Persisting
// promises would need an fsync for each heartbeat. Nor does a refused connection end a promise,
// because a packet filter can refuse connections to a leader that is alive. A refusal only skips
// the election timeout that follows the promise.
//
// invariants.go asserts 1, 2 and 4.
type lease struct {
	*member
	install    *install
	succession *succession

	promises

	// end is when the leader's lease expires, by its own clock.
	end int64
	// confirmedAt is when the leader sent the newest heartbeat that a majority has answered.
	confirmedAt int64
	// granted is the length of promise that a majority has last granted, or 0 if none has yet.
	granted time.Duration
	// beatAt is when the leader last sent heartbeats, and beatLease is what those asked for.
	beatAt    int64
	beatLease time.Duration
	// awaitedSince is when the leader sent the heartbeat whose answers it is timing, or 0.
	awaitedSince int64
	deposition   deposition
	// depositions counts the live leaders that were recently deposed, as far as this member knows.
	depositions depositionStreak
	// memberDiedAt is when a member's process was last found dead, or a member returned blank.
	memberDiedAt int64
	// firstOwnIndex is the index of the first entry of the leader's term.
	firstOwnIndex uint64
	// released means that the lease was released for a transfer. It is not regained in this term.
	released bool
	// ready is set from the LeaderReady event of readyTerm until LeaderLost. lapsed is set from
	// LeaseLapsed until LeaseRegained or LeaderLost.
	ready, lapsed bool
	readyTerm     uint64
}

// forever is the end of the lease of a sole voter. No other member can be elected without its vote,
// however long it pauses.
const forever = math.MaxInt64

// deposition is a former leader's evidence that it lost its leadership although it was alive.
type deposition struct {
	// confirmedAt is when a majority last confirmed the leadership, or 0 once that was evaluated.
	confirmedAt int64
	// delay is how long the member was then out of contact. It tells the next leader until
	// reportUntil, so that one lost message does not lose the evidence.
	delay       time.Duration
	reportUntil int64
	// count is the position of this deposition in its streak.
	count int
}

// report returns what to tell the leader (see encodeDeposition), or 0.
func (d *deposition) report(now int64) uint64 {
	if now >= d.reportUntil {
		return 0
	}
	return encodeDeposition(d.delay, d.count)
}

// depositionStreak counts depositions that are at most maxHold apart. Each deposed leader passes
// the count on to its successor.
type depositionStreak struct {
	count  int
	lastAt int64
}

const (
	// tooManyDepositions is the length of a streak that lengthens the timing. A person who tries
	// out failover causes the first ones, and their delays may be those of a pulled cable, which
	// says nothing about the speed of the machines.
	tooManyDepositions = 4
	// stalledDepositions is what a deposition counts for if the leader has missed its own ticks.
	stalledDepositions = 2
)

// countAt returns the length of the streak, or 0 if it has ended.
func (s *depositionStreak) countAt(now int64) int {
	if now-s.lastAt > maxHold {
		return 0
	}
	return s.count
}

// noteDeposition records that a leader, which was out of contact for delay, was the last of count
// that were deposed in a row.
func (l *lease) noteDeposition(delay time.Duration, count int) {
	if !l.pacing.isEvidence(delay) {
		return
	}

	count = max(count, l.depositions.countAt(l.now))
	l.depositions = depositionStreak{count: count, lastAt: l.now}
	if count >= tooManyDepositions {
		l.pacing.allowFor(l.now, delay)
	}
}

// startTerm forgets the lease of an earlier term.
func (l *lease) startTerm() {
	l.released = false
	l.end = 0
	l.confirmedAt = 0
	l.granted = 0
	l.awaitedSince = 0

	l.pacing.takeOver(l.now)
	l.backInContact()
}

// endTerm ends the lease of a leader that has stepped down.
func (l *lease) endTerm() {
	l.end = 0
	if !l.released {
		l.deposition.confirmedAt = l.confirmedAt
	}
}

// backInContact is called when this replica hears from a leader or becomes one. If it was deposed a
// moment ago, a longer lease would have spared the clients that failover.
func (l *lease) backInContact() {
	if l.deposition.confirmedAt == 0 {
		return
	}

	// The next heartbeat was not due before a tick had passed.
	delay := l.delaySince(l.deposition.confirmedAt + int64(l.pacing.floor.Tick))
	weight := 1
	if l.pacing.stalledAt > l.deposition.confirmedAt {
		weight = stalledDepositions
	}
	count := min(l.depositions.countAt(l.now)+weight, tooManyDepositions)
	l.noteDeposition(delay, count)
	l.deposition = deposition{delay: delay, count: count, reportUntil: l.now + l.pacing.electionTimeout()}
}

// delaySince returns the time since start, or 0 if a member has died meanwhile. A wait for a
// process to restart says nothing about the speed of the machines.
func (l *lease) delaySince(start int64) time.Duration {
	// The death is noticed at once, and the next heartbeat may be sent a little later.
	if l.memberDiedAt != 0 && l.memberDiedAt >= start-QuietStride*l.pacing.tickNS() {
		return 0
	}
	return time.Duration(max(l.now-start, 0))
}

// heartbeatInterval returns how often this leader must renew its lease. The heartbeats follow what
// the followers have granted, which lags behind the request while they record a longer bound.
func (l *lease) heartbeatInterval() time.Duration {
	if l.granted == 0 {
		return l.pacing.floor.Tick
	}

	length := min(l.granted, l.pacing.timing.Lease)
	return max(l.pacing.floor.withLease(length).Tick, min(time.Millisecond, l.pacing.floor.Tick))
}

// heartbeatDue reports whether the leader sends heartbeats at this tick.
func (l *lease) heartbeatDue() bool {
	needsLongerLease := l.pacing.timing.Lease > l.beatLease
	return needsLongerLease || l.pacing.isDue(l.now, l.beatAt, l.heartbeatInterval())
}

// heartbeatSent records a round of heartbeats.
func (l *lease) heartbeatSent() {
	l.beatAt = l.now
	l.beatLease = l.pacing.timing.Lease
	if l.awaitedSince == 0 {
		l.awaitedSince = l.now
	}
}

// takeEcho records a heartbeat response: the sender's status, and its promise, which may renew the
// lease.
func (l *lease) takeEcho(msg *raftpb.Message) {
	echo, ok := decodeEcho(msg.Context)
	if !ok || msg.Term != l.state.term {
		return
	}
	if !l.isLeader() {
		// If a round trip outlasts the election timeout, every leader steps down before its first
		// answer. That answer is then the only evidence that the timing is too short.
		if l.confirmedAt == 0 && echo.beatSentAt != 0 && !durable.IsWitness(msg.From) {
			l.pacing.allowFor(l.now, l.delaySince(echo.beatSentAt))
		}
		return
	}

	peer := l.peer(msg.From)
	peer.setReport(echo.peerReport, echo.beatSentAt)
	peer.reportTerm = l.state.term
	if peer.report.has(flagDiskHangs) {
		peer.diskHungAt = l.now
		l.disk.hungAlone = 0
	}

	// A follower of release 1.0 names no length. It echoes only if it grants all that was asked
	// for, which is known as long as the timing is fixed.
	granted := decodeDuration(msg.Index)
	if granted == 0 && !l.pacing.floor.adapts() {
		granted = l.pacing.floor.Lease
	}

	// A value in the future cannot have come from this replica.
	newer := echo.beatSentAt > peer.echoedBeatAt && echo.beatSentAt <= l.now
	if newer && granted > 0 {
		promise := l.pacing.floor.withLease(min(granted, l.pacing.floor.longestLease()))
		peer.echoedBeatAt = echo.beatSentAt
		peer.granted = promise.Lease
		peer.boundUntil = max(peer.boundUntil, echo.beatSentAt+int64(promise.Lease-promise.Drift))
		l.renew()
	}

	// A witness never leads, so it cannot have been deposed.
	if !durable.IsWitness(msg.From) {
		l.noteDeposition(decodeDeposition(msg.LogTerm))
	}

	// Raft sends no snapshot to a member whose log is intact, even if its state is invalid.
	if peer.report.has(flagNeedsSnapshot) {
		l.install.offer(msg.From)
	}
}

// renew computes until when a majority (both majorities in a joint configuration) is bound by
// its promise to this leader.
func (l *lease) renew() {
	if !l.isLeader() {
		return
	}

	// The leader's own support is always current, and ends only when it steps down.
	confirmedAt := l.reachedByQuorum(l.now, func(p *peer) int64 { return p.echoedBeatAt })
	if confirmedAt == 0 {
		return // no majority has promised yet
	}
	end := l.reachedByQuorum(forever, func(p *peer) int64 { return p.boundUntil })
	granted := l.reachedByQuorum(int64(l.pacing.timing.Lease), func(p *peer) int64 { return int64(p.granted) })

	l.confirmedAt = max(l.confirmedAt, confirmedAt)
	l.end = max(l.end, end)
	l.granted = time.Duration(granted)

	if l.awaitedSince != 0 && confirmedAt >= l.awaitedSince {
		l.pacing.observe(l.now, l.delaySince(l.awaitedSince))
		l.awaitedSince = 0
	}
}

// reachedByQuorum returns the highest value that a majority of the voters has reached, or both
// majorities of a joint configuration. own is this leader's value. A voter that has not been heard
// from has the value 0.
func (l *lease) reachedByQuorum(own int64, value func(*peer) int64) int64 {
	reached := l.reachedByMajority(l.voters[0], own, value)
	if outgoing := l.voters[1]; len(outgoing) > 0 {
		reached = min(reached, l.reachedByMajority(outgoing, own, value))
	}
	return reached
}

// reachedByMajority is reachedByQuorum for one set of voters.
func (l *lease) reachedByMajority(voters []uint64, own int64, value func(*peer) int64) int64 {
	if len(voters) == 0 {
		return 0
	}

	values := make([]int64, 0, 8) // the constant capacity avoids an allocation
	for _, id := range voters {
		peer := l.peers[id]
		switch {
		case id == l.cfg.ID:
			values = append(values, own)
		case peer != nil:
			values = append(values, value(peer))
		default:
			values = append(values, 0)
		}
	}

	slices.Sort(values)
	majority := len(values)/2 + 1
	return values[len(values)-majority]
}

// appliedOwnEntry reports whether this leader has applied an entry of its own term, and with it
// everything that earlier leaders acknowledged.
func (l *lease) appliedOwnEntry() bool { return l.applied >= l.firstOwnIndex }

// ServingUntil returns the time until which this replica may serve, based on its current state.
// That is the end of its lease if it is the leader, has applied an entry of its term and has not
// released the lease, and 0 otherwise.
func (c *Core) ServingUntil() int64 { return c.lease.servingUntil() }

func (l *lease) servingUntil() int64 {
	upToDate := l.appliedOwnEntry() && !l.install.needed
	if !l.isLeader() || l.released || !upToDate {
		return 0
	}
	return l.end
}

// Serving reports whether this replica may answer from its own state at now.
func (c *Core) Serving(now int64) bool { return now < c.ServingUntil() }

// Term returns the term that this replica is in, 0 if it is blank.
func (c *Core) Term() uint64 { return c.state.term }

// emitEvents emits LeaderLost, LeaderReady, LeaseLapsed or LeaseRegained if this replica's ability
// to serve has changed. l.ready and l.lapsed record what the earlier events have announced.
func (l *lease) emitEvents() {
	stillLeads := l.isLeader() && l.state.term == l.readyTerm && !l.released
	if l.ready && !stillLeads {
		// A leader that has released a valid lease served until now. Any other is known to have
		// served only until its last heartbeat that a majority answered.
		releasedWhileValid := l.released && !l.lapsed
		if releasedWhileValid {
			l.succession.stoppedServing(l.now)
		} else {
			l.succession.stoppedServing(l.confirmedAt)
		}
		l.ready = false
		l.lapsed = false
		l.event(LeaderLost, l.readyTerm)
	}

	serving := l.now < l.servingUntil()
	switch {
	case serving && !l.ready:
		l.ready = true
		l.readyTerm = l.state.term
		facts := l.succession.complete()
		l.out.Events = append(l.out.Events, Event{Kind: LeaderReady, Term: l.readyTerm, Succession: facts})
	case serving && l.lapsed:
		l.lapsed = false
		l.event(LeaseRegained, l.readyTerm)
	case l.ready && !serving && !l.lapsed:
		l.lapsed = true
		l.event(LeaseLapsed, l.readyTerm)
	}
}
