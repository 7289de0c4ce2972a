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
func (s *insync) hold(msg raftpb.Message) {
	held := s.gates[msg.To]
	keep := len(held)
	for keep > 0 && held[keep-1].Index >= msg.Index {
		keep--
	}

	if s.cfg.stateless(msg.To) {
		msg.Entries = withoutPayloads(msg.Entries)
	}
	s.gates[msg.To] = append(held[:keep], msg)
}

// release calls send with the messages held for witnesses, as far as the leader's disk and all
// in-sync data voters now have their entries. durableUpTo is the last index that is durable in the
// leader's own log.
func (s *insync) release(durableUpTo uint64, send func(raftpb.Message)) {
	if len(s.gates) == 0 || !s.isLeader() {
		return
	}

	// The limit is computed only if a message is held.
	var limit uint64
	known := false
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
		msg := &held[i]
		// The Index of a MsgApp is that of the entry before its first one.
		startsAfterLimit := len(msg.Entries) > 0 && msg.Index == limit
		if msg.Index > limit || startsAfterLimit {
			break
		}

		out := *msg
		allowed := limit - msg.Index
		if allowed < uint64(len(msg.Entries)) {
			// The message is split, and its second part stays in the gate.
			out.Entries = msg.Entries[:allowed:allowed]
			msg.Index = limit
			msg.LogTerm = msg.Entries[allowed-1].Term
			msg.Entries = msg.Entries[allowed:]
		} else {
			passed++
		}

		// admitWitness refuses acknowledgements of uncommitted entries that were not released.
		peer := s.peer(out.To)
		peer.releasedIndex = max(peer.releasedIndex, out.Index+uint64(len(out.Entries)))
		send(out)
	}
	return slices.Delete(held, 0, passed)
}

// witnessLimit returns the highest index that a witness may receive: the last one that the leader's
// disk and all in-sync data voters have. durableUpTo is the last index that is durable in the
// leader's log.
func (s *insync) witnessLimit(durableUpTo uint64) uint64 {
	if s.runAhead {
		return math.MaxUint64 // an injected bug; see LetWitnessesRunAhead
	}

	limit := durableUpTo
	s.rawNode.WithProgress(func(id uint64, _ raft.ProgressType, progress tracker.Progress) {
		if id == s.cfg.ID || s.gating(id) {
			limit = min(limit, progress.Match)
		}
	})
	return limit
}

// gating reports whether witnesses must wait for a member, which is the case for an in-sync data
// voter.
func (s *insync) gating(id uint64) bool {
	peer := s.peers[id]
	if peer == nil || !peer.sync.gatesWitnesses {
		return false
	}
	return !durable.IsWitness(id) && s.inVoters(id)
}

// LetWitnessesRunAhead injects a bug, to prove that the simulator's checks detect it: witnesses
// receive entries before the leader's disk and the in-sync data members have them.
func (c *Core) LetWitnessesRunAhead() { c.insync.runAhead = true }
