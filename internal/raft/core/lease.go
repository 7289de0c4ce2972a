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
	promisedUntil int64
	promisedTo    uint64 // 0 after a start: the promise is binding, but its holder is unknown

	// end is when the leader's lease expires, by its own clock.
	end int64
	// firstOwn is the index of the first entry of the leader's term.
	firstOwn uint64
	// released means that the lease was released for a transfer. It is not regained in this term.
	released bool
	// ready means that LeaderReady is in effect for readyTerm, and lapsed means that LeaseLapsed is
	// in effect.
	ready, lapsed bool
	readyTerm     uint64
}

// promised decodes a heartbeat, and reports whether this replica can make the requested
// promise. After a restart it stays out of elections for its own lease duration, so it cannot
// promise any longer than that.
func (c *Core) promised(context []byte) (heartbeat, bool) {
	h, ok := decodeHeartbeat(context)
	return h, ok && h.lease <= uint64(c.cfg.Timing.Lease)
}

// promise binds this replica to the leader whose heartbeat it has just accepted.
func (c *Core) promise(leader uint64) {
	c.lease.promisedUntil = max(c.lease.promisedUntil, c.now+int64(c.cfg.Timing.Lease))
	c.lease.promisedTo = leader
}

// echoContext builds the context of a MsgHeartbeatResp from the context that Raft copied from the
// heartbeat. The promise was made when the heartbeat was stepped.
func (c *Core) echoContext(context []byte) []byte {
	e := echo{peerReport: peerReport{applied: c.applied, conf: c.confStable, strays: c.strays(), report: c.report}}
	if h, ok := c.promised(context); ok {
		e.sent = h.sent
	}
	if c.install.needed {
		e.flags |= flagNeedsSnapshot
	}
	if c.recover != 0 {
		e.flags |= flagRecovering
	}
	if c.lowPriority {
		e.flags |= flagLowPriority
	}
	if c.diskHangs() {
		e.flags |= flagDiskHangs
	}
	return e.encode()
}

// strays counts the voters, other than the leader, that sent a message recently. Followers never
// message each other, so these voters are not following, for example because their link to the
// leader is down. A leader that wants to step down needs to know that they are up.
func (c *Core) strays() int {
	n := 0
	for id, p := range c.peers {
		if id != c.state.lead && c.inVoters(id) && !p.gone && !p.blank && p.seen != 0 && c.now-p.seen < 2*c.electionTimeout() {
			n++
		}
	}
	return n
}

// takeEcho records a heartbeat response.
func (c *Core) takeEcho(m *Message) {
	e, ok := decodeEcho(m.Context)
	if !ok || c.state.role != raft.StateLeader || m.Term != c.state.term {
		return
	}
	p := c.peer(m.From)
	p.report = e.peerReport
	// A value in the future cannot have come from this replica.
	if e.sent > p.echo && e.sent <= c.now {
		p.echo = e.sent
		c.renewLease()
	}
	if p.report.flags&flagNeedsSnapshot != 0 {
		c.offerSnapshot(m.From)
	}
}

// renewLease computes until when a majority (both majorities in a joint configuration) is bound by
// its promise to this leader.
func (c *Core) renewLease() {
	if c.state.role != raft.StateLeader {
		return
	}
	oldest := int64(math.MaxInt64)
	for _, voters := range c.voters {
		if len(voters) == 0 {
			continue
		}
		sent := make([]int64, 0, 8)
		for _, id := range voters {
			switch p := c.peers[id]; {
			case id == c.cfg.ID:
				sent = append(sent, c.now)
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
	c.lease.end = max(c.lease.end, oldest+int64(c.cfg.Timing.Lease-c.cfg.Timing.Drift))
}

// ServingUntil returns the time until which this replica may serve, based on its current state.
// That is the end of its lease if it is the leader, has applied an entry of its term and has not
// released the lease, and 0 otherwise.
func (c *Core) ServingUntil() int64 {
	if c.state.role != raft.StateLeader || c.lease.released || c.applied < c.lease.firstOwn || c.install.needed {
		return 0
	}
	return c.lease.end
}

// Serving reports whether this replica may answer from its own state at now.
func (c *Core) Serving(now int64) bool { return now < c.ServingUntil() }

// Term returns the term that this replica is in, 0 if it is blank.
func (c *Core) Term() uint64 { return c.state.term }

// emitServingEvents emits the leadership and lease events.
func (c *Core) emitServingEvents() {
	l := &c.lease
	if l.ready && (c.state.role != raft.StateLeader || c.state.term != l.readyTerm || l.released) {
		l.ready, l.lapsed = false, false
		c.event(LeaderLost, l.readyTerm)
	}
	serving := c.Serving(c.now)
	switch {
	case serving && !l.ready:
		l.ready, l.readyTerm = true, c.state.term
		c.event(LeaderReady, l.readyTerm)
	case serving && l.lapsed:
		l.lapsed = false
		c.event(LeaseRegained, l.readyTerm)
	case l.ready && !serving && !l.lapsed:
		l.lapsed = true
		c.event(LeaseLapsed, l.readyTerm)
	}
}

func (c *Core) event(kind EventKind, term uint64) {
	c.out.Events = append(c.out.Events, Event{Kind: kind, Term: term})
}

// annotate adds this package's extensions to an outgoing Raft message.
func (c *Core) annotate(m *Message) {
	switch m.Type {
	case raftpb.MsgApp:
		c.attachSums(m)
	case raftpb.MsgHeartbeat:
		m.Context = heartbeat{c.now, uint64(c.cfg.Timing.Lease), c.memory.broadcast}.encode()
		c.peer(m.To).asked = c.now
	case raftpb.MsgHeartbeatResp:
		m.Context = c.echoContext(m.Context)
	case raftpb.MsgVote, raftpb.MsgPreVote:
		c.trackRequest(m)
	case raftpb.MsgTimeoutNow:
		c.attachResignation(m)
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		if m.Reject {
			c.attachCommit(m)
		}
		c.attachLogEnd(m)
	}
}
