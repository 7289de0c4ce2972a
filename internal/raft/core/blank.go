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

	nonce        uint64
	membersHash  uint64 // hash of the configured members
	replies      map[uint64]probeReply
	majorityLost bool  // a majority has lost its state
	nextProbeAt  int64 // time of the next round of probes
	rejoining    bool  // the Meta is being written
	meta         durable.Meta
	hardState    raftpb.HardState
	warned       bool
}

// probeReply is a reply to a probe. recovering means that the sender has lost its disk or was
// rolled back, and has not yet recovered the entries it may have acknowledged.
type probeReply struct {
	term, lastIndex uint64
	recovering      bool
}

// intact reports whether the sender still has all of its state. Members start in term 1.
func (r probeReply) intact() bool { return r.term > 0 && !r.recovering }

// blankRetry is how long, in ns, a blank replica waits before probing again if too few members are
// intact. Files may reappear when their node restarts.
const blankRetry = int64(time.Second)

// onTick probes the members that have not replied.
func (bl *blank) onTick() {
	if bl.rejoining {
		return
	}

	// Too few members had their state. Their files may reappear, so all are asked again now and
	// then.
	if bl.majorityLost {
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
			Type:    MsgProbe,
			From:    bl.cfg.ID,
			To:      id,
			LogTerm: bl.membersHash, // lets the receiver check that it has the same initial members
			Context: encodeNonce(bl.nonce),
		})
	}
}

// answerProbe replies to a blank replica's probe with this replica's term and last index. It uses
// Raft's in-memory values, which are at least those on disk and cover everything this replica ever
// acknowledged. That does not hold for a replica that is itself recovering, so such a replica never
// reports its log as empty.
func (bl *blank) answerProbe(msg *raftpb.Message) {
	if _, ok := decodeNonce(msg.Context); !ok {
		return
	}
	if !bl.isBlank() && !bl.hasInitialMembers() {
		// The initial members may no longer know everything, so a lost member must be replaced by a
		// new member.
		return
	}

	// In a probe and its reply, LogTerm carries the hash of the sender's initial members.
	members := hashMembers(bl.cfg.Peers)
	if msg.LogTerm != members {
		bl.warnMembers(msg.From)
		return
	}

	reply := raftpb.Message{Type: MsgProbeReply, From: bl.cfg.ID, To: msg.From, LogTerm: members, Context: msg.Context}
	if !bl.isBlank() {
		reply.Term = bl.state.term
		reply.Index = bl.lastIndex
		reply.Reject = bl.recoverTerm != 0 // in a reply, Reject means "recovering"
		if reply.Reject {
			reply.Index = max(reply.Index, 1)
		}
	}
	bl.out.Messages = append(bl.out.Messages, reply)
}

// hasInitialMembers reports whether the group is certain to be in its initial configuration.
func (bl *blank) hasInitialMembers() bool {
	return !bl.conf.Joint() && slices.Equal(bl.members, bl.cfg.Peers) && !bl.membersMayHaveChanged()
}

// membersMayHaveChanged reports whether the log contains an unapplied membership change. Such a
// change may be committed, and may have removed this replica without its knowledge.
func (bl *blank) membersMayHaveChanged() bool {
	log := bl.cfg.Log
	firstUnapplied := max(bl.applied+1, log.FirstIndex())

	changed := false
	err := durable.ScanChanges(log, firstUnapplied, log.LastIndex(), func(entry *raftpb.Entry) error {
		change, err := durable.DecodeConfChange(entry)
		if err != nil {
			return err
		}
		// A sync step is encoded as a membership change, but only marks a member as in or out of
		// sync.
		if _, _, isSyncStep := durable.DecodeSyncStep(change); !isSyncStep {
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

// warnMembers logs, once, that another replica has different initial members.
func (bl *blank) warnMembers(from uint64) {
	if !bl.warned {
		bl.warned = true
		bl.cfg.Logger.Error(
			"another replica is configured with different members; all replicas must have the same members",
			"peer", from, "members", bl.cfg.Peers)
	}
}

// stepProbeReply records a reply to this replica's probe, and rejoins the group if it can.
func (bl *blank) stepProbeReply(msg *raftpb.Message) {
	if !bl.isBlank() || bl.rejoining {
		return
	}

	// A reply to a probe from before this start may describe an outdated state.
	if nonce, ok := decodeNonce(msg.Context); !ok || nonce != bl.nonce {
		return
	}

	// LogTerm carries the hash of the sender's initial members.
	if msg.LogTerm != bl.membersHash {
		bl.warnMembers(msg.From)
		return
	}

	if bl.replies == nil {
		bl.replies = make(map[uint64]probeReply)
	}
	bl.replies[msg.From] = probeReply{term: msg.Term, lastIndex: msg.Index, recovering: msg.Reject}
	bl.tryRejoin()
}

// tryRejoin requests the write with which a blank replica rejoins the group, once every other
// member has replied to its probe. It refuses if a majority has lost its state, because an entry
// that only those members stored would be lost. Core.finishRejoin continues after the write.
func (bl *blank) tryRejoin() {
	var term, last uint64
	notIntact := 1 // this replica
	for _, id := range bl.cfg.Peers {
		if id == bl.cfg.ID {
			continue
		}
		reply, ok := bl.replies[id]
		if !ok {
			return
		}
		term = max(term, reply.term)
		last = max(last, reply.lastIndex)
		if !reply.intact() {
			notIntact++
		}
	}

	majorityLost := 2*notIntact > len(bl.cfg.Peers)
	if majorityLost {
		if !bl.majorityLost {
			bl.majorityLost = true
			bl.nextProbeAt = bl.now + blankRetry
			bl.cfg.Logger.Error("the files of this copy are missing, and most other copies are also missing or still "+
				"recovering; not participating, because acknowledged data would be lost",
				"members", len(bl.cfg.Peers), "without", notIntact)
		}
		return
	}

	// Before it lost its files, this replica may have voted in any term up to term. Record a vote
	// for itself in term+1, so that it cannot vote for another member there.
	bl.rejoining = true
	bl.hardState = raftpb.HardState{Term: term + 1, Vote: bl.cfg.ID}
	bl.meta = durable.Meta{Conf: durable.ConfState{Voters: bl.cfg.Peers}, Files: bl.cfg.Files}
	if last > 0 {
		// It may also have acknowledged entries, so it must not vote until it has caught up. If all
		// logs are empty, nothing can have been committed.
		bl.meta.Recover = term + 1
	}

	bl.cfg.Logger.Warn("replica is rejoining after losing its files",
		"term", term+1, "recover", bl.meta.Recover, "members_without_files", notIntact)
	bl.out.Appends = append(bl.out.Appends, AppendWork{Meta: &bl.meta, HardState: bl.hardState, Sync: true})
}

// finishRejoin makes a blank replica start participating once its Meta and hard state are durable.
func (c *Core) finishRejoin(work *AppendWork) {
	if err := c.startRaft(*work.Meta, work.HardState); err != nil {
		panic("replica: " + err.Error())
	}

	c.election.resetTimer()
	c.afterStep()
}
