package core

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/invariants"
	"holdfast/internal/raft/durable"
)

// Take returns the output accumulated since the last call, and clears it. The caller must perform
// the work in it.
func (c *Core) Take() Output {
	if invariants.Enabled {
		c.lease.assertJustified()
	}

	c.out.Reusable = c.reuse.take(c.passer.reusableUpTo())
	out := c.out
	c.out = Output{}

	// The work is timed from now on, so that a hung disk is noticed.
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
	for c.rawNode.HasReady() {
		ready := c.rawNode.Ready()
		c.memory.stampLoss(ready.Entries)
		c.buffer.classify(ready.Entries)
		c.stream.appended(ready.Entries)
		c.route(ready.Messages)
	}
	c.cascade.endCall()
	c.insync.release(c.buffer.durableUpTo(), c.outbox.send)

	// The checksums and the offer to buffer apply only to the entries of the current call.
	c.outbox.sums = checksums{}
	c.buffer.leaderOffered = false

	if c.confNeedsWrite {
		// Commit indexes are normally not synced, but the commit of a membership change is.
		// Otherwise the replica could depend on removed members again after a restart.
		c.confNeedsWrite = false
		c.out.Appends = append(c.out.Appends, AppendWork{
			HardState: c.rawNode.BasicStatus().HardState,
			Sync:      true,
			confIndex: c.confIndex,
		})
	}

	// Committed entries wait while the state machine is invalid or is being replaced.
	if !c.install.active && !c.install.needed {
		for _, work := range c.install.heldWork {
			c.out.Applies = append(c.out.Applies, work)
			c.install.pendingApplies++
		}
		c.install.heldWork = nil
	}
}

// route turns the messages of one Ready into work and outgoing messages.
func (c *Core) route(messages []raftpb.Message) {
	var votes []raftpb.Message
	for _, msg := range messages {
		// Messages may hold their own copies of the entries that collect has stamped.
		c.memory.stampLoss(msg.Entries)

		switch {
		case msg.To == raft.LocalAppendThread:
			work := c.appendWork(msg, votes)
			c.out.Appends = append(c.out.Appends, work)
			votes = nil
		case msg.To == raft.LocalApplyThread:
			// collect hands the work out, unless a snapshot has to be installed first.
			c.install.heldWork = append(c.install.heldWork, ApplyWork{Entries: msg.Entries, responses: msg.Responses})
		case msg.Type == raftpb.MsgSnap:
			c.install.send(msg.To)
		case msg.Type == raftpb.MsgVote:
			// Raft would send these while the term is still being written. Hold them until it
			// is durable. Otherwise a candidate that crashed and restarted in the previous term
			// could campaign again in the same term with a shorter log, and count the old
			// responses.
			c.election.attachCommit(&msg)
			votes = append(votes, msg)
		case msg.Type == raftpb.MsgPreVote:
			c.election.attachCommit(&msg)
			c.outbox.emit(msg)
		case msg.Type == raftpb.MsgApp:
			c.cascade.observe(&msg)
			c.outbox.thinProbe(&msg)
			if held := c.outbox.holdCommit(&msg); !held {
				c.buffer.offer(&msg)
				c.outbox.emit(msg)
			}
		default:
			c.outbox.emit(msg)
		}
	}

	if len(votes) > 0 {
		// This cannot happen: a campaign changes the hard state, so the Ready ends with a local
		// append message, which takes the vote requests.
		panic(fmt.Sprintf("replica: Raft requested votes in term %d without writing the term", c.state.term))
	}
}

// appendWork turns Raft's request for a write into a work item, and records the new end of the log.
// The vote requests in votes are sent once the work is done.
func (c *Core) appendWork(msg raftpb.Message, votes []raftpb.Message) AppendWork {
	work := AppendWork{Entries: msg.Entries, Sums: c.outbox.sums.Sums, responses: append(votes, msg.Responses...)}
	hardState := raftpb.HardState{Term: msg.Term, Vote: msg.Vote, Commit: msg.Commit}
	if !raft.IsEmptyHardState(hardState) {
		work.HardState = hardState
	}

	if msg.Snapshot != nil {
		meta := msg.Snapshot.Metadata
		work.Snapshot = &durable.SnapshotMeta{Index: meta.Index, Term: meta.Term, Conf: c.conf, ConfIndex: c.confIndex}
		c.lastIndex = meta.Index
		c.pair.lastChangeIndex = 0 // the log is emptied
		c.lastTerm = meta.Term
		c.install.resettingLog = true
	}

	if n := len(msg.Entries); n > 0 {
		work.Cached = c.memory.anyMemberLags()
		c.lastIndex = msg.Entries[n-1].Index
		c.lastTerm = msg.Entries[n-1].Term
		c.pair.trackChanges(msg.Entries)
		c.passer.appended(msg.Entries)
	}

	// Responses alone need no sync, because the data that they acknowledge is in this work item or
	// an earlier one.
	newTermOrVote := c.log.recordTermAndVote(work.HardState)
	work.Sync = newTermOrVote || len(msg.Entries) > 0 || msg.Snapshot != nil
	c.buffer.prepare(&work, newTermOrVote)
	return work
}

