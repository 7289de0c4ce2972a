package core

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// insync is a leader's view of which data members have all committed entries, in a group with a
// witness. Its decisions take effect locally right away by opening and closing gates, and are
// written to the log so that all members learn them (ConfState.Out).
type insync struct {
	// wait is an index that must be applied before another step is proposed.
	wait uint64
	// marks records when the log reached each index, one tick apart, for the indexes that a gating
	// member may be missing.
	marks []syncMark
}

type syncMark struct {
	at    int64
	index uint64
}

// peerSync is the in-sync state of one member.
type peerSync struct {
	// gates means that witnesses receive only entries that this member has acknowledged.
	gates bool
	// complete means that the member has an entry of this term, and therefore everything a witness
	// may have received in earlier terms. It also has the entries up to need, which the witness may
	// have received without it in this term.
	complete bool
	need     uint64
	// grace is the time at which the member counts as last seen, if it has not been seen since.
	grace int64
	// retryAt is the earliest time to readmit the member after it was too slow.
	retryAt int64
}

// slowPause is the number of SyncTimeouts for which a slow member stays out of sync.
const slowPause = 5

// startSync initializes the in-sync state for a new term. A member starts in sync if the log says
// so and there is no reason to believe it dead: it is not the leader that went silent, did not
// resign because of a hung disk, and is not known to be gone. The witness therefore does not
// receive the term's first entry before that member does.
func (c *Core) startSync() {
	c.insync = insync{}
	clear(c.gates)
	for _, id := range c.dataVoters() {
		if id == c.cfg.ID {
			continue
		}
		p := c.peer(id)
		silent := id == c.election.lost && c.now-p.seen >= int64(c.cfg.Timing.Lease)/2
		p.sync = peerSync{gates: !p.gone && !silent && !slices.Contains(c.conf.Out, id), grace: c.now}
		if c.resigned.disk && id == c.resigned.from {
			p.sync.gates, p.sync.retryAt = false, c.now+slowPause*int64(c.cfg.SyncTimeout)
		}
	}
}

// dataVoters returns the voters that are not witnesses, from both halves of a joint configuration.
func (c *Core) dataVoters() []uint64 {
	var ids []uint64
	for _, id := range c.members {
		if c.inVoters(id) && !durable.IsWitness(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// tickSync decides which members are in sync.
func (c *Core) tickSync() {
	if len(c.witnesses) == 0 || c.state.role != raft.StateLeader {
		return
	}
	s := &c.insync
	if n := len(s.marks); n == 0 || s.marks[n-1].index < c.last {
		s.marks = append(s.marks, syncMark{c.now, c.last})
	}
	lowest := c.last
	c.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id == c.cfg.ID || durable.IsWitness(id) || !c.inVoters(id) {
			return
		}
		c.updateGating(id, c.peer(id), pr)
		if c.gating(id) {
			lowest = min(lowest, pr.Match)
		}
	})
	for len(s.marks) > 0 && s.marks[0].index <= lowest {
		s.marks = s.marks[1:]
	}
	c.proposeSync()
}

// updateGating decides whether a member gates the witnesses. A member that has stopped gating
// resumes only after the log marks it out of sync. Marking it in sync then takes another entry,
// which is committed only once the member has it.
func (c *Core) updateGating(id uint64, p *peer, pr tracker.Progress) {
	ps := &p.sync
	ps.complete = ps.complete || pr.Match >= max(c.lease.firstOwn, ps.need)
	heard := !p.gone && c.now-max(p.seen, ps.grace) < c.electionTimeout()
	able := p.echo == 0 || p.report.flags&^(flagLowPriority|flagDiskHangs) == 0 // reports from another term do not count; a hung disk is covered by SyncTimeout
	if ps.gates {
		slow := c.laggedTooLong(pr.Match) && c.witnessActive()
		if slow {
			ps.retryAt = c.now + slowPause*int64(c.cfg.SyncTimeout)
		}
		if !heard || !able || slow {
			ps.gates = false
		}
	} else if heard && able && p.echo != 0 && c.now >= ps.retryAt && pr.State == tracker.StateReplicate && pr.Match+caughtUp >= c.last && slices.Contains(c.conf.Out, id) {
		// A step that marks the member in sync may still be in flight from before it stopped
		// gating, and the witness may have received any entry since then.
		ps.gates, ps.complete, ps.need = true, false, c.last
	}
}

// laggedTooLong reports whether an entry after match has been waiting for SyncTimeout or longer.
func (c *Core) laggedTooLong(match uint64) bool {
	for _, m := range c.insync.marks {
		if m.index > match {
			return c.now-m.at >= int64(c.cfg.SyncTimeout)
		}
	}
	return false
}

// witnessActive reports whether a witness is up, which is required for continuing without a slow
// member.
func (c *Core) witnessActive() bool {
	return slices.ContainsFunc(c.witnesses, func(id uint64) bool {
		p := c.peers[id]
		return p != nil && c.now-p.seen < c.electionTimeout()
	})
}

// proposeSync brings the log's view of the in-sync members up to date, one step at a time.
func (c *Core) proposeSync() {
	if c.applied < max(c.insync.wait, c.lease.firstOwn) || c.conf.Joint() || c.transfer.active {
		return
	}
	for _, id := range c.dataVoters() {
		out := slices.Contains(c.conf.Out, id)
		p := c.peers[id]
		switch {
		case id == c.cfg.ID && out, id != c.cfg.ID && out && p != nil && p.sync.gates && p.sync.complete:
			c.proposeStep(id, false)
			return
		case id != c.cfg.ID && !out && (p == nil || !p.sync.gates):
			c.proposeStep(id, true)
			return
		}
	}
}

func (c *Core) proposeStep(id uint64, out bool) {
	c.insync.wait = c.last + 1
	if err := c.rn.ProposeConfChange(durable.SyncChange(id, out)); err != nil {
		c.insync.wait = 0 // the next tick tries again
	}
}

// outNow returns the data voters that may be missing committed entries, according to the log and,
// on a leader, its own tracking.
func (c *Core) outNow() []uint64 {
	var out []uint64
	for _, id := range c.dataVoters() {
		p := c.peers[id]
		leading := c.state.role == raft.StateLeader && id != c.cfg.ID && len(c.witnesses) > 0
		if slices.Contains(c.conf.Out, id) || leading && (p == nil || !p.sync.gates || !p.sync.complete) {
			out = append(out, id)
		}
	}
	return out
}

// emitSyncEvents emits an event for each change in the log's view of the in-sync members.
func (c *Core) emitSyncEvents() {
	for _, id := range c.conf.Out {
		if !slices.Contains(c.shownOut, id) {
			c.out.Events = append(c.out.Events, Event{Kind: OutOfSync, Term: c.state.term, Peer: MemberID(id)})
		}
	}
	for _, id := range c.shownOut {
		if !slices.Contains(c.conf.Out, id) {
			c.out.Events = append(c.out.Events, Event{Kind: InSync, Term: c.state.term, Peer: MemberID(id)})
		}
	}
	c.shownOut = c.conf.Out
}
