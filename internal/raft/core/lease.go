package core

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// lease holds both sides of the leader lease: the promise that this replica made, and the promises
// made to it.
//
// A heartbeat carries the leader's clock at the time of sending. A follower that accepts it
// promises neither to campaign nor to vote for another member for one lease duration after receipt,
// and echoes the leader's clock value. The leader's lease extends to the newest value that a
// majority echoed, plus the lease duration, minus the drift. Because sending precedes receipt, the
// leader's lease ends before the promises do.
//
// No other member can therefore be elected while a leader serves, and the leader can answer reads
// without sending a message. The proof (DESIGN.md, "The lease") rests on these invariants:
//
//  1. A majority of the present voters, or both majorities of a joint configuration, has echoed in
//     this term a heartbeat that justifies end. Only renew raises end, and a new term or a new
//     configuration resets it (Core.startTerm, Core.membersChanged).
//  2. During a promise, a replica neither campaigns (election.onTick) nor votes for another member
//     (election.admitVote). A transfer is exempt, because the leader has released its lease first.
//  3. A promise outlasts a restart. A replica starts as if it had just made one, and never promises
//     more than that covers (promised).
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

	// promisedUntil is when this replica's promise to promisedTo expires. promisedTo is 0 after a
	// restart: an earlier promise may still be binding, but it is unknown to which member.
	promisedUntil int64
	promisedTo    uint64

	// end is when the leader's lease expires, by its own clock.
	end int64
	// confirmedAt is when the leader sent the newest heartbeat that a majority has answered.
	confirmedAt int64
	// firstOwnIndex is the index of the first entry of the leader's term.
	firstOwnIndex uint64
	// released means that the lease was released for a transfer. It is not regained in this term.
	released bool
	// ready is set from the LeaderReady event of readyTerm until LeaderLost. lapsed is set from
	// LeaseLapsed until LeaseRegained or LeaderLost.
	ready, lapsed bool
	readyTerm     uint64
}

// canPromise decodes the context of a heartbeat, and reports whether this replica can promise to
// support no other leader for as long as the heartbeat asks. It does not make the promise. After a
// restart a replica stays out of elections only for its own lease duration, so it cannot promise
// any longer than that.
func (l *lease) canPromise(context []byte) (heartbeat, bool) {
	beat, ok := decodeHeartbeat(context)
	return beat, ok && beat.leaseNS <= uint64(l.cfg.Timing.Lease)
}

// promise binds this replica to the leader whose heartbeat it has just accepted.
func (l *lease) promise(leader uint64) {
	l.promisedUntil = max(l.promisedUntil, l.now+int64(l.cfg.Timing.Lease))
	l.promisedTo = leader
}

// forbidsSupporting reports whether a promise to another member keeps this replica from voting for
// candidate, which may be this replica itself.
func (l *lease) forbidsSupporting(candidate uint64) bool {
	return l.now < l.promisedUntil && l.promisedTo != candidate
}

// takeEcho records a heartbeat response: the sender's status, and its promise, which may renew the
// lease.
func (l *lease) takeEcho(msg *raftpb.Message) {
	echo, ok := decodeEcho(msg.Context)
	if !ok || !l.isLeader() || msg.Term != l.state.term {
		return
	}

	peer := l.peer(msg.From)
	peer.report = echo.peerReport

	// A value in the future cannot have come from this replica.
	if echo.beatSentAt > peer.echoedBeatAt && echo.beatSentAt <= l.now {
		peer.echoedBeatAt = echo.beatSentAt
		l.renew()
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

	oldest := int64(math.MaxInt64)
	for _, voters := range l.voters {
		if len(voters) > 0 {
			oldest = min(oldest, l.majorityEcho(voters))
		}
	}
	if oldest == 0 || oldest == math.MaxInt64 {
		return // no majority has promised yet, or there are no voters
	}

	l.confirmedAt = max(l.confirmedAt, oldest)
	l.end = max(l.end, oldest+int64(l.cfg.Timing.Lease-l.cfg.Timing.Drift))
}

// majorityEcho returns when this leader sent the newest heartbeat that a majority of voters has
// answered with a promise, or 0 if there is none.
func (l *lease) majorityEcho(voters []uint64) int64 {
	sent := make([]int64, 0, 8) // the constant capacity avoids an allocation
	for _, id := range voters {
		peer := l.peers[id]
		switch {
		case id == l.cfg.ID:
			// The leader's own support is always current.
			sent = append(sent, l.now)
		case peer != nil:
			sent = append(sent, peer.echoedBeatAt)
		default:
			sent = append(sent, 0)
		}
	}

	slices.Sort(sent)
	majority := len(sent)/2 + 1
	return sent[len(sent)-majority]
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

// follows reports whether this member has an unexpired promise to its current leader.
func (l *lease) follows() bool {
	return l.state.lead != 0 && l.promisedTo == l.state.lead && l.now < l.promisedUntil
}
