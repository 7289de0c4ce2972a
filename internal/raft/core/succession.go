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
	// Gone means that From's process was found dead.
	Gone bool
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

// heard records a message from the leader that this replica follows.
func (s *succession) heard(m *raftpb.Message) {
	if m.Term != s.term {
		// A leader that has committed nothing has not served, so the outage continues.
		if term, err := s.log.Term(s.rn.BasicStatus().Commit); err != nil || term != m.Term {
			return
		}
		*s = succession{member: s.member, term: m.Term, facts: Succession{From: transport.MemberID(m.From)}}
	}
	if s.facts.HandedOver {
		return
	}
	// A replica that was frozen receives old messages when it wakes. The leader's clock reveals
	// their age, up to a drift of one part in 16.
	at := s.now
	if m.Type == raftpb.MsgHeartbeat {
		h, ok := decodeHeartbeat(m.Context)
		if !ok || h.sent <= s.beatSent {
			return
		}
		if d := h.sent - s.beatSent; s.beatAt != 0 {
			at = min(at, s.beatAt+d+d/16)
		}
		s.beatSent = h.sent
		s.beatAt = at
	} else if s.beatAt != 0 {
		at = min(at, s.beatAt+QuietStride*s.tick)
	}
	s.facts.LastServed = max(s.facts.LastServed, at)
	s.facts.Gone = false
	s.facts.Campaigned = 0
}

// peerGone records that a member's process is dead.
func (s *succession) peerGone(id uint64) {
	s.facts.Gone = s.facts.Gone || transport.MemberID(id) == s.facts.From
}

// campaigning records a campaign.
func (s *succession) campaigning() {
	if s.facts.Campaigned == 0 {
		s.facts.Campaigned = s.now
	}
}

// complete returns the facts when this replica starts to serve.
func (s *succession) complete() *Succession {
	f := s.facts
	if f.Campaigned == 0 {
		f.Campaigned = f.LastServed // a transfer needs no election timeout
	}
	f.Campaigned = max(f.Campaigned, f.LastServed)
	f.Elected = max(f.Elected, f.Campaigned)
	*s = succession{member: s.member, term: s.state.term, serving: true, facts: Succession{From: transport.MemberID(s.cfg.ID)}}
	return &f
}

// lost records that this replica has stopped serving.
func (s *succession) lost(lastServed int64) {
	s.serving = false
	s.facts.LastServed = lastServed
}

// released records that this replica has released its lease for a successor.
func (s *succession) released(t *transfer) {
	if s.term != s.state.term {
		return // it has not served in this term
	}
	s.facts.HandedOver = true
	s.facts.Resigned = t.resigned
	s.facts.Note = t.note[:min(len(t.note), MaxNoteBytes)]
	if t.resigned && s.diskHangs() {
		s.facts.DiskHungNS = s.disk.stalledFor(s.now)
	}
}

// attach appends the facts to the context of a vote or a MsgTimeoutNow.
func (s *succession) attach(m *raftpb.Message) {
	if s.facts.From != 0 && !s.serving {
		m.Context = testimony{s.facts, s.term, s.last}.append(m.Context, s.now)
	}
}

// learn consumes the information added by attach. A witness is not believed.
func (s *succession) learn(m *raftpb.Message) {
	t, ok := decodeTestimony(m.Context, s.now)
	m.Context = nil
	if !ok || s.serving || durable.IsWitness(m.From) || t.term < s.term {
		return
	}
	own := s.facts
	firsthand := t.From == transport.MemberID(m.From)
	switch lastTerm, _ := s.log.Term(s.last); {
	case t.term == s.term && !firsthand:
		if !own.HandedOver {
			s.facts.LastServed = max(own.LastServed, t.LastServed)
		}
		return
	case t.last != s.last && (!firsthand || t.term < lastTerm):
		return // the sender has missed entries, so the group has served since
	}
	s.facts = t.Succession
	s.term = t.term
	s.facts.Elected = own.Elected
	if t.Campaigned == 0 && own.Campaigned >= t.LastServed {
		s.facts.Campaigned = own.Campaigned
	}
}
