package core

import (
	"maps"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// insync is a leader's view of which data members have all committed entries, in a group with a
// witness. Its decisions take effect locally right away by opening and closing gates, and are
// written to the log so that all members learn them (ConfState.Out).
type insync struct {
	*member
	lease    *lease
	handover *handover

	// wait is an index that must be applied before another step is proposed.
	wait uint64
	// marks records, at most once per tick, when the log reached an index. Marks are dropped once
	// all gating members have that index.
	marks []syncMark
	// gates belongs to the current term. For runAhead, see LetWitnessesRunAhead.
	gates    map[uint64]gate
	runAhead bool
	// shownOut is conf.Out as last reported by events.
	shownOut []uint64
}

type syncMark struct {
	at    int64
	index uint64
}

// peerSync is the in-sync state of one member.
type peerSync struct {
	// gates means that witnesses receive only entries that this member has acknowledged.
	gates bool
	// complete means that the member has every entry that a witness may have received without it.
	// That requires an entry of this term, which covers all earlier terms, and the entries up to
	// need, which cover the time in this term when the member was not gating.
	complete bool
	need     uint64
	// grace is when this term started. The member is treated as if it had been seen then, which
	// gives it time to respond.
	grace int64
	// retryAt is the earliest time to readmit the member after it was too slow.
	retryAt int64
}

// slowPause is how long a slow member stays out of sync, as a multiple of SyncTimeout.
const slowPause = 5

// reset discards the state of a term.
func (s *insync) reset() {
	s.wait = 0
	s.marks = nil
	clear(s.gates)
}

// start initializes the in-sync state for a new term. A member starts in sync if the log says
// so and there is no reason to believe it dead: it is not the leader that went silent, did not
// resign because of a hung disk, and is not known to be gone. The witness therefore does not
// receive the term's first entry before that member does.
func (s *insync) start(formerLeader uint64) {
	s.reset()
	for _, id := range s.dataVoters() {
		if id == s.cfg.ID {
			continue
		}
		p := s.peer(id)
		silent := id == formerLeader && s.now-p.lastSeen >= int64(s.cfg.Timing.Lease)/2
		p.sync = peerSync{gates: !p.gone && !silent && !slices.Contains(s.conf.Out, id), grace: s.now}
		if s.handover.streak.diskHung && id == s.handover.streak.from {
			p.sync.gates = false
			p.sync.retryAt = s.now + slowPause*int64(s.cfg.SyncTimeout)
		}
	}
}

// update decides which members are in sync.
func (s *insync) update() {
	if len(s.witnesses) == 0 || s.state.role != raft.StateLeader {
		return
	}
	if n := len(s.marks); n == 0 || s.marks[n-1].index < s.last {
		s.marks = append(s.marks, syncMark{s.now, s.last})
	}
	lowest := s.last
	s.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id == s.cfg.ID || durable.IsWitness(id) || !s.inVoters(id) {
			return
		}
		s.updateGating(id, s.peer(id), pr)
		if s.gating(id) {
			lowest = min(lowest, pr.Match)
		}
	})
	for len(s.marks) > 0 && s.marks[0].index <= lowest {
		s.marks = s.marks[1:]
	}
	s.propose()
}

// updateGating decides whether the witnesses must wait for a member (see peerSync.gates). A member
// that has stopped gating resumes only after the log has marked it out of sync. Marking it in sync
// again then takes another entry, which is committed only once the member has it.
func (s *insync) updateGating(id uint64, p *peer, pr tracker.Progress) {
	ps := &p.sync
	ps.complete = ps.complete || pr.Match >= max(s.lease.firstOwn, ps.need)
	heard := !p.gone && s.now-max(p.lastSeen, ps.grace) < s.electionTimeout()
	able := p.echo == 0 || p.report.flags&^(flagsMild|flagDiskHangs) == 0 // reports from another term do not count; a hung disk is covered by SyncTimeout
	if ps.gates {
		slow := s.laggedTooLong(pr.Match) && s.witnessActive()
		if slow {
			ps.retryAt = s.now + slowPause*int64(s.cfg.SyncTimeout)
		}
		if !heard || !able || slow {
			ps.gates = false
		}
	} else if heard && able && p.echo != 0 && s.now >= ps.retryAt && pr.State == tracker.StateReplicate && pr.Match+maxCatchUpLag >= s.last && slices.Contains(s.conf.Out, id) {
		// The member must catch up to the current end of the log. An older step that marks it in
		// sync may still be in flight, and the witness may have received any entry while the member
		// was not gating.
		ps.gates = true
		ps.complete = false
		ps.need = s.last
	}
}

// laggedTooLong reports whether an entry after match has been waiting for SyncTimeout or longer.
func (s *insync) laggedTooLong(match uint64) bool {
	for _, m := range s.marks {
		if m.index > match {
			return s.now-m.at >= int64(s.cfg.SyncTimeout)
		}
	}
	return false
}

// witnessActive reports whether a witness is up, which is required for continuing without a slow
// member.
func (s *insync) witnessActive() bool {
	return slices.ContainsFunc(s.witnesses, func(id uint64) bool {
		p := s.peers[id]
		return p != nil && s.now-p.lastSeen < s.electionTimeout()
	})
}

// propose brings the log's view of the in-sync members up to date, one step at a time.
func (s *insync) propose() {
	if s.applied < max(s.wait, s.lease.firstOwn) || s.conf.Joint() || s.handover.active {
		return
	}
	for _, id := range s.dataVoters() {
		out := slices.Contains(s.conf.Out, id)
		p := s.peers[id]
		switch {
		case id == s.cfg.ID && out, id != s.cfg.ID && out && p != nil && p.sync.gates && p.sync.complete:
			s.proposeStep(id, false)
			return
		case id != s.cfg.ID && !out && (p == nil || !p.sync.gates):
			s.proposeStep(id, true)
			return
		}
	}
}

func (s *insync) proposeStep(id uint64, out bool) {
	s.wait = s.last + 1
	if err := s.rn.ProposeConfChange(durable.SyncChange(id, out)); err != nil {
		s.wait = 0 // the next tick tries again
	}
}

// outNow returns the data voters that may be missing committed entries, according to the log and,
// on a leader, its own tracking.
func (s *insync) outNow() []uint64 {
	var out []uint64
	for _, id := range s.dataVoters() {
		p := s.peers[id]
		leading := s.state.role == raft.StateLeader && id != s.cfg.ID && len(s.witnesses) > 0
		if slices.Contains(s.conf.Out, id) || (leading && (p == nil || !p.sync.gates || !p.sync.complete)) {
			out = append(out, id)
		}
	}
	return out
}

// confChanged drops the gates of former witnesses, and emits an event for each change in the log's
// view of the in-sync members.
func (s *insync) confChanged() {
	maps.DeleteFunc(s.gates, func(id uint64, _ gate) bool { return !slices.Contains(s.witnesses, id) })
	for _, id := range s.conf.Out {
		if !slices.Contains(s.shownOut, id) {
			s.out.Events = append(s.out.Events, Event{Kind: OutOfSync, Term: s.state.term, Peer: transport.MemberID(id)})
		}
	}
	for _, id := range s.shownOut {
		if !slices.Contains(s.conf.Out, id) {
			s.out.Events = append(s.out.Events, Event{Kind: InSync, Term: s.state.term, Peer: transport.MemberID(id)})
		}
	}
	s.shownOut = s.conf.Out
}
