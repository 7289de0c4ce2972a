package core

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// blank tracks a replica that has lost its disk and has no state. Before it participates, it asks
// all other members for their term and last index (DESIGN.md, "A blank replica").
type blank struct {
	nonce   uint64
	members uint64 // hash of the configured members
	heard   map[uint64]probeReply
	lost    bool  // a majority has lost its state
	again   int64 // time of the next round of probes
	entered bool  // the Meta is being written
	meta    durable.Meta
	hs      raftpb.HardState
	warned  bool
}

// probeReply is a reply to a probe. recovering means that the sender has also lost its disk and has
// not yet recovered the entries it may have acknowledged.
type probeReply struct {
	term, last uint64
	recovering bool
}

// intact reports whether the sender still has all of its state. Members start in term 1.
func (r probeReply) intact() bool { return r.term > 0 && !r.recovering }

// blankRetry is how long, in ns, a blank replica waits before probing again if too few members are
// intact. Files may reappear when their node restarts.
const blankRetry = int64(time.Second)

// tickBlank probes the members that have not replied.
func (c *Core) tickBlank() {
	if c.blank.entered {
		return
	}
	if c.blank.lost {
		if c.now < c.blank.again {
			return
		}
		c.blank.again = c.now + blankRetry
		clear(c.blank.heard)
	}
	for _, id := range c.cfg.Peers {
		if _, ok := c.blank.heard[id]; ok || id == c.cfg.ID {
			continue
		}
		c.out.Messages = append(c.out.Messages, Message{
			Type: MsgProbe, From: c.cfg.ID, To: id, LogTerm: c.blank.members,
			Context: encodeNonce(c.blank.nonce),
		})
	}
}

// answerProbe replies to the probe of a blank replica. Raft's in-memory term and last index are at
// least those on disk, and cover everything this replica ever acknowledged. The exception is a
// replica that is itself recovering, which therefore never reports its log as empty.
func (c *Core) answerProbe(m *Message) {
	if _, ok := decodeNonce(m.Context); !ok {
		return
	}
	if c.rn != nil && (c.conf.Joint() || !slices.Equal(c.members, c.cfg.Peers) || c.membersMayHaveChanged()) {
		return // the membership differs, or may differ, from the initial one: a lost member must be replaced by a new member
	}
	members := hashMembers(c.cfg.Peers)
	if m.LogTerm != members {
		c.warnMembers(m.From)
		return
	}
	r := Message{Type: MsgProbeReply, From: c.cfg.ID, To: m.From, LogTerm: members, Context: m.Context}
	if c.rn != nil {
		r.Term, r.Index = c.state.term, c.last
		r.Reject = c.recover != 0 // Raft does not use this field here
		if r.Reject {
			r.Index = max(r.Index, 1)
		}
	}
	c.out.Messages = append(c.out.Messages, r)
}

// membersMayHaveChanged reports whether the log contains an unapplied membership change. Such a
// change may be committed, and may have removed this replica without its knowledge.
func (c *Core) membersMayHaveChanged() bool {
	changed := false
	err := durable.Scan(c.cfg.Log, max(c.applied+1, c.cfg.Log.FirstIndex()), c.cfg.Log.LastIndex(), func(e *raftpb.Entry) error {
		if e.Type == raftpb.EntryNormal {
			return nil
		}
		cc, err := durable.DecodeConfChange(e)
		if err != nil {
			return err
		}
		if _, _, ok := durable.SyncStep(cc); !ok {
			changed = true
		}
		return nil
	})
	if err != nil {
		c.cfg.Logger.Error("cannot read the log to answer a replica that lost its log", "err", err)
		return true
	}
	return changed
}

func (c *Core) warnMembers(from uint64) {
	if !c.blank.warned {
		c.blank.warned = true
		c.cfg.Logger.Error("another replica is configured with different members; all replicas must have the same members", "peer", from, "members", c.cfg.Peers)
	}
}

func (c *Core) stepProbeReply(m *Message) {
	if nonce, ok := decodeNonce(m.Context); c.rn != nil || c.blank.entered || !ok || nonce != c.blank.nonce {
		return
	}
	if m.LogTerm != c.blank.members {
		c.warnMembers(m.From)
		return
	}
	if c.blank.heard == nil {
		c.blank.heard = make(map[uint64]probeReply)
	}
	c.blank.heard[m.From] = probeReply{term: m.Term, last: m.Index, recovering: m.Reject}
	c.tryEnter()
}

// tryEnter starts to participate once every other member has replied, provided that every majority
// contains an intact member.
func (c *Core) tryEnter() {
	var term, last uint64
	without := 1
	for _, id := range c.cfg.Peers {
		if id == c.cfg.ID {
			continue
		}
		r, ok := c.blank.heard[id]
		if !ok {
			return
		}
		term, last = max(term, r.term), max(last, r.last)
		if !r.intact() {
			without++
		}
	}
	if 2*without > len(c.cfg.Peers) {
		if !c.blank.lost {
			c.blank.lost, c.blank.again = true, c.now+blankRetry
			c.cfg.Logger.Error("the files of this copy are missing, and most other copies are also missing or still recovering; not participating, because acknowledged data would be lost",
				"members", len(c.cfg.Peers), "without", without)
		}
		return
	}
	// This replica may have voted in term or earlier. In term+1 it votes for itself, so it cannot
	// vote for another member.
	c.blank.entered = true
	c.blank.hs = raftpb.HardState{Term: term + 1, Vote: c.cfg.ID}
	c.blank.meta = durable.Meta{Conf: durable.ConfState{Voters: c.cfg.Peers}, Files: c.cfg.Files}
	if last > 0 {
		c.blank.meta.Recover = term + 1
	}
	c.cfg.Logger.Warn("replica is rejoining after losing its files", "term", term+1, "recover", c.blank.meta.Recover, "members_without_files", without)
	c.out.Appends = append(c.out.Appends, AppendWork{Meta: &c.blank.meta, HardState: c.blank.hs, Sync: true})
}

// blankDone starts actual participation once the Meta and the hard state are durable.
func (c *Core) blankDone(w *AppendWork) {
	if err := c.enter(*w.Meta, w.HardState); err != nil {
		panic("replica: " + err.Error())
	}
	c.resetElection(c.now)
	c.after()
}
