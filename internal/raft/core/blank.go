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
	*member

	nonce       uint64
	hash        uint64 // hash of the configured members
	replies     map[uint64]probeReply
	lost        bool  // a majority has lost its state
	nextProbeAt int64 // time of the next round of probes
	entered     bool  // the Meta is being written
	meta        durable.Meta
	hs          raftpb.HardState
	warned      bool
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

// onTick probes the members that have not replied.
func (bl *blank) onTick() {
	if bl.entered {
		return
	}
	if bl.lost {
		if bl.now < bl.nextProbeAt {
			return
		}
		bl.nextProbeAt = bl.now + blankRetry
		clear(bl.replies)
	}
	for _, id := range bl.cfg.Peers {
		if _, ok := bl.replies[id]; ok || id == bl.cfg.ID {
			continue
		}
		bl.out.Messages = append(bl.out.Messages, raftpb.Message{
			Type: MsgProbe, From: bl.cfg.ID, To: id, LogTerm: bl.hash,
			Context: encodeNonce(bl.nonce),
		})
	}
}

// answerProbe replies to a blank replica's probe with this replica's term and last index. It uses
// Raft's in-memory values, which are at least those on disk and cover everything this replica ever
// acknowledged. That does not hold for a replica that is itself recovering, so such a replica never
// reports its log as empty.
func (bl *blank) answerProbe(m *raftpb.Message) {
	if _, ok := decodeNonce(m.Context); !ok {
		return
	}
	if bl.rn != nil && (bl.conf.Joint() || !slices.Equal(bl.members, bl.cfg.Peers) || bl.membersMayHaveChanged()) {
		return // the membership differs, or may differ, from the initial one: a lost member must be replaced by a new member
	}
	members := hashMembers(bl.cfg.Peers)
	if m.LogTerm != members {
		bl.warnMembers(m.From)
		return
	}
	r := raftpb.Message{Type: MsgProbeReply, From: bl.cfg.ID, To: m.From, LogTerm: members, Context: m.Context}
	if bl.rn != nil {
		r.Term = bl.state.term
		r.Index = bl.last
		r.Reject = bl.recover != 0 // Raft does not use this field here
		if r.Reject {
			r.Index = max(r.Index, 1)
		}
	}
	bl.out.Messages = append(bl.out.Messages, r)
}

// membersMayHaveChanged reports whether the log contains an unapplied membership change. Such a
// change may be committed, and may have removed this replica without its knowledge.
func (bl *blank) membersMayHaveChanged() bool {
	changed := false
	err := durable.ScanChanges(bl.cfg.Log, max(bl.applied+1, bl.cfg.Log.FirstIndex()), bl.cfg.Log.LastIndex(), func(e *raftpb.Entry) error {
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
		bl.cfg.Logger.Error("cannot read the log to answer a replica that lost its log", "err", err)
		return true
	}
	return changed
}

func (bl *blank) warnMembers(from uint64) {
	if !bl.warned {
		bl.warned = true
		bl.cfg.Logger.Error("another replica is configured with different members; all replicas must have the same members", "peer", from, "members", bl.cfg.Peers)
	}
}

func (bl *blank) stepProbeReply(m *raftpb.Message) {
	if nonce, ok := decodeNonce(m.Context); bl.rn != nil || bl.entered || !ok || nonce != bl.nonce {
		return
	}
	if m.LogTerm != bl.hash {
		bl.warnMembers(m.From)
		return
	}
	if bl.replies == nil {
		bl.replies = make(map[uint64]probeReply)
	}
	bl.replies[m.From] = probeReply{term: m.Term, last: m.Index, recovering: m.Reject}
	bl.tryEnter()
}

// tryEnter makes a blank replica rejoin the group once every other member has replied, provided
// that every majority contains an intact member.
func (bl *blank) tryEnter() {
	var term, last uint64
	without := 1
	for _, id := range bl.cfg.Peers {
		if id == bl.cfg.ID {
			continue
		}
		r, ok := bl.replies[id]
		if !ok {
			return
		}
		term = max(term, r.term)
		last = max(last, r.last)
		if !r.intact() {
			without++
		}
	}
	if 2*without > len(bl.cfg.Peers) {
		if !bl.lost {
			bl.lost = true
			bl.nextProbeAt = bl.now + blankRetry
			bl.cfg.Logger.Error("the files of this copy are missing, and most other copies are also missing or still recovering; not participating, because acknowledged data would be lost",
				"members", len(bl.cfg.Peers), "without", without)
		}
		return
	}
	// Before it lost its files, this replica may have voted in any term up to term. Record a vote
	// for itself in term+1, so that it cannot vote for another member there.
	bl.entered = true
	bl.hs = raftpb.HardState{Term: term + 1, Vote: bl.cfg.ID}
	bl.meta = durable.Meta{Conf: durable.ConfState{Voters: bl.cfg.Peers}, Files: bl.cfg.Files}
	if last > 0 {
		bl.meta.Recover = term + 1
	}
	bl.cfg.Logger.Warn("replica is rejoining after losing its files", "term", term+1, "recover", bl.meta.Recover, "members_without_files", without)
	bl.out.Appends = append(bl.out.Appends, AppendWork{Meta: &bl.meta, HardState: bl.hs, Sync: true})
}

// blankDone makes a blank replica start participating once its Meta and hard state are durable.
func (c *Core) blankDone(w *AppendWork) {
	if err := c.enter(*w.Meta, w.HardState); err != nil {
		panic("replica: " + err.Error())
	}
	c.election.reset()
	c.afterStep()
}
