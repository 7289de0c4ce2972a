package replica

import (
	"encoding/binary"
	"maps"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// A member can be set back in time: its machine by a snapshot, its folder by a copy of an earlier
// day. It has forgotten what it acknowledged since, and would help to elect a leader that lacks it.
// So the others remember for it (DESIGN.md, "A member that was set back").

// tellAcks is how often a leader tells the others what each member has acknowledged.
const tellAcks = int64(100 * time.Millisecond)

// memory is what this replica knows of what members acknowledged, itself included.
type memory struct {
	// acked is, for each other member, an index that is committed and was on its disk. It is no
	// more than this replica has itself, so whoever has less than that is behind this one, too.
	acked map[uint64]uint64
	// toldAt is when this leader has told the others last; telling is what heartbeats of this tick
	// say of it.
	toldAt  int64
	telling []byte
	// setBack: this replica has less than it acknowledged, until recover is 0 again.
	setBack bool
	// forgetful: nothing is remembered, on purpose.
	forgetful bool
	// ahead: others have agreed on something else than what is committed here.
	ahead bool
	// heard are the answers to this candidate, and doubtful the votes among them that do not count
	// yet.
	heard    map[uint64]ballot
	doubtful []Message
}

// ballot is what comes with a vote, or with the refusal of one: the end of the voter's log.
type ballot struct {
	kind       raftpb.MessageType
	term, last uint64
}

// tickAcks has the heartbeats of this tick say now and then what each member has acknowledged.
func (c *Core) tickAcks() {
	m := &c.memory
	m.telling = nil
	if c.now-m.toldAt < tellAcks || !c.lease.ready {
		return
	}
	m.toldAt = c.now
	commit := c.rn.BasicStatus().Commit
	c.rn.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		index := min(pr.Match, commit)
		m.telling = binary.BigEndian.AppendUint64(m.telling, id)
		m.telling = binary.BigEndian.AppendUint64(m.telling, index)
		c.remember(id, index)
	})
}

// learnAcks takes what the heartbeat of a leader says beyond the lease.
func (c *Core) learnAcks(context []byte) {
	for b := context[min(len(context), heartbeatBytes):]; len(b) >= 16; b = b[16:] {
		c.remember(binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]))
	}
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

// noteSetBack notes that this replica has acknowledged more than it has. From here on its vote
// counts only where nobody can have more, until its log has an entry of a term that begins after
// this: then it has all that it ever had. It goes to the term after all that it knows of, so that a
// leader which believes in what it had steps down and asks again.
func (c *Core) noteSetBack(term uint64) {
	if c.recover != 0 || c.state.role == raft.StateLeader || c.memory.forgetful {
		return
	}
	term = max(term, c.state.term) + 1
	c.recover, c.memory.setBack = term, true
	c.cfg.Logger.Error("THIS COPY WAS SET BACK to an earlier state, as by a snapshot of its machine: it lacks what it has acknowledged since, and does not count before it has that again", "last", c.last)
	c.event(WasSetBack, term)
	c.out.Appends = append(c.out.Appends, AppendWork{Recover: term})
	c.step(Message{Type: raftpb.MsgAppResp, From: c.cfg.ID, To: c.cfg.ID, Term: term})
}

// endOfLog adds to an answer to a candidate where this replica's log ends, and whether it was set
// back, in fields that raft does not use there. 0 stands for an earlier release, which does not say
// it.
func (c *Core) endOfLog(m *Message) {
	if term, err := c.log.Term(c.cfg.Log.LastIndex()); err == nil {
		m.Index, m.LogTerm = c.cfg.Log.LastIndex()+1, term
	}
	if c.memory.setBack {
		m.Vote = 1
	}
}

// admitBallot decides whether an answer to this candidate counts now.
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
		c.tellSetBack(m.From)
	}
	if m.Reject || !behind && !flagged {
		return true
	}
	c.memory.doubtful = append(c.memory.doubtful, *m)
	return false
}

// countDoubtful lets the votes of members that were set back count when all others have answered
// this candidate and none has more than it: then nobody remembers more.
func (c *Core) countDoubtful() {
	votes := c.memory.doubtful
	if len(votes) == 0 {
		return
	}
	kind := votes[len(votes)-1].Type
	if role := c.rn.BasicStatus().RaftState; role != raft.StatePreCandidate && kind == raftpb.MsgPreVoteResp || role != raft.StateCandidate && kind == raftpb.MsgVoteResp {
		c.memory.doubtful = nil // the others were enough, or it is lost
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
	c.cfg.Logger.Warn("members were set back to an earlier state, and no other has more than this one: what was acknowledged since may be missing", "members", len(votes))
	c.event(NobodyHasMore, c.state.term)
	c.memory.doubtful = nil
	for _, m := range votes {
		if m.Type == kind {
			c.step(m)
		}
	}
}

// forgetBallots begins a campaign.
func (c *Core) forgetBallots() { c.memory.heard, c.memory.doubtful = nil, nil }

// tellSetBack tells a member that it has less than it acknowledged.
func (c *Core) tellSetBack(to uint64) {
	c.out.Messages = append(c.out.Messages, Message{Type: MsgSetBack, From: c.cfg.ID, To: to, Term: c.state.term, Index: c.memory.acked[to]})
}

// stepSetBack hears that from another.
func (c *Core) stepSetBack(m *Message) {
	if c.rn != nil && c.inVoters(m.From) && m.Index > c.last {
		c.noteSetBack(m.Term)
		c.after()
	}
}

// contradicts reports whether a leader says something else than what is applied here. That cannot
// be, unless so many members were set back that they have agreed without what they had forgotten.
func (c *Core) contradicts(m *Message) bool {
	if m.Term < c.state.term || c.install.active || c.install.resetting {
		return false
	}
	// What is applied is in the stable log, while what is committed may still be on its way there.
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
		c.noteAhead(m.From, m.Term)
	}
	return found
}

// noteAhead has this replica take no part any more: others have agreed on something else than it
// has applied.
func (c *Core) noteAhead(leader, term uint64) {
	c.memory.ahead = true
	c.event(HasMore, term)
	c.cfg.Logger.Error("THIS COPY HAS WHAT THE OTHERS LACK: they were set back, and have gone on without it. It is left as it is, until a person decides", "applied", c.applied, "leader", leader)
}

// Acked returns what this replica remembers for the others.
func (c *Core) Acked() map[uint64]uint64 { return maps.Clone(c.memory.acked) }
