package core

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// buffering decides which entries are acknowledged from the page cache, and has them flushed
// (DESIGN.md, "Buffered entries").
type buffering struct {
	*member
	insync *insync
	pair   *pairTracker

	// wanted is set by SetBuffering.
	wanted bool
	plan   bufferPlan
	// leaderOffered means that the MsgApp being processed allows its entries to be buffered.
	leaderOffered bool

	// writtenIndex is the last index in the log. If dirty is set, only the entries up to
	// flushedIndex are known to be durable. If flushing is set, the flush in progress covers those
	// up to flushingIndex.
	writtenIndex, flushedIndex, flushingIndex uint64
	dirty, flushing                           bool
	// markedInMeta means that Meta.Buffering is set, or is about to be. lastBufferedAt is the time
	// of the last buffered append.
	markedInMeta   bool
	lastBufferedAt int64
}

// bufferPlan holds a leader's decisions about the entries of its term. The fields are indexes.
type bufferPlan struct {
	// lastBuffered is the last entry that may be buffered, and lastStrict is the last that may not.
	lastBuffered, lastStrict uint64
	// lastBarrier is the last of Raft's own entries, which make the members stop buffering.
	lastBarrier uint64
	// lastChange is the last membership change, or the term's first entry. proofIndex is the first
	// entry that was proposed after lastChange had been applied, or 0.
	lastChange, proofIndex uint64
}

const (
	// mayBuffer, in the Vote of a MsgApp, allows the receiver to buffer the entries. Raft does not
	// use that field there.
	mayBuffer = 1
	// settleAfter is how long after its last buffered append a member records that it has nothing
	// to lose. Each record, and the next buffered append, cost a few flushes.
	settleAfter = int64(5 * time.Second)
)

// SetBuffering sets whether this replica may acknowledge entries that are not durable yet and, as
// the leader, lets the others do so. A follower buffers only if its own setting agrees, so a leader
// with an outdated setting cannot overrule it. See Config.MayBuffer.
func (c *Core) SetBuffering(now int64, on bool) {
	c.now = now
	c.buffer.wanted = on
	if !c.isBlank() && c.isLeader() {
		c.buffer.endIfUnsafe()
		c.afterStep()
	}
}

// possible reports whether this replica is the leader, SetBuffering is on, and buffering is safe.
// It is safe only while the membership is stable, at least two voters store data, and all voters
// are healthy. The power failure of any minority then leaves a majority that has forgotten nothing.
func (b *buffering) possible() bool {
	if !b.wanted || !b.isLeader() {
		return false
	}

	voters := b.voters[0]
	dataVoters := len(voters) - len(b.witnesses)
	membersChanging := len(voters) < len(b.members) || b.conf.Joint() || b.pair.isDroppingPartner()
	if dataVoters < 2 || membersChanging {
		return false
	}
	outOfSync := len(b.witnesses) > 0 && len(b.insync.outOfSyncVoters()) > 0
	if outOfSync {
		return false
	}

	for _, id := range voters {
		if id != b.cfg.ID && !b.isHealthyFollower(b.peers[id]) {
			return false
		}
	}
	return true
}

// isHealthyFollower reports whether a peer, which may be nil, is up and has reported in this term
// that it is healthy.
func (b *buffering) isHealthyFollower(peer *peer) bool {
	if !b.isActive(peer) || peer.blank {
		return false
	}
	reportedInTerm := peer.echoedBeatAt != 0
	return reportedInTerm && peer.report.healthy()
}

// classify decides which of the entries that this leader has just appended may be buffered, and
// records the decisions in b.plan. The other entries are strict: a member must flush them before it
// acknowledges them.
func (b *buffering) classify(entries []raftpb.Entry) {
	if len(entries) == 0 || !b.isLeader() {
		return
	}

	plan := &b.plan
	allowed := b.possible() && b.cfg.MayBuffer != nil
	for i := range entries {
		entry := &entries[i]

		// A membership change or the term's first entry suspends buffering. Buffering resumes once
		// the proof has been applied. The proof is the first entry that is proposed after the
		// suspending entry has been applied.
		suspends := entry.Type != raftpb.EntryNormal || entry.Index <= plan.lastChange
		switch {
		case suspends:
			plan.lastChange = max(plan.lastChange, entry.Index)
			plan.proofIndex = 0
		case plan.proofIndex == 0 && b.applied >= plan.lastChange:
			plan.proofIndex = entry.Index
		}

		// The message with the proof carried the commit of the change. Once the proof is committed,
		// every possible leader therefore knows which voters may have buffered entries.
		votersKnown := plan.proofIndex != 0 && b.applied >= plan.proofIndex
		switch {
		case isBarrier(*entry):
			plan.lastStrict = entry.Index
			plan.lastBarrier = entry.Index
		case allowed && votersKnown && b.cfg.MayBuffer(entry.Data):
			plan.lastBuffered = entry.Index
		default:
			plan.lastStrict = entry.Index
		}
	}
}

