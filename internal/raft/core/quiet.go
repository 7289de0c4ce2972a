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
	*member
	install  *install
	lease    *lease
	memory   *memory
	handover *handover
	insync   *insync
	pair     *pairTracker

	on bool
	// since is when the group became idle, with the log ending at index.
	since int64
	index uint64
	// round is the number of the next tick, and done is the number of the last tick that was not
	// skipped. The groups on a node share tick numbers, so they skip the same ticks and send their
	// heartbeats at the same moment.
	round, done uint64
}

const (
	// quietAfter is how long a group must be idle to become quiescent. A quiescent leader's
	// heartbeats omit the members' acknowledged indexes, so this delay ensures that all followers
	// have first received them several times.
	quietAfter = int64(time.Second)
	// quietLeaseTicks is the shortest lease, in ticks, that allows a group to become quiescent.
	quietLeaseTicks = 8
)

// QuietStride is the tick stride of a quiescent member, which processes only one in every
// QuietStride ticks.
const QuietStride = 2

// SameStride reports whether a quiescent member that processed tick number done can skip tick
// number round.
func SameStride(done, round uint64) bool { return done/QuietStride == round/QuietStride }

// Quiescent reports whether this member needs only one tick per QuietStride, until it receives
// other input.
func (c *Core) Quiescent() bool {
	return c.quiet.on && c.quiet.idle() && (c.state.role == raft.StateLeader || c.lease.promisedUntil-c.now > QuietStride*c.tick)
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
func (q *quiescence) idle() bool {
	return q.last == q.index && q.applied == q.last && q.disk.appends.pending+q.disk.applies.pending == 0 &&
		!q.handover.active && !q.install.active && !q.install.needed && q.recover == 0 && q.pair.droppedVoter == 0
}

// wake wakes the member from quiescence.
func (q *quiescence) wake() {
	if q.on {
		q.on = false
		q.since = q.now
	}
}

// maybeEnter enters quiescence if the group has been idle for long enough.
func (q *quiescence) maybeEnter() {
	if !q.idle() || !q.settled() {
		q.since = q.now
		q.index = q.last
	}
	if q.now-q.since < quietAfter || int64(q.cfg.Timing.Lease) < quietLeaseTicks*q.tick || q.rn.BasicStatus().Commit != q.last {
		return
	}
	q.on = true
	if q.state.role != raft.StateLeader {
		return
	}
	q.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		q.on = q.on && (id == q.cfg.ID || (pr.Match == q.last && pr.State == tracker.StateReplicate))
	})
	q.memory.broadcast = nil
}

// settled reports whether this member is in contact with its leader, or is a leader whose followers
// all respond promptly and are up to date.
func (q *quiescence) settled() bool {
	if q.state.role != raft.StateLeader {
		return q.lease.follows()
	}
	if q.now >= q.lease.servingUntil() || q.conf.Joint() || !q.inVoters(q.cfg.ID) || (len(q.witnesses) > 0 && len(q.insync.outNow()) > 0) {
		return false
	}
	for _, id := range q.members {
		if p := q.peers[id]; id != q.cfg.ID && (p == nil || !q.upToDate(p) || q.now-p.echo > 3*q.tick) {
			return false
		}
	}
	return true
}

// upToDate reports whether a follower is healthy and has applied the whole log, according to its
// last report.
func (q *quiescence) upToDate(p *peer) bool {
	return !p.gone && !p.blank && p.report.applied == q.last && p.report.flags&^flagsMild == 0
}

// tickQuietly handles a tick for a quiescent member. It returns false if a full tick is needed.
func (c *Core) tickQuietly() bool {
	if !c.quiet.on || !c.quiet.idle() {
		return false
	}
	if c.state.role != raft.StateLeader {
		return c.lease.follows()
	}
	for _, id := range c.members {
		if p := c.peers[id]; id != c.cfg.ID && (p.echo < p.heartbeatSentAt || !c.quiet.upToDate(p)) {
			return false
		}
	}
	if len(c.voters[0]) == 1 {
		c.lease.renew()
	}
	if !c.Serving(c.now) {
		return false
	}
	for _, id := range c.members {
		if id != c.cfg.ID {
			c.outbox.emit(raftpb.Message{Type: raftpb.MsgHeartbeat, From: c.cfg.ID, To: id, Term: c.state.term, Commit: c.last})
		}
	}
	return true
}

// stepQuietly handles a heartbeat or heartbeat response for a quiescent member. It returns false if
// the message must go to Raft.
func (c *Core) stepQuietly(m *raftpb.Message) bool {
	if !c.quiet.on || m.Term != c.state.term || !c.quiet.idle() {
		return false
	}
	switch {
	case m.Type == raftpb.MsgHeartbeat && m.From == c.state.lead && m.Commit == c.last:
		c.election.onLeaderMessage(m)
		c.outbox.emit(raftpb.Message{Type: raftpb.MsgHeartbeatResp, From: c.cfg.ID, To: m.From, Term: m.Term, Context: m.Context})
	case m.Type == raftpb.MsgHeartbeatResp && c.Serving(c.now):
		c.lease.takeEcho(m)
	default:
		return false
	}
	return true
}