// AppendDone reports that work is done. Work items must be completed and reported in order.
func (c *Core) AppendDone(now int64, work *AppendWork) {
	c.now = now
	c.noticeStall()
	c.disk.recordWrite(now, work)
	if c.isBlank() {
		// The only write of a blank replica is the one with which it rejoins the group.
		c.finishRejoin(work)
		return
	}

	if work.PromiseBound != 0 {
		c.lease.boundRecorded(work.PromiseBound)
	}
	if work.Snapshot != nil {
		c.install.resettingLog = false
		c.memory.markStable(work.Snapshot.Term)
	}
	if n := len(work.Entries); n > 0 {
		c.memory.markStable(work.Entries[n-1].Term)
		c.passer.written()
	}
	c.buffer.appended(work)
	c.stableConfIndex = max(c.stableConfIndex, work.confIndex)

	// These votes and acknowledgements had to wait until what they vouch for was written.
	for _, msg := range work.responses {
		if msg.To != c.cfg.ID {
			c.outbox.send(msg)
			continue
		}
		c.stepOwn(msg)
	}
	c.afterStep()
}

// ApplyDone reports that work is done. Work items must be completed and reported in order.
func (c *Core) ApplyDone(now int64, work *ApplyWork) {
	c.now = now
	c.noticeStall()
	c.disk.applies.end(now)
	c.install.pendingApplies--

	for i := range work.Entries {
		entry := &work.Entries[i]
		if entry.Type != raftpb.EntryNormal {
			c.applyConf(entry)
		} else if entry.Term == c.state.term && c.isLeader() {
			// The entry is one of this leader's proposals, and no longer counts as in flight.
			c.proposedBytes -= min(c.proposedBytes, uint64(len(entry.Data)))
			c.flowControl.applied(now, uint64(len(entry.Data)))
			c.stream.appliedBytes += uint64(len(entry.Data))
		}
		c.applied = max(c.applied, entry.Index)
	}

	for _, msg := range work.responses {
		c.stepOwn(msg)
	}

	// A transfer may be waiting for just these entries, and need not wait for the next tick.
	c.tickTransfer()
	c.afterStep()
}

// applyConf applies a committed membership change, unless conf already contains it.
func (c *Core) applyConf(entry *raftpb.Entry) {
	if entry.Index <= c.confIndex {
		return
	}

	change, err := durable.DecodeConfChange(entry)
	if err != nil {
		panic(fmt.Sprintf("replica: entry %d: %v", entry.Index, err))
	}

	// A sync step only marks a member as in or out of sync, which Raft does not track.
	if id, out, ok := durable.DecodeSyncStep(change); ok {
		c.conf = c.conf.WithSyncStep(id, out)
	} else {
		result := c.rawNode.ApplyConfChange(change)
		c.conf = c.conf.WithChange(change, *result)
	}
	c.confIndex = entry.Index

	c.membersChanged()
	c.memory.forgetPeers()
}

// Conf returns the membership and the index of the last change in it.
func (c *Core) Conf() (durable.ConfState, uint64) { return c.conf, c.confIndex }

// lag caches the result of the last check by anyMemberLags, and the end of the log at that time.
type lag struct {
	checkedAt  int64
	lastIndex  uint64
	memberLags bool
}

// anyMemberLags reports whether a data member is missing entries that were logged half a second
// ago. If so, the log is kept in the page cache, for two reasons. The member is going to need those
// entries. Also, a restart of this replica reads the whole log, which could delay clients until the
// member has caught up.
func (mem *memory) anyMemberLags() bool {
	if mem.now-mem.lag.checkedAt >= 5*ackBroadcastInterval {
		found := slices.ContainsFunc(mem.members, func(id uint64) bool {
			return id != mem.cfg.ID && !mem.cfg.stateless(id) && mem.acked[id] < mem.lag.lastIndex
		})
		mem.lag = lag{checkedAt: mem.now, lastIndex: mem.lastIndex, memberLags: found}
	}
	return mem.lag.memberLags
}
