package core

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// gate holds back a leader's MsgApps to a witness until the leader's disk and all in-sync data
// members have the entries (DESIGN.md, "The witness"). It keeps them in the order in which Raft
// sent them.
type gate []raftpb.Message

// hold queues a MsgApp for a witness. Raft sends entries in order, and returns to an earlier index
// only to resend entries that may have been lost. Such a resend replaces the queued messages from
// that index on.
func (s *insync) hold(m raftpb.Message) {
	held := s.gates[m.To]
	n := len(held)
	for n > 0 && held[n-1].Index >= m.Index {
		n--
	}
	if s.stateless(m.To) {
		m.Entries = strip(m.Entries)
	}
	s.gates[m.To] = append(held[:n], m)
}

// release sends the held messages that may now pass their gates. The leader's own log is durable
// up to the given index.
func (s *insync) release(durableUpTo uint64, send func(raftpb.Message)) {
	if len(s.gates) == 0 || s.state.role != raft.StateLeader {
		return
	}
	limit, known := uint64(0), false
	for _, id := range s.witnesses {
		if len(s.gates[id]) == 0 {
			continue
		}
		if !known {
			limit = s.witnessLimit(durableUpTo)
			known = true
		}
		s.gates[id] = s.releaseUpTo(limit, s.gates[id], send)
	}
}

// releaseUpTo sends the held entries up to index limit, and returns the rest.
func (s *insync) releaseUpTo(limit uint64, held gate, send func(raftpb.Message)) gate {
	passed := 0
	for i := range held {
		m := &held[i]
		if m.Index > limit || (len(m.Entries) > 0 && m.Index == limit) {
			break
		}
		out := *m
		if n := limit - m.Index; n < uint64(len(m.Entries)) {
			out.Entries = m.Entries[:n:n]
			m.Index = limit
			m.LogTerm = m.Entries[n-1].Term
			m.Entries = m.Entries[n:]
		} else {
			passed++
		}
		p := s.peer(out.To)
		p.releasedIndex = max(p.releasedIndex, out.Index+uint64(len(out.Entries)))
		send(out)
	}
	return slices.Delete(held, 0, passed)
}

// witnessLimit returns the highest index that a witness may receive.
func (s *insync) witnessLimit(durableUpTo uint64) uint64 {
	limit := durableUpTo
	s.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id == s.cfg.ID || (!s.runAhead && s.gating(id)) {
			limit = min(limit, pr.Match)
		}
	})
	if s.runAhead {
		limit = math.MaxUint64
	}
	return limit
}

// gating reports whether witnesses must wait for a member, which is the case for an in-sync data
// voter.
func (s *insync) gating(id uint64) bool {
	p := s.peers[id]
	return p != nil && p.sync.gates && !durable.IsWitness(id) && s.inVoters(id)
}

// LetWitnessesRunAhead injects a bug, to prove that the simulator's checks detect it: witnesses
// receive entries before the leader's disk and the in-sync data members have them.
func (c *Core) LetWitnessesRunAhead() { c.insync.runAhead = true }
