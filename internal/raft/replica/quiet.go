package replica

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// lull makes a group cheap in which nothing happens. A member that is quiet leaves ticks out, and
// makes and answers heartbeats without raft, for which they would change nothing. Whatever else
// reaches raft ends that (DESIGN.md, "A quiet group").
type lull struct {
	on bool
	// since is from when on nothing has happened, with the log ending at last.
	since int64
	last  uint64
	// round is the number of the next tick, and done that of the last one that was not left out.
	// Groups of a node that are told the same numbers send to the same node at the same moment.
	round, done uint64
	// longest is the longest stride that this member may have had since done.
	longest uint64
	// followers are those of a quiet leader. inTurns: they are two, in the order of their nodes,
	// and the promise of either makes a majority.
	followers []follower
	inTurns   bool
}

type follower struct {
	id uint64
	*peer
}

const (
	// quietAfter is how long nothing has to happen. By then all followers have been told several
	// times what the others have acknowledged, which the heartbeats of a quiet leader do not tell.
	quietAfter = int64(time.Second)
	// quietLeaseTicks is the shortest lease with which a group becomes quiet.
	quietLeaseTicks = 8
)

// A quiet member takes one tick of so many.
const (
	leaderStride   = 2
	followerStride = 4
	soleStride     = 10 // the only member of its group
)

// stride returns of how many ticks this member needs one, until it is called for something else.
func (c *Core) stride() uint64 {
	if !c.quiet.on || !c.idle() || c.state.role != raft.StateLeader && c.lease.promisedUntil-c.now <= followerStride*c.tick {
		return 1
	}
	return c.quiet.longest
}

// strideEnds reports whether a multiple of stride lies after the tick done, up to round.
func strideEnds(stride, done, round uint64) bool { return stride <= 1 || done/stride != round/stride }

// countTick reports whether a tick is needed, and how many have passed since the last that was.
func (c *Core) countTick() (passed int64, needed bool) {
	q := &c.quiet
	round := q.round
	q.round++
	if !strideEnds(c.stride(), q.done, round) {
		return 0, false
	}
	passed = int64(min(round-q.done, q.longest)) // more were not left out, but missed
	q.done = round
	if !q.on {
		q.longest = 1
	}
	return passed, true
}

// idle reports whether this member has nothing under way.
func (c *Core) idle() bool {
	return c.last == c.quiet.last && c.applied == c.last && c.disk.appends.works+c.disk.applies.works == 0 &&
		!c.transfer.active && !c.install.active && !c.install.needed && c.recover == 0 && c.pair.without == 0
}

// stir ends the quiet.
func (c *Core) stir() {
	if c.quiet.on {
		c.quiet.on, c.quiet.since = false, c.now
	}
}

// settle begins the quiet if nothing has happened for long enough.
func (c *Core) settle() {
	q := &c.quiet
	if !c.idle() || !c.settled() {
		q.since, q.last = c.now, c.last
	}
	if c.now-q.since < quietAfter || int64(c.cfg.Timing.Lease) < quietLeaseTicks*c.tick || c.rn.BasicStatus().Commit != c.last {
		return
	}
	q.on, q.followers = true, q.followers[:0]
	if c.state.role != raft.StateLeader {
		q.longest = followerStride
		return
	}
	if q.longest = leaderStride; len(c.members) == 1 {
		q.longest = soleStride
	}
	c.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id != c.cfg.ID {
			q.on = q.on && pr.Match == c.last && pr.State == tracker.StateReplicate
			q.followers = append(q.followers, follower{id, c.peer(id)})
		}
	})
	q.inTurns = len(q.followers) == 2 && len(c.voters[0]) == 3 && len(c.witnesses) == 0
	if f := q.followers; q.inTurns && MemberID(f[0].id).Node() > MemberID(f[1].id).Node() {
		f[0], f[1] = f[1], f[0]
	}
	c.memory.telling = nil
	c.renewLease()
}

// settled reports whether this member hears its leader, or leads others that all answer at once and
// lack nothing.
func (c *Core) settled() bool {
	if c.state.role != raft.StateLeader {
		return c.follows()
	}
	if !c.Serving(c.now) || c.conf.Joint() || !c.inVoters(c.cfg.ID) || len(c.witnesses) > 0 && len(c.outNow()) > 0 {
		return false
	}
	for _, id := range c.members {
		if p := c.peers[id]; id != c.cfg.ID && (p == nil || !c.content(p) || c.now-p.echo > 3*c.tick) {
			return false
		}
	}
	return true
}

// follows reports whether this member is promised to the leader that it knows.
func (c *Core) follows() bool {
	return c.state.lead != 0 && c.lease.promisedTo == c.state.lead && c.now < c.lease.promisedUntil
}

// content reports whether a follower needs nothing, by what it said last.
func (c *Core) content(p *peer) bool {
	return !p.gone && !p.blank && p.report.applied == c.last && p.report.flags&^flagReluctant == 0
}

// tickQuietly does the tick of a quiet member, or reports that it takes more. The last tick was at
// before.
func (c *Core) tickQuietly(before int64) bool {
	q := &c.quiet
	if !q.on || !c.idle() {
		return false
	}
	if c.state.role != raft.StateLeader {
		return c.follows()
	}
	for _, f := range q.followers {
		if f.echo < f.asked || !c.content(f.peer) {
			return false
		}
	}
	if len(c.voters[0]) == 1 {
		c.renewLease()
	}
	if !c.Serving(c.now) {
		return false
	}
	for i, f := range q.followers {
		if spared := q.inTurns && uint64(i) == q.done/leaderStride%2 && f.echo >= before; !spared {
			c.emit(Message{Type: raftpb.MsgHeartbeat, From: c.cfg.ID, To: f.id, Term: c.state.term, Commit: c.last})
		}
	}
	return true
}

// stepQuietly takes a heartbeat or its answer, or reports that the message is one for raft.
func (c *Core) stepQuietly(m *Message) bool {
	if !c.quiet.on || m.Term != c.state.term || !c.idle() {
		return false
	}
	switch {
	case m.Type == raftpb.MsgHeartbeat && m.From == c.state.lead && m.Commit == c.last:
		c.hearLeader(m)
		c.emit(Message{Type: raftpb.MsgHeartbeatResp, From: c.cfg.ID, To: m.From, Term: m.Term, Context: m.Context})
	case m.Type == raftpb.MsgHeartbeatResp && c.Serving(c.now):
		c.takeEcho(m)
	default:
		return false
	}
	return true
}
