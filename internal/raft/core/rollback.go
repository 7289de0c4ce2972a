package core

import (
	"maps"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"holdfast/internal/raft/durable"
)

// A member can be rolled back, by restoring a snapshot of its machine or an old backup of its
// directory. It then forgets its later acknowledgements, and could help elect a leader that is
// missing those entries. The other members therefore remember its acknowledgements for it
// (DESIGN.md, "A member that was rolled back").

// ackBroadcastInterval is how often a leader broadcasts each member's acknowledged index.
const ackBroadcastInterval = int64(100 * time.Millisecond)

// memory holds this replica's knowledge of what the members, including itself, have acknowledged.
type memory struct {
	// acked holds, for each other member, a committed index that was on that member's disk. It
	// never exceeds this replica's own log, so a member below that index is also behind this
	// replica.
	acked map[uint64]uint64
	// broadcastAt is when this leader last broadcast the acknowledged indexes. broadcast holds them
	// for the heartbeats of the current tick.
	broadcastAt int64
	broadcast   []ack
	// rolledBack means that this replica has fewer entries than it acknowledged. It is cleared when
	// recover returns to 0.
	rolledBack bool
	// forgetful deliberately disables remembering.
	forgetful bool
	// ahead means that the other members have agreed on entries that conflict with entries
	// committed here.
	ahead bool
	// heard holds the responses to this candidate, and suspect holds the votes among them that do
	// not count yet.
	heard   map[uint64]ballot
	suspect []Message
}

// ballot is the end of a voter's log, as sent with a vote or a vote rejection.
type ballot struct {
	kind       raftpb.MessageType
	term, last uint64
}

// tickAcks periodically adds each member's acknowledged index to the heartbeats of the current
// tick.
func (c *Core) tickAcks() {
	m := &c.memory
	m.broadcast = nil
	if c.now-m.broadcastAt < ackBroadcastInterval || !c.lease.ready {
		return
	}
	m.broadcastAt = c.now
	commit := c.rn.BasicStatus().Commit
	c.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		index := min(pr.Match, commit)
		m.broadcast = append(m.broadcast, ack{id, index})
		c.remember(id, index)
	})
}

func (c *Core) remember(id, index uint64) {
	if index = min(index, c.last); c.memory.forgetful || id == c.cfg.ID || index <= c.memory.acked[id] {
		return
	}
	if c.memory.acked == nil {
		c.memory.acked = make(map[uint64]uint64)
	}
	c.memory.acked[id] = index
}

// markRolledBack records that this replica has acknowledged more entries than it has. From now on
// its vote counts only if no member can have more than the candidate. That lasts until its log has
// an entry from a later term, which proves that it has regained everything. It moves to a term
// above all terms that it has seen, so that a leader with stale progress for it steps down and
// probes again.
func (c *Core) markRolledBack(term uint64) {
	if c.recover != 0 || c.state.role == raft.StateLeader || c.memory.forgetful {
		return
	}
	term = max(term, c.state.term) + 1
	c.recover, c.memory.rolledBack = term, true
	c.cfg.Logger.Error("this copy was rolled back to an earlier state, for example by a snapshot of its machine; it is missing data that it acknowledged, and does not count until it has caught up", "last", c.last)
	c.event(WasRolledBack, term)
	c.out.Appends = append(c.out.Appends, AppendWork{Recover: term})
	c.step(Message{Type: raftpb.MsgAppResp, From: c.cfg.ID, To: c.cfg.ID, Term: term})
}

// attachLogEnd adds the end of this replica's log, and whether it was rolled back, to a vote
// response, in fields that Raft does not use there. Index is one more than the last index, or 0 if
// that is unknown.
func (c *Core) attachLogEnd(m *Message) {
	if term, err := c.log.Term(c.cfg.Log.LastIndex()); err == nil {
		m.Index, m.LogTerm = c.cfg.Log.LastIndex()+1, term
	}
	if c.memory.rolledBack {
		m.Vote = 1
	}
}

// admitBallot reports whether a vote response to this candidate counts now.
func (c *Core) admitBallot(m *Message) bool {
	b, flagged := ballot{m.Type, m.LogTerm, m.Index}, m.Vote != 0
	m.Index, m.LogTerm, m.Vote = 0, 0, 0
	if b.last == 0 || c.state.role != raft.StateCandidate && c.state.role != raft.StatePreCandidate {
		return true
	}
	b.last--
	if c.memory.heard == nil {
		c.memory.heard = make(map[uint64]ballot)
	}
	c.memory.heard[m.From] = b
	behind := b.last < c.memory.acked[m.From]
	if behind {
		c.sendRolledBack(m.From)
	}
	if m.Reject || !behind && !flagged {
		return true
	}
	c.memory.suspect = append(c.memory.suspect, *m)
	return false
}

