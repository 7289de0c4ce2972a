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

	// awaitedIndex is an index that must be applied before another step is proposed.
	awaitedIndex uint64
	// marks records, at most once per tick, when the log reached an index. Marks are dropped once
	// all gating members have that index.
	marks []syncMark
	// gates belongs to the current term. For runAhead, see LetWitnessesRunAhead.
	gates    map[uint64]gate
	runAhead bool
	// reportedOut is conf.Out as last reported by events.
	reportedOut []uint64
}

type syncMark struct {
	at    int64
	index uint64
}

// peerSync is the in-sync state of one member.
type peerSync struct {
	// gatesWitnesses means that witnesses receive only entries that this member has acknowledged.
	gatesWitnesses bool
	// complete means that the member has every entry that a witness may have received without it.
	// That requires an entry of this term, which covers all earlier terms, and the entries up to
	// neededIndex, which cover the time in this term when the member was not gating.
	complete    bool
	neededIndex uint64
	// termStartedAt is when this term started. The member is treated as if it had been seen then,
	// which gives it time to respond.
	termStartedAt int64
	// retryAt is the earliest time to readmit the member after it was too slow.
	retryAt int64
}

// inSync reports whether the leader knows that a peer, which may be nil, has every entry that a
// witness has.
func (p *peer) inSync() bool { return p != nil && p.sync.gatesWitnesses && p.sync.complete }

// slowPauseTimeouts is how long a slow member stays out of sync, as a multiple of SyncTimeout.
const slowPauseTimeouts = 5

// reset discards the state of a term.
func (s *insync) reset() {
	s.awaitedIndex = 0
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

		peer := s.peer(id)
		silent := id == formerLeader && s.now-peer.lastSeen >= int64(s.pacing.timing.Lease)/2
		inSync := !peer.gone && !silent && !slices.Contains(s.conf.Out, id)
		peer.sync = peerSync{gatesWitnesses: inSync, termStartedAt: s.now}

		if s.handover.streak.diskHung && id == s.handover.streak.predecessor {
			// The predecessor has resigned because of its disk, so it is treated as a slow member.
			peer.sync.gatesWitnesses = false
			peer.sync.retryAt = s.now + slowPauseTimeouts*int64(s.cfg.SyncTimeout)
		}
	}
}

// update decides which data voters are in sync, and proposes an entry if the log says otherwise. It
// acts only on the leader of a group with a witness.
func (s *insync) update() {
	if len(s.witnesses) == 0 || !s.isLeader() {
		return
	}

	// The marks record when the log reached each index, so that laggedTooLong can tell for how long
	// a member has been missing an entry. They are dropped once all in-sync members have it.
	if n := len(s.marks); n == 0 || s.marks[n-1].index < s.lastIndex {
		s.marks = append(s.marks, syncMark{at: s.now, index: s.lastIndex})
	}

	lowest := s.lastIndex
	s.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		if id == s.cfg.ID || durable.IsWitness(id) || !s.inVoters(id) {
			return
		}
		s.updateGating(id, s.peer(id), progress)
		if s.gating(id) {
			lowest = min(lowest, progress.Match)
		}
	})

	for len(s.marks) > 0 && s.marks[0].index <= lowest {
		s.marks = s.marks[1:]
	}
	s.propose()
}

// updateGating decides whether the witnesses must wait for a member (see peerSync.gatesWitnesses).
// A member that has stopped gating resumes only after the log has marked it out of sync. Marking it
// in sync again then takes another entry, which is committed only once the member has it.
func (s *insync) updateGating(id uint64, peer *peer, progress tracker.Progress) {
	sync := &peer.sync
	if progress.Match >= max(s.lease.firstOwnIndex, sync.neededIndex) {
		sync.complete = true
	}

	// Reports from another term do not count, and a hung disk is covered by SyncTimeout.
	reportedInTerm := peer.echoedBeatAt != 0
	able := !reportedInTerm || peer.report.hasAtMost(flagsMild|flagDiskHangs)
	heard := !peer.gone && s.now-max(peer.lastSeen, sync.termStartedAt) < s.pacing.electionTimeout()

	if sync.gatesWitnesses {
		slow := s.laggedTooLong(progress.Match) && s.witnessActive()
		if slow {
			sync.retryAt = s.now + slowPauseTimeouts*int64(s.cfg.SyncTimeout)
		}
		if !heard || !able || slow {
			sync.gatesWitnesses = false
		}
		return
	}

	healthy := heard && able && reportedInTerm
	mayReturn := s.now >= sync.retryAt && slices.Contains(s.conf.Out, id)
	if healthy && mayReturn && s.nearlyCaughtUp(&progress) {
		// The member must catch up to the current end of the log. An older step that marks it in
		// sync may still be in flight, and the witness may have received any entry while the member
		// was not gating.
		sync.gatesWitnesses = true
		sync.complete = false
		sync.neededIndex = s.lastIndex
	}
}

