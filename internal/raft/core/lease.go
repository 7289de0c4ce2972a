package core

import (
	"encoding/binary"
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

// The context of a MsgHeartbeat holds the leader's clock and the requested promise duration, in ns,
// and periodically each member's ID and acknowledged index.
//
// The context of a MsgHeartbeatResp holds the echoed clock value (0 means no promise), the sender's
// applied index, the index of the last membership change that it durably knows to be committed,
// flags, and its report.
const (
	heartbeatBytes = 16
	echoBytes      = 25

	flagNeedsSnapshot = 1 // the state machine has no valid state
	flagRecovering    = 2 // may not vote or lead yet
	flagLowPriority   = 4 // has low election priority
	flagDiskHangs     = 8 // its disk or state machine makes no progress on pending work

	flagBits = 5 // the higher bits hold the sender's count of strays
)

// MaxReportBytes is the maximum size of a report passed to SetReport.
const MaxReportBytes = 512

// peerReport is the status that a member sends in its heartbeat responses.
type peerReport struct {
	applied uint64
	conf    uint64
	flags   byte
	strays  int // voters that it receives messages from but that do not follow the leader
	report  []byte
}

func (c *Core) heartbeatContext() []byte {
	b := make([]byte, 0, heartbeatBytes)
	b = binary.BigEndian.AppendUint64(b, uint64(c.now))
	b = binary.BigEndian.AppendUint64(b, uint64(c.cfg.Timing.Lease))
	return append(b, c.memory.encodedAcks...)
}

// promised returns the clock value of a heartbeat, and whether this replica can make the requested
// promise. After a restart it stays out of elections for its own lease duration, so it cannot
// promise any longer than that.
func (c *Core) promised(context []byte) (sent uint64, ok bool) {
	if len(context) < heartbeatBytes {
		return 0, false
	}
	want := binary.BigEndian.Uint64(context[8:])
	return binary.BigEndian.Uint64(context), want <= uint64(c.cfg.Timing.Lease)
}

// promise binds this replica to the leader whose heartbeat it has just accepted.
func (c *Core) promise(m *Message) {
	if _, ok := c.promised(m.Context); !ok {
		return
	}
	until := c.now + int64(c.cfg.Timing.Lease)
	c.lease.promisedUntil = max(c.lease.promisedUntil, until)
	c.lease.promisedTo = m.From
	c.learnAcks(m.Context)
	c.election.deferred = nil
}

// echoContext builds the context of a MsgHeartbeatResp from the context that Raft copied from the
// heartbeat. The promise was made when the heartbeat was stepped.
func (c *Core) echoContext(heartbeat []byte) []byte {
	sent, ok := c.promised(heartbeat)
	if !ok {
		sent = 0
	}
	var flags byte
	if c.install.needed {
		flags |= flagNeedsSnapshot
	}
	if c.recover != 0 {
		flags |= flagRecovering
	}
	if c.lowPriority {
		flags |= flagLowPriority
	}
	if c.diskHangs() {
		flags |= flagDiskHangs
	}
	b := make([]byte, 0, echoBytes+len(c.report))
	b = binary.BigEndian.AppendUint64(b, sent)
	b = binary.BigEndian.AppendUint64(b, c.applied)
	b = binary.BigEndian.AppendUint64(b, c.confStable)
	b = append(b, flags|byte(c.strays())<<flagBits)
	return append(b, c.report...)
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
	return min(n, 7)
}

// takeEcho records a heartbeat response.
func (c *Core) takeEcho(m *Message) {
	if c.state.role != raft.StateLeader || m.Term != c.state.term || len(m.Context) < echoBytes {
		return
	}
	p := c.peer(m.From)
	p.report = peerReport{
		applied: binary.BigEndian.Uint64(m.Context[8:]),
		conf:    binary.BigEndian.Uint64(m.Context[16:]),
		flags:   m.Context[24] & (1<<flagBits - 1),
		strays:  int(m.Context[24] >> flagBits),
		report:  slices.Clone(m.Context[echoBytes:min(len(m.Context), echoBytes+MaxReportBytes)]),
	}
	// A value in the future cannot have come from this replica.
	if sent := int64(binary.BigEndian.Uint64(m.Context)); sent > p.echo && sent <= c.now {
		p.echo = sent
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
		m.Context = c.heartbeatContext()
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
