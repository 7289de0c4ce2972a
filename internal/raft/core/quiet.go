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
	cascade  *cascade

	quiescent bool
	// idleSince is when the group became idle, with the log ending at idleIndex.
	idleSince int64
	idleIndex uint64
	// nextRound is the number of the next tick, and lastRunRound is the number of the last tick
	// that was not skipped. The groups on a node share tick numbers, so they skip the same ticks
	// and send their heartbeats at the same moment.
	nextRound, lastRunRound uint64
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
	if !c.quiet.quiescent || !c.quiet.idle() {
		return false
	}

	// A follower must not skip the tick at which its promise expires.
	return c.isLeader() || c.lease.promisedUntil-c.now > QuietStride*int64(c.pacing.floor.Tick)
}

// SetRound sets the number of the next tick. Without it, the Core counts the calls of Tick.
func (c *Core) SetRound(round uint64) { c.quiet.nextRound = round }

// skip counts a tick, and reports whether the tick can be skipped. quiescent is the result of
// Core.Quiescent. A quiescent member processes only the first tick of every QuietStride.
func (q *quiescence) skip(quiescent bool) bool {
	round := q.nextRound
	q.nextRound++
	if quiescent && SameStride(q.lastRunRound, round) {
		return true
	}
	q.lastRunRound = round
	return false
}

// idle reports whether this member has no work in progress, and its log still ends where it did
// when the idle period began.
func (q *quiescence) idle() bool {
	logIdle := q.lastIndex == q.idleIndex && q.applied == q.lastIndex
	diskIdle := q.disk.appends.pending+q.disk.applies.pending == 0
	if !logIdle || !diskIdle {
		return false
	}

	rolesChanging := q.handover.active || q.pair.isDroppingPartner()
	catchingUp := q.install.active || q.install.needed || q.memory.isRecovering()
	return !rolesChanging && !catchingUp
}

// wake wakes the member from quiescence.
func (q *quiescence) wake() {
	if q.quiescent {
		q.quiescent = false
		q.idleSince = q.now
	}
}

// maybeEnter enters quiescence if the group has been idle for long enough.
func (q *quiescence) maybeEnter() {
	if !q.idle() || !q.settled() {
		// The idle period starts over.
		q.idleSince = q.now
		q.idleIndex = q.lastIndex
	}

	tooEarly := q.now-q.idleSince < quietAfter
	leaseTooShort := q.pacing.floor.Lease < quietLeaseTicks*q.pacing.floor.Tick
	if tooEarly || leaseTooShort || q.rawNode.BasicStatus().Commit != q.lastIndex {
		return
	}

	q.quiescent = true
	if !q.isLeader() {
		return
	}

	// A leader stays awake while Raft has anything left to send to a member.
	q.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		hasWholeLog := progress.Match == q.lastIndex && progress.State == tracker.StateReplicate
		if id != q.cfg.ID && !hasWholeLog {
			q.quiescent = false
		}
	})

	// Quiet ticks do not run memory.onTick, so the acknowledged indexes would stay in every
	// heartbeat.
	q.memory.broadcastAcks = nil
}

// settled reports whether this member is in contact with its leader, or is a leader whose followers
// all respond promptly and are up to date.
func (q *quiescence) settled() bool {
	if !q.isLeader() {
		return q.lease.follows()
	}

	serving := q.now < q.lease.servingUntil()
	membersChanging := q.conf.Joint() || !q.inVoters(q.cfg.ID)
	if !serving || membersChanging || q.cascade.isWatching() {
		return false
	}
	outOfSync := len(q.witnesses) > 0 && len(q.insync.outOfSyncVoters()) > 0
	if outOfSync {
		return false
	}

	for _, id := range q.members {
		if id == q.cfg.ID {
			continue
		}
		peer := q.peers[id]
		prompt := peer != nil && q.now-peer.echoedBeatAt <= 3*q.pacing.tickNS()
		if !prompt || !q.upToDate(peer) {
			return false
		}
	}
	return true
}

// upToDate reports whether a follower is healthy and has applied the whole log, according to its
// last report.
func (q *quiescence) upToDate(peer *peer) bool {
	if peer.gone || peer.blank {
		return false
	}
	return peer.report.applied == q.lastIndex && peer.report.healthy()
}

// tickQuietly handles a tick for a quiescent member. It returns false if a full tick is needed.
func (c *Core) tickQuietly() bool {
	if !c.quiet.quiescent || !c.quiet.idle() {
		return false
	}
	if !c.isLeader() {
		// A follower has nothing to do until its promise expires.
		return c.lease.follows()
	}

	// A member that has missed a heartbeat or has fallen behind needs Raft's attention.
	for _, id := range c.members {
		if id == c.cfg.ID {
			continue
		}
		peer := c.peers[id]
		answered := peer.echoedBeatAt >= peer.heartbeatSentAt
		if !answered || !c.quiet.upToDate(peer) {
			return false
		}
	}

	if !c.Serving(c.now) {
		return false
	}
	if !c.lease.heartbeatDue() {
		return true
	}

	c.outbox.sendHeartbeats(c.lastIndex)
	// With other voters, their heartbeat responses confirm the leader.
	if c.isSoleVoter() {
		c.lease.renew()
	}
	return true
}

// stepQuietly handles a heartbeat or heartbeat response for a quiescent member. It returns false if
// the message must go to Raft.
func (c *Core) stepQuietly(msg *raftpb.Message) bool {
	if !c.quiet.quiescent || msg.Term != c.state.term || !c.quiet.idle() {
		return false
	}

	leaderHasNoNews := msg.From == c.state.lead && msg.Commit == c.lastIndex
	switch {
	case msg.Type == raftpb.MsgHeartbeat && leaderHasNoNews:
		c.election.onLeaderMessage(msg)
		c.outbox.emit(raftpb.Message{
			Type:    raftpb.MsgHeartbeatResp,
			From:    c.cfg.ID,
			To:      msg.From,
			Term:    msg.Term,
			Context: msg.Context,
		})
	case msg.Type == raftpb.MsgHeartbeatResp && c.Serving(c.now):
		c.lease.takeEcho(msg)
	default:
		return false
	}
	return true
}