// laggedTooLong reports whether a member whose log ends at index match has been missing an entry
// for SyncTimeout or longer.
func (s *insync) laggedTooLong(match uint64) bool {
	for _, mark := range s.marks {
		if mark.index > match {
			return s.now-mark.at >= s.pacing.stretched(s.cfg.SyncTimeout)
		}
	}
	return false
}

// witnessActive reports whether a witness is up, which is required for continuing without a slow
// member.
func (s *insync) witnessActive() bool {
	return slices.ContainsFunc(s.witnesses, func(id uint64) bool {
		return s.seenRecently(s.peers[id])
	})
}

// propose proposes a sync step, an entry that marks a member as in or out of sync, for the first
// data voter about which the log (conf.Out) disagrees with this leader. Later calls handle the
// other voters.
func (s *insync) propose() {
	// A step is a membership change. Raft accepts none while an earlier one may be unapplied, in a
	// joint configuration, or during a transfer.
	changePending := s.applied < max(s.awaitedIndex, s.lease.firstOwnIndex)
	if changePending || s.conf.Joint() || s.handover.active {
		return
	}

	for _, id := range s.dataVoters() {
		peer := s.peers[id]
		isSelf := id == s.cfg.ID
		gates := peer != nil && peer.sync.gatesWitnesses
		hasAll := isSelf || peer.inSync()
		leftBehind := !isSelf && !gates
		markedOut := slices.Contains(s.conf.Out, id)

		switch {
		case markedOut && hasAll:
			s.proposeStep(id, false /* out */)
			return
		case leftBehind && !markedOut:
			s.proposeStep(id, true /* out */)
			return
		}
	}
}

// proposeStep proposes the entry that marks a member as out of sync or in sync.
func (s *insync) proposeStep(id uint64, out bool) {
	s.awaitedIndex = s.lastIndex + 1 // the index that the entry will get
	if err := s.rawNode.ProposeConfChange(durable.SyncChange(id, out)); err != nil {
		s.awaitedIndex = 0 // the next tick tries again
	}
}

// outOfSyncVoters returns the data voters that may be missing committed entries, according to the
// log and, on a leader, its own tracking.
func (s *insync) outOfSyncVoters() []uint64 {
	var out []uint64
	for _, id := range s.dataVoters() {
		tracked := s.isLeader() && id != s.cfg.ID && len(s.witnesses) > 0
		foundOut := tracked && !s.peers[id].inSync()
		if foundOut || slices.Contains(s.conf.Out, id) {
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
		if !slices.Contains(s.reportedOut, id) {
			event := Event{Kind: OutOfSync, Term: s.state.term, Peer: transport.MemberID(id)}
			s.out.Events = append(s.out.Events, event)
		}
	}
	for _, id := range s.reportedOut {
		if !slices.Contains(s.conf.Out, id) {
			event := Event{Kind: InSync, Term: s.state.term, Peer: transport.MemberID(id)}
			s.out.Events = append(s.out.Events, event)
		}
	}

	s.reportedOut = s.conf.Out
}

// nearlyCaughtUp reports whether a member follows this leader's log, at most maxCatchUpLag behind.
func (s *insync) nearlyCaughtUp(progress *tracker.Progress) bool {
	return progress.State == tracker.StateReplicate && progress.Match+maxCatchUpLag >= s.lastIndex
}

// dataVoters returns the voters that are not witnesses, from both halves of a joint configuration.
func (s *insync) dataVoters() []uint64 {
	var ids []uint64
	for _, id := range s.members {
		if s.inVoters(id) && !durable.IsWitness(id) {
			ids = append(ids, id)
		}
	}
	return ids
}
