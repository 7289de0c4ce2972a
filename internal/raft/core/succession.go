package core

import (
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// Succession describes how a leader came to replace the last leader that served. It exists only for
// reports: no decision depends on it. All times are on the new leader's clock.
type Succession struct {
	// From is the last leader that served, which may be this replica. It is 0 if there was none, or
	// if neither this replica nor its voters have run without a restart since then.
	From transport.MemberID
	// LastServed is when From released its lease or, if it did not, sent its last message. If From
	// is 0, it is when this replica started.
	LastServed int64
	// Gone means that From's process was found dead when it stopped serving.
	Gone bool
	// Restarted means that From is this replica, which has lost its memory of having served and
	// knows the facts only from another member.
	Restarted bool
	// HandedOver means that From released its lease for a successor, and Resigned that it did so
	// without waiting for its proposals. Note is the note that its driver attached.
	HandedOver, Resigned bool
	Note                 string
	// DiskHungNS is how long From's disk had been hung when it resigned, or 0.
	DiskHungNS int64
	// Campaigned is when the first campaign after LastServed began, or 0 if none has. Elected is
	// when this replica won.
	Campaigned, Elected int64
}

// MaxNoteBytes is the maximum size of the note of a leadership transfer.
const MaxNoteBytes = 768

// succession collects the facts for the next Succession. Members share them as durations, which
// mean the same on every clock, in votes and in MsgTimeoutNow.
type succession struct {
	*member

	facts Succession
	term  uint64 // the term of facts.From
	// beatSent is the leader's clock in its last heartbeat, and beatAt is the estimate of that
	// moment on this replica's clock.
	beatSent, beatAt int64
	// serving is set from LeaderReady until LeaderLost, when there is no predecessor to describe.
	serving bool
}

// heard updates the estimate of when the leader last served, from a message of the leader that this
// replica follows. Once a new leader has served, the facts about its predecessor are discarded.
func (s *succession) heard(msg *raftpb.Message) {
	if msg.Term != s.term {
		// A leader that has committed nothing has not served, so the outage continues.
		committedTerm, err := s.log.Term(s.rawNode.BasicStatus().Commit)
		hasServed := err == nil && committedTerm == msg.Term
		if !hasServed {
			return
		}
		*s = succession{member: s.member, term: msg.Term, facts: Succession{From: transport.MemberID(msg.From)}}
	}
	if s.facts.HandedOver {
		// The leader stopped serving when it released its lease, whatever it has sent since.
		return
	}

	// A replica that was frozen receives old messages when it wakes. The leader's clock reveals
	// their age, up to a drift of one part in 16.
	sentAt := s.now
	if msg.Type == raftpb.MsgHeartbeat {
		beat, ok := decodeHeartbeat(msg.Context)
		if !ok || beat.sentAt <= s.beatSent {
			return
		}
		if s.beatAt != 0 {
			elapsed := beat.sentAt - s.beatSent
			sentAt = min(sentAt, s.beatAt+elapsed+elapsed/16)
		}
		s.beatSent = beat.sentAt
		s.beatAt = sentAt
	} else if s.beatAt != 0 {
		// Other messages carry no time, so they count as sent before the next heartbeat was due.
		sentAt = min(sentAt, s.beatAt+QuietStride*s.pacing.tickNS())
	}

	s.facts.LastServed = max(s.facts.LastServed, sentAt)
	// The leader is alive, so an earlier report of its death, or a campaign, is not part of its
	// replacement.
	s.facts.Gone = false
	s.facts.Campaigned = 0
}

// peerGone records that a member's process is dead.
func (s *succession) peerGone(id uint64) {
	// A machine that boots after a power cut refuses connections too. That does not explain why its
	// replica fell silent long before.
	silentBefore := s.facts.Campaigned != 0 && s.now-s.facts.Campaigned > s.pacing.electionTimeout()
	if transport.MemberID(id) == s.facts.From && !silentBefore {
		s.facts.Gone = true
	}
}

// campaigning records a campaign.
func (s *succession) campaigning() {
	if s.facts.Campaigned == 0 {
		s.facts.Campaigned = s.now
	}
}

// complete returns how this replica has replaced the last leader, when it starts to serve. From
// then on, it is itself the leader that the next Succession describes.
func (s *succession) complete() *Succession {
	facts := s.facts
	if facts.Campaigned == 0 {
		facts.Campaigned = facts.LastServed // a transfer needs no election timeout
	}

	// Some of the times are estimates from other members, so they are forced into order.
	facts.Campaigned = max(facts.Campaigned, facts.LastServed)
	facts.Elected = max(facts.Elected, facts.Campaigned)

	*s = succession{
		member:  s.member,
		term:    s.state.term,
		serving: true,
		facts:   Succession{From: transport.MemberID(s.cfg.ID)},
	}
	return &facts
}

// stoppedServing records that this replica has stopped serving. lastServed is the latest time at
// which it is known to have served.
func (s *succession) stoppedServing(lastServed int64) {
	s.serving = false
	s.facts.LastServed = lastServed
}

// released records that this replica has released its lease for a successor.
func (s *succession) released(transfer *transfer) {
	if s.term != s.state.term {
		return // it has not served in this term
	}

	s.facts.HandedOver = true
	s.facts.Resigned = transfer.resigned
	s.facts.Note = transfer.note[:min(len(transfer.note), MaxNoteBytes)]
	if transfer.resigned && s.diskHangs() {
		s.facts.DiskHungNS = s.disk.stalledFor(s.now)
	}
}

// attach appends what this replica knows about the last leader that served to the context of a vote
// or a MsgTimeoutNow, for the next leader's Succession.
func (s *succession) attach(msg *raftpb.Message) {
	if s.facts.From != 0 && !s.serving {
		own := testimony{Succession: s.facts, term: s.term, lastIndex: s.lastIndex}
		msg.Context = own.append(msg.Context, s.now)
	}
}

// learn removes the sender's facts about the last leader that served from the context of msg (see
// attach). They replace this replica's facts if they describe a later leader, or if they are
// firsthand, which means that the sender was that leader. A witness is not believed.
func (s *succession) learn(msg *raftpb.Message) {
	theirs, ok := decodeTestimony(msg.Context, s.now)
	msg.Context = nil
	believed := ok && !durable.IsWitness(msg.From)
	if !believed || s.serving || theirs.term < s.term {
		return
	}

	own := s.facts
	firsthand := theirs.From == transport.MemberID(msg.From)
	lastTerm, _ := s.log.Term(s.lastIndex)

	// Another follower of the same leader can add only that it heard from the leader later.
	if theirs.term == s.term && !firsthand {
		if !own.HandedOver {
			s.facts.LastServed = max(own.LastServed, theirs.LastServed)
		}
		return
	}

	fromLatestLeader := firsthand && theirs.term >= lastTerm
	upToDate := theirs.lastIndex == s.lastIndex || fromLatestLeader
	if !upToDate {
		return // the sender has missed entries, so the group has served since
	}

	s.facts = theirs.Succession
	s.facts.Restarted = theirs.From == transport.MemberID(s.cfg.ID)
	s.term = theirs.term

	// The sender does not know of this replica's own election and campaign.
	s.facts.Elected = own.Elected
	campaignedFirst := theirs.Campaigned == 0 && own.Campaigned >= theirs.LastServed
	if campaignedFirst {
		s.facts.Campaigned = own.Campaigned
	}
}
