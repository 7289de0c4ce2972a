package core

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// Take returns the output accumulated since the last call.
func (c *Core) Take() Output {
	c.out.Reusable = c.reuse.take()
	out := c.out
	c.out = Output{}
	c.disk.appends.begin(c.now, len(out.Appends))
	c.disk.applies.begin(c.now, len(out.Applies))
	return out
}

// Recycle gives the Core an empty slice to use for the Messages of the next Output.
func (c *Core) Recycle(msgs []raftpb.Message) {
	if c.out.Messages == nil {
		c.out.Messages = msgs
	}
}

// collect converts Raft's Ready into output.
func (c *Core) collect() {
	for c.rn.HasReady() {
		rd := c.rn.Ready()
		var votes []raftpb.Message
		c.memory.stampLoss(rd.Entries)
		c.buffer.classify(rd.Entries)
		for _, m := range rd.Messages {
			c.memory.stampLoss(m.Entries)
			switch {
			case m.To == raft.LocalAppendThread:
				c.out.Appends = append(c.out.Appends, c.appendWork(m, votes))
				votes = nil
			case m.To == raft.LocalApplyThread:
				c.install.heldWork = append(c.install.heldWork, ApplyWork{Entries: m.Entries, responses: m.Responses})
			case m.Type == raftpb.MsgSnap:
				c.install.send(m.To)
			case m.Type == raftpb.MsgVote:
				// Raft would send these while the term is still being written. Hold them until it
				// is durable. Otherwise a candidate that crashed and restarted in the previous term
				// could campaign again in the same term with a shorter log, and count the old
				// responses.
				c.election.attachCommit(&m)
				votes = append(votes, m)
			default:
				if m.Type == raftpb.MsgPreVote {
					c.election.attachCommit(&m)
				}
				if m.Type == raftpb.MsgApp && c.outbox.holdCommit(&m) {
					continue
				}
				if m.Type == raftpb.MsgApp {
					c.buffer.offer(&m)
				}
				c.outbox.emit(m)
			}
		}
		if len(votes) > 0 {
			// This cannot happen: a campaign changes the hard state, so the Ready ends with a local
			// append message, which takes the vote requests.
			panic(fmt.Sprintf("replica: Raft requested votes in term %d without writing the term", c.state.term))
		}
	}
	c.insync.release(c.buffer.durableUpTo(), c.outbox.send)
	c.outbox.sums = checksums{}
	c.buffer.offered = false
	if c.confWrite {
		// Commit indexes are normally not synced, but the commit of a membership change is.
		// Otherwise the replica could depend on removed members again after a restart.
		c.confWrite = false
		c.out.Appends = append(c.out.Appends, AppendWork{HardState: c.rn.BasicStatus().HardState, Sync: true, conf: c.confIndex})
	}
	if !c.install.active && !c.install.needed {
		for _, w := range c.install.heldWork {
			c.out.Applies = append(c.out.Applies, w)
			c.install.pendingApplies++
		}
		c.install.heldWork = nil
	}
}

func (c *Core) appendWork(m raftpb.Message, votes []raftpb.Message) AppendWork {
	w := AppendWork{Entries: m.Entries, Sums: c.outbox.sums.Sums, responses: append(votes, m.Responses...)}
	if hs := (raftpb.HardState{Term: m.Term, Vote: m.Vote, Commit: m.Commit}); !raft.IsEmptyHardState(hs) {
		w.HardState = hs
	}
	if m.Snapshot != nil {
		meta := m.Snapshot.Metadata
		w.Snapshot = &durable.SnapshotMeta{Index: meta.Index, Term: meta.Term, Conf: c.conf, ConfIndex: c.confIndex}
		c.last = meta.Index
		c.pair.lastChangeIndex = 0
		c.lastTerm = meta.Term
		c.install.resetting = true
	}
	if n := len(m.Entries); n > 0 {
		w.Cached = c.anyMemberLags()
		c.last = m.Entries[n-1].Index
		c.lastTerm = m.Entries[n-1].Term
		c.pair.trackChanges(m.Entries)
	}
	// Responses alone need no sync, because the data that they acknowledge is in this work item or
	// an earlier one.
	matters := c.hardStateMatters(w.HardState)
	w.Sync = matters || len(m.Entries) > 0 || m.Snapshot != nil
	c.buffer.prepare(&w, matters)
	return w
}