// countSuspectVotes counts the votes of rolled-back members once all other voters have responded
// and none has a longer log than this candidate. At that point no member remembers more.
func (c *Core) countSuspectVotes() {
	votes := c.memory.suspect
	if len(votes) == 0 {
		return
	}
	kind := votes[len(votes)-1].Type
	if role := c.rn.BasicStatus().RaftState; role != raft.StatePreCandidate && kind == raftpb.MsgPreVoteResp || role != raft.StateCandidate && kind == raftpb.MsgVoteResp {
		c.memory.suspect = nil // the other votes were enough, or the election is lost
		return
	}
	term, err := c.log.Term(c.last)
	if err != nil {
		return
	}
	for _, voters := range c.voters {
		for _, id := range voters {
			b, ok := c.memory.heard[id]
			if id != c.cfg.ID && (!ok || b.kind != kind || b.term > term || b.term == term && b.last > c.last) {
				return
			}
		}
	}
	c.cfg.Logger.Warn("members were rolled back to an earlier state, and no other member has more data than this one; data acknowledged since then may be missing", "members", len(votes))
	c.event(NoNewerReplica, c.state.term)
	c.memory.suspect = nil
	for _, m := range votes {
		if m.Type == kind {
			c.step(m)
		}
	}
}

// forgetBallots resets the ballots for a new campaign.
func (c *Core) forgetBallots() { c.memory.heard, c.memory.suspect = nil, nil }

// sendRolledBack notifies a member that it has fewer entries than it acknowledged.
func (c *Core) sendRolledBack(to uint64) {
	c.out.Messages = append(c.out.Messages, Message{Type: MsgRolledBack, From: c.cfg.ID, To: to, Term: c.state.term, Index: c.memory.acked[to]})
}

// stepRolledBack handles a MsgRolledBack from another member.
func (c *Core) stepRolledBack(m *Message) {
	if c.rn != nil && c.inVoters(m.From) && m.Index > c.last {
		c.markRolledBack(m.Term)
		c.after()
	}
}

// contradicts reports whether a leader's message conflicts with entries applied here. That is
// possible only if so many members were rolled back that they reached agreement without the entries
// they forgot.
func (c *Core) contradicts(m *Message) bool {
	if m.Term < c.state.term || c.install.active || c.install.resetting {
		return false
	}
	// Compare only applied entries. They are in the stable log, whereas committed entries may not
	// be there yet.
	differs := func(index, term uint64) bool {
		if index > c.applied {
			return false
		}
		own, err := c.log.Term(index)
		return err == nil && own != term
	}
	found := differs(m.Index, m.LogTerm)
	for i := range m.Entries {
		if found || m.Entries[i].Index > c.applied {
			break
		}
		found = differs(m.Entries[i].Index, m.Entries[i].Term)
	}
	if found {
		c.markAhead(m.From, m.Term)
	}
	return found
}

// markAhead stops this replica from participating, because the other members have agreed on entries
// that conflict with entries it has applied.
func (c *Core) markAhead(leader, term uint64) {
	c.memory.ahead = true
	c.event(Diverged, term)
	c.cfg.Logger.Error("this copy has data that the others are missing: they were rolled back and continued without it; leaving the copy unchanged until an administrator decides", "applied", c.applied, "leader", leader)
}

// Acked returns the acknowledged indexes that this replica remembers for the other members.
func (c *Core) Acked() map[uint64]uint64 { return maps.Clone(c.memory.acked) }

// ContradictsOffer reports whether past, the term history up to index that the leader of term sent
// with a snapshot offer, conflicts with this replica's.
func (c *Core) ContradictsOffer(from, term, index uint64, past durable.TermHistory) bool {
	if c.rn == nil || c.install.needed || c.install.active || c.install.resetting || term < c.state.term || durable.IsWitness(from) {
		return false
	}
	index = min(c.applied, index)
	theirs, known := past.At(index)
	own, err := c.log.Term(index)
	if !known || err != nil || index == 0 || own == theirs {
		return false
	}
	c.markAhead(from, term)
	c.after()
	return true
}

// ForgetAcks deliberately breaks the rule that members remember each other's acknowledgements, to
// show that the checks detect it.
func (c *Core) ForgetAcks() { c.memory.forgetful = true }