// isBarrier reports whether an entry is a membership change or empty.
func isBarrier(e raftpb.Entry) bool { return e.Type != raftpb.EntryNormal || len(e.Data) == 0 }

// allows reports whether this leader lets entries be buffered, which requires that all of them
// follow the last entry that must be flushed.
func (b *buffering) allows(entries []raftpb.Entry) bool {
	return len(entries) > 0 && b.isLeader() && entries[0].Index > b.plan.lastStrict
}

// offer marks an outgoing MsgApp whose entries may be buffered. The mark travels in Vote, which
// Raft does not use there. A witness always flushes, so it gets none.
func (b *buffering) offer(msg *raftpb.Message) {
	if msg.Term == b.state.term && b.allows(msg.Entries) && !durable.IsWitness(msg.To) {
		msg.Vote = mayBuffer
	}
}

// endIfUnsafe proposes a barrier if entries were buffered since the last barrier and buffering is
// no longer possible. A barrier is an empty entry, which makes each member flush its whole log.
func (b *buffering) endIfUnsafe() {
	if b.plan.lastBuffered > b.plan.lastBarrier && !b.possible() {
		_ = b.rawNode.Propose(nil) // the next tick tries again
	}
}

// atRisk reports whether this leader has acknowledged, or would acknowledge, entries that are not
// known to be durable on a majority.
func (b *buffering) atRisk() bool {
	if b.possible() {
		return true
	}
	if !b.isLeader() || b.plan.lastBuffered == 0 {
		return false
	}

	// Buffered entries are durable once a barrier that follows them has been applied.
	barrierApplied := b.plan.lastBarrier >= b.plan.lastBuffered && b.applied >= b.plan.lastBarrier
	return !barrierApplied
}

// prepare sets work.Buffered if the write need only reach the page cache, or work.Settle if the
// write ends buffering. newTermOrVote means that work changes the term or the vote, which must
// never be buffered.
func (b *buffering) prepare(work *AppendWork, newTermOrVote bool) {
	onlyEntries := len(work.Entries) > 0 && !newTermOrVote && work.Snapshot == nil
	// A follower buffers if the leader's message allows it. A leader consults its own plan.
	acceptsOffer := b.leaderOffered && b.wanted
	permitted := acceptsOffer || b.allows(work.Entries)

	switch {
	case onlyEntries && permitted:
		work.Buffered = true
		b.markedInMeta = true
		b.lastBufferedAt = b.now
	case b.markedInMeta && slices.ContainsFunc(work.Entries, isBarrier):
		// A membership change or an empty entry ends buffering, so the whole log is made durable.
		work.Settle = true
		b.markedInMeta = false
	}
}

// onTick requests that the log be flushed and Meta.Buffering be cleared, once no append has been
// buffered for settleAfter. A later reboot then does not count as a loss of entries.
func (b *buffering) onTick() {
	if b.markedInMeta && b.now-b.lastBufferedAt >= settleAfter {
		b.markedInMeta = false
		b.out.Appends = append(b.out.Appends, AppendWork{Sync: true, Settle: true})
	}
}

// appended records a completed write to the log, and requests a flush if it was buffered.
func (b *buffering) appended(work *AppendWork) {
	if len(work.Entries) == 0 {
		return
	}

	if work.Buffered && !b.dirty {
		// The log was durable up to this write.
		b.flushedIndex = work.Entries[0].Index - 1
	}
	b.writtenIndex = work.Entries[len(work.Entries)-1].Index
	// A write that is not buffered makes all earlier entries durable too.
	b.dirty = work.Buffered
	if !work.Buffered {
		b.flushingIndex = 0 // the entries that the flush covers may have been replaced
	}

	b.flush()
}

// flush requests a flush if one is needed and none is in progress.
func (b *buffering) flush() {
	if b.dirty && !b.flushing {
		b.flushing = true
		b.flushingIndex = b.writtenIndex
		b.out.Flush = true
		b.disk.flushes.begin(b.now, 1 /* items */)
	}
}

// FlushDone reports that the flush that Output.Flush requested is done.
func (c *Core) FlushDone(now int64) {
	c.now = now
	c.noticeStall()
	c.disk.recordFlush(now)

	buffer := &c.buffer
	buffer.flushing = false
	buffer.flushedIndex = max(buffer.flushedIndex, buffer.flushingIndex)
	buffer.dirty = buffer.dirty && buffer.flushedIndex < buffer.writtenIndex

	// Entries that were written during the flush need another.
	buffer.flush()
	c.afterStep()
}

// durableUpTo returns an index beyond which this replica's log may not be durable.
func (b *buffering) durableUpTo() uint64 {
	if b.dirty {
		return b.flushedIndex
	}
	return b.lastIndex
}
