package core

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// quiescence makes an idle group cheap. A quiescent member skips ticks, and sends and answers
// heartbeats without involving Raft, whose state they would not change. Any other input to Raft
// wakes the member (DESIGN.md, "A quiet group").
type quiescence struct {
	on bool
	// since is when the group became idle, with the log ending at last.
	since int64
	last  uint64
	// round is the number of the next tick, and done is the number of the last tick that was not
	// skipped. Groups on a node that see the same numbers send to the same node at the same moment.
	round, done uint64
}

const (
	// quietAfter is how long a group must be idle to become quiescent. By then all followers have
	// received the other members' acknowledged indexes several times, which the heartbeats of a
	// quiescent leader omit.
	quietAfter = int64(time.Second)
	// quietLeaseTicks is the shortest lease, in ticks, that allows a group to become quiescent.
	quietLeaseTicks = 8
)

// QuietStride is the number of ticks of which a quiescent member needs only one.
const QuietStride = 2

// SameStride reports whether a quiescent member that processed tick number done can skip tick
// number round.
func SameStride(done, round uint64) bool { return done/QuietStride == round/QuietStride }

// Quiescent reports whether this member needs only one tick per QuietStride, until it receives
// other input.
func (c *Core) Quiescent() bool {
	return c.quiet.on && c.idle() && (c.state.role == raft.StateLeader || c.lease.promisedUntil-c.now > QuietStride*c.tick)
}

// SetRound sets the number of the next tick. Without it, the Core counts the calls of Tick.
func (c *Core) SetRound(round uint64) { c.quiet.round = round }

// skip counts a tick, and reports whether it can be skipped.
func (q *quiescence) skip(quiescent bool) bool {
	round := q.round
	q.round++
	if quiescent && SameStride(q.done, round) {
		return true
	}
	q.done = round
	return false
}

// idle reports whether this member has no work in progress.
func (c *Core) idle() bool {
	return c.last == c.quiet.last && c.applied == c.last && c.disk.appends.works+c.disk.applies.works == 0 &&
		!c.transfer.active && !c.install.active && !c.install.needed && c.recover == 0 && c.pair.without == 0
}

// unquiesce wakes the member from quiescence.
func (c *Core) unquiesce() {
	if c.quiet.on {
		c.quiet.on, c.quiet.since = false, c.now
	}
}

// maybeQuiesce enters quiescence if the group has been idle for long enough.
func (c *Core) maybeQuiesce() {
	q := &c.quiet
	if !c.idle() || !c.settled() {
		q.since, q.last = c.now, c.last
	}
	if c.now-q.since < quietAfter || int64(c.cfg.Timing.Lease) < quietLeaseTicks*c.tick || c.rn.BasicStatus().Commit != c.last {
		return
	}
	q.on = true
	if c.state.role != raft.StateLeader {
		return
	}
	c.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		q.on = q.on && (id == c.cfg.ID || pr.Match == c.last && pr.State == tracker.StateReplicate)
	})
	c.memory.broadcast = nil
}

// settled reports whether this member is in contact with its leader, or is a leader whose followers
// all respond promptly and are up to date.
func (c *Core) settled() bool {
	if c.state.role != raft.StateLeader {
		return c.follows()
	}
	if !c.Serving(c.now) || c.conf.Joint() || !c.inVoters(c.cfg.ID) || len(c.witnesses) > 0 && len(c.outNow()) > 0 {
		return false
	}
	for _, id := range c.members {
		if p := c.peers[id]; id != c.cfg.ID && (p == nil || !c.upToDate(p) || c.now-p.echo > 3*c.tick) {
			return false
		}
	}
	return true
}

// follows reports whether this member has an unexpired promise to its current leader.
func (c *Core) follows() bool {
	return c.state.lead != 0 && c.lease.promisedTo == c.state.lead && c.now < c.lease.promisedUntil
}

// upToDate reports whether a follower needs nothing, according to its last report.
func (c *Core) upToDate(p *peer) bool {
	return !p.gone && !p.blank && p.report.applied == c.last && p.report.flags&^flagLowPriority == 0
}

// tickQuietly handles a tick for a quiescent member. It returns false if a full tick is needed.
func (c *Core) tickQuietly() bool {
	if !c.quiet.on || !c.idle() {
		return false
	}
	if c.state.role != raft.StateLeader {
		return c.follows()
	}
	for _, id := range c.members {
		if p := c.peers[id]; id != c.cfg.ID && (p.echo < p.asked || !c.upToDate(p)) {
			return false
		}
	}
	if len(c.voters[0]) == 1 {
		c.renewLease()
	}
	if !c.Serving(c.now) {
		return false
	}
	for _, id := range c.members {
		if id != c.cfg.ID {
			c.emit(Message{Type: raftpb.MsgHeartbeat, From: c.cfg.ID, To: id, Term: c.state.term, Commit: c.last})
		}
	}
	return true
}

// stepQuietly handles a heartbeat or heartbeat response for a quiescent member. It returns false if
// the message must go to Raft.
func (c *Core) stepQuietly(m *Message) bool {
	if !c.quiet.on || m.Term != c.state.term || !c.idle() {
		return false
	}
	switch {
	case m.Type == raftpb.MsgHeartbeat && m.From == c.state.lead && m.Commit == c.last:
		c.onLeaderMessage(m)
		c.emit(Message{Type: raftpb.MsgHeartbeatResp, From: c.cfg.ID, To: m.From, Term: m.Term, Context: m.Context})
	case m.Type == raftpb.MsgHeartbeatResp && c.Serving(c.now):
		c.takeEcho(m)
	default:
		return false
	}
	return true
}
