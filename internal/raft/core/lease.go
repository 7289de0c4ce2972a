package core

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3"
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
type lease struct {
	*member
	install    *install
	succession *succession

	promisedUntil int64
	promisedTo    uint64 // 0 after a restart: an earlier promise may still be binding, but it is unknown to which member

	// end is when the leader's lease expires, by its own clock.
	end int64
	// confirmed is when the leader sent the newest heartbeat that a majority has answered.
	confirmed int64
	// firstOwn is the index of the first entry of the leader's term.
	firstOwn uint64
	// released means that the lease was released for a transfer. It is not regained in this term.
	released bool
	// ready is set from the LeaderReady event of readyTerm until LeaderLost. lapsed is set from
	// LeaseLapsed until LeaseRegained or LeaderLost.
	ready, lapsed bool
	readyTerm     uint64
}

// promised decodes a heartbeat, and reports whether this replica can make the requested
// promise. After a restart it stays out of elections for its own lease duration, so it cannot
// promise any longer than that.
func (l *lease) promised(context []byte) (heartbeat, bool) {
	h, ok := decodeHeartbeat(context)
	return h, ok && h.lease <= uint64(l.cfg.Timing.Lease)
}

// promise binds this replica to the leader whose heartbeat it has just accepted.
func (l *lease) promise(leader uint64) {
	l.promisedUntil = max(l.promisedUntil, l.now+int64(l.cfg.Timing.Lease))
	l.promisedTo = leader
}

// strays counts the voters, other than the leader, that recently sent this replica a message.
// Followers never message each other, so these voters are not following the leader, for example
// because their link to it is down. A leader that wants to step down needs to know that they are
// up.
func (mb *member) strays() int {
	n := 0
	for id, p := range mb.peers {
		if id != mb.state.lead && mb.inVoters(id) && !p.gone && !p.blank && p.lastSeen != 0 && mb.now-p.lastSeen < 2*mb.electionTimeout() {
			n++
		}
	}
	return n
}

// takeEcho records a heartbeat response.
func (l *lease) takeEcho(m *raftpb.Message) {
	e, ok := decodeEcho(m.Context)
	if !ok || l.state.role != raft.StateLeader || m.Term != l.state.term {
		return
	}
	p := l.peer(m.From)
	p.report = e.peerReport
	// A value in the future cannot have come from this replica.
	if e.sent > p.echo && e.sent <= l.now {
		p.echo = e.sent
		l.renew()
	}
	if p.report.flags&flagNeedsSnapshot != 0 {
		l.install.offer(m.From)
	}
}

// renew computes until when a majority (both majorities in a joint configuration) is bound by
// its promise to this leader.
func (l *lease) renew() {
	if l.state.role != raft.StateLeader {
		return
	}
	oldest := int64(math.MaxInt64)
	for _, voters := range l.voters {
		if len(voters) == 0 {
			continue
		}
		sent := make([]int64, 0, 8)
		for _, id := range voters {
			switch p := l.peers[id]; {
			case id == l.cfg.ID:
				sent = append(sent, l.now)
			case p != nil:
				sent = append(sent, p.echo)
			default:
				sent = append(sent, 0)
			}
		}
		slices.Sort(sent)
		majority := len(sent)/2 + 1
		oldest = min(oldest, sent[len(sent)-majority])
	}
	if oldest == 0 || oldest == math.MaxInt64 {
		return
	}
	l.confirmed = max(l.confirmed, oldest)
	l.end = max(l.end, oldest+int64(l.cfg.Timing.Lease-l.cfg.Timing.Drift))
}

// ServingUntil returns the time until which this replica may serve, based on its current state.
// That is the end of its lease if it is the leader, has applied an entry of its term and has not
// released the lease, and 0 otherwise.
func (c *Core) ServingUntil() int64 { return c.lease.servingUntil() }

func (l *lease) servingUntil() int64 {
	if l.state.role != raft.StateLeader || l.released || l.applied < l.firstOwn || l.install.needed {
		return 0
	}
	return l.end
}

// Serving reports whether this replica may answer from its own state at now.
func (c *Core) Serving(now int64) bool { return now < c.ServingUntil() }

// Term returns the term that this replica is in, 0 if it is blank.
func (c *Core) Term() uint64 { return c.state.term }

// emitEvents emits the leadership and lease events.
func (l *lease) emitEvents() {
	if l.ready && (l.state.role != raft.StateLeader || l.state.term != l.readyTerm || l.released) {
		if l.released && !l.lapsed {
			l.succession.lost(l.now)
		} else {
			l.succession.lost(l.confirmed)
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
		l.out.Events = append(l.out.Events, Event{Kind: LeaderReady, Term: l.readyTerm, Succession: l.succession.complete()})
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