// hardStateMatters reports whether hs changes more than the commit index.
func (mb *member) hardStateMatters(hs raftpb.HardState) bool {
	if raft.IsEmptyHardState(hs) || (hs.Term == mb.log.hs.Term && hs.Vote == mb.log.hs.Vote) {
		return false
	}
	mb.log.hs = hs
	return true
}

// AppendDone reports that w is done. Work items must be completed and reported in order.
func (c *Core) AppendDone(now int64, w *AppendWork) {
	c.now = now
	c.disk.recordWrite(now, w.Buffered)
	if c.rn == nil {
		c.blankDone(w)
		return
	}
	if w.Snapshot != nil {
		c.install.resetting = false
		c.markStable(w.Snapshot.Term)
	}
	if n := len(w.Entries); n > 0 {
		c.markStable(w.Entries[n-1].Term)
	}
	c.buffer.appended(w)
	c.confStable = max(c.confStable, w.conf)
	for _, m := range w.responses {
		if m.To != c.cfg.ID {
			c.outbox.send(m)
			continue
		}
		c.stepOwn(m)
	}
	c.afterStep()
}

// ApplyDone reports that w is done. Work items must be completed and reported in order.
func (c *Core) ApplyDone(now int64, w *ApplyWork) {
	c.now = now
	c.disk.applies.end(now)
	c.install.pendingApplies--
	for i := range w.Entries {
		e := &w.Entries[i]
		if e.Type != raftpb.EntryNormal {
			c.applyConf(e)
		} else if e.Term == c.state.term && c.state.role == raft.StateLeader {
			c.proposedBytes -= min(c.proposedBytes, uint64(len(e.Data)))
			c.flowControl.applied(now, uint64(len(e.Data)))
		}
		c.applied = max(c.applied, e.Index)
	}
	for _, m := range w.responses {
		c.stepOwn(m)
	}
	c.tickTransfer()
	c.afterStep()
}

// applyConf applies a committed membership change, unless conf already contains it.
func (c *Core) applyConf(e *raftpb.Entry) {
	if e.Index <= c.confIndex {
		return
	}
	cc, err := durable.DecodeConfChange(e)
	if err != nil {
		panic(fmt.Sprintf("replica: entry %d: %v", e.Index, err))
	}
	if id, out, ok := durable.SyncStep(cc); ok {
		c.conf = c.conf.WithSyncStep(id, out)
		c.confIndex = e.Index
	} else {
		c.conf = c.conf.WithChange(cc, *c.rn.ApplyConfChange(cc))
		c.confIndex = e.Index
	}
	c.setMembers()
	c.forgetPeers()
}

// Conf returns the membership and the index of the last change in it.
func (c *Core) Conf() (durable.ConfState, uint64) { return c.conf, c.confIndex }

// lag caches the result of the last check by anyMemberLags, and the end of the log at that time.
type lag struct {
	at    int64
	last  uint64
	found bool
}

// anyMemberLags reports whether a data member is missing entries that were logged half a second
// ago. If so, the log is kept in the page cache, for two reasons. The member is going to need those
// entries. Also, a restart of this replica reads the whole log, which could delay clients until the
// member has caught up.
func (c *Core) anyMemberLags() bool {
	if c.now-c.lag.at >= 5*ackBroadcastInterval {
		c.lag = lag{c.now, c.last, slices.ContainsFunc(c.members, func(id uint64) bool {
			return id != c.cfg.ID && !c.stateless(id) && c.memory.acked[id] < c.lag.last
		})}
	}
	return c.lag.found
}
