package core

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3"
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
	// offered means that the MsgApp being processed allows its entries to be buffered.
	offered bool

	// written is the last index in the log. If dirty is set, only the entries up to flushed are
	// known to be durable. If flushing is set, the flush in progress covers those up to target.
	written, flushed, target uint64
	dirty, flushing          bool
	// marked means that Meta.Buffering is set, or is about to be. usedAt is the time of the last
	// buffered append.
	marked bool
	usedAt int64
}

// bufferPlan holds a leader's decisions about the entries of its term. The fields are indexes.
type bufferPlan struct {
	// buffered is the last entry that may be buffered, and strict is the last that may not.
	buffered, strict uint64
	// barrier is the last of Raft's own entries, which make the members stop buffering.
	barrier uint64
	// change is the last membership change, or the term's first entry. proof is the first entry
	// that was proposed after change had been applied, or 0.
	change, proof uint64
}

const (
	// mayBuffer, in the Vote of a MsgApp, allows the receiver to buffer the entries. Raft does not
	// use that field there.
	mayBuffer = 1
	// settleAfter is how long after its last buffered append a member records that it has nothing
	// to lose. Each record, and the next buffered append, cost a few flushes.
	settleAfter = int64(5 * time.Second)
)

// SetBuffering sets whether this replica may acknowledge entries that are not durable yet, and as
// the leader lets the others do so. A leader with an outdated setting thus cannot overrule them.
// See Config.MayBuffer.
func (c *Core) SetBuffering(now int64, on bool) {
	c.now = now
	c.buffer.wanted = on
	if c.rn != nil && c.state.role == raft.StateLeader {
		c.buffer.endIfUnsafe()
		c.afterStep()
	}
}

// possible reports whether this leader wants buffering and the group can afford it. That needs all
// voters, so that the power failure of any minority leaves a majority that has forgotten nothing.
func (b *buffering) possible() bool {
	voters := b.voters[0]
	if !b.wanted || b.state.role != raft.StateLeader || len(voters)-len(b.witnesses) < 2 || len(voters) < len(b.members) || b.conf.Joint() || b.pair.droppedVoter != 0 {
		return false
	}
	if len(b.witnesses) > 0 && len(b.insync.outNow()) > 0 {
		return false
	}
	healthy := 0
	for _, id := range voters {
		p := b.peers[id]
		if id == b.cfg.ID || (p != nil && !p.gone && !p.blank && p.echo != 0 && b.now-p.lastSeen < b.electionTimeout() && p.report.flags&^flagsMild == 0) {
			healthy++
		}
	}
	return healthy == len(voters)
}

// classify decides about the entries that this leader has just appended.
func (b *buffering) classify(entries []raftpb.Entry) {
	if len(entries) == 0 || b.state.role != raft.StateLeader {
		return
	}
	p := &b.plan
	allowed := b.possible() && b.cfg.MayBuffer != nil
	for i := range entries {
		e := &entries[i]
		switch {
		case e.Type != raftpb.EntryNormal || e.Index <= p.change:
			p.change = max(p.change, e.Index)
			p.proof = 0
		case p.proof == 0 && b.applied >= p.change:
			p.proof = e.Index
		}
		switch {
		case raftsOwn(*e):
			p.strict = e.Index
			p.barrier = e.Index
		case allowed && p.proof != 0 && b.applied >= p.proof && b.cfg.MayBuffer(e.Data):
			p.buffered = e.Index
		default:
			p.strict = e.Index
		}
	}
}

func raftsOwn(e raftpb.Entry) bool { return e.Type != raftpb.EntryNormal || len(e.Data) == 0 }

// allows reports whether this leader lets entries be buffered.
func (b *buffering) allows(entries []raftpb.Entry) bool {
	return len(entries) > 0 && b.state.role == raft.StateLeader && entries[0].Index > b.plan.strict
}

// offer marks an outgoing MsgApp whose entries may be buffered.
func (b *buffering) offer(m *raftpb.Message) {
	if m.Term == b.state.term && b.allows(m.Entries) && !durable.IsWitness(m.To) {
		m.Vote = mayBuffer
	}
}

// endIfUnsafe proposes a barrier, an empty entry, once entries may no longer be buffered.
func (b *buffering) endIfUnsafe() {
	if b.plan.buffered > b.plan.barrier && !b.possible() {
		_ = b.rn.Propose(nil) // the next tick tries again
	}
}

// atRisk reports whether this leader has acknowledged, or would acknowledge, entries that are not
// known to be durable on a majority.
func (b *buffering) atRisk() bool {
	p := &b.plan
	return b.possible() || (b.state.role == raft.StateLeader && p.buffered > 0 && (p.barrier < p.buffered || b.applied < p.barrier))
}

// prepare sets the fields of w that concern buffering. votes means that w must be durable for its
// hard state.
func (b *buffering) prepare(w *AppendWork, votes bool) {
	switch {
	case len(w.Entries) > 0 && !votes && w.Snapshot == nil && ((b.offered && b.wanted) || b.allows(w.Entries)):
		w.Buffered = true
		b.marked = true
		b.usedAt = b.now
	case b.marked && slices.ContainsFunc(w.Entries, raftsOwn):
		w.Settle = true
		b.marked = false
	}
}

// onTick ends buffering on a member that has had no use for it for a while.
func (b *buffering) onTick() {
	if b.marked && b.now-b.usedAt >= settleAfter {
		b.marked = false
		b.out.Appends = append(b.out.Appends, AppendWork{Sync: true, Settle: true})
	}
}

// appended records that w is done.
func (b *buffering) appended(w *AppendWork) {
	if len(w.Entries) == 0 {
		return
	}
	if w.Buffered && !b.dirty {
		b.flushed = w.Entries[0].Index - 1
	}
	b.written = w.Entries[len(w.Entries)-1].Index
	b.dirty = w.Buffered
	if !w.Buffered {
		b.target = 0 // the entries that the flush covers may have been replaced
	}
	b.flush()
}

// flush requests a flush if one is needed and none is in progress.
func (b *buffering) flush() {
	if b.dirty && !b.flushing {
		b.flushing = true
		b.target = b.written
		b.out.Flush = true
		b.disk.flushes.begin(b.now, 1)
	}
}

// FlushDone reports that the flush that Output.Flush requested is done.
func (c *Core) FlushDone(now int64) {
	c.now = now
	c.disk.recordFlush(now)
	b := &c.buffer
	b.flushing = false
	b.flushed = max(b.flushed, b.target)
	b.dirty = b.dirty && b.flushed < b.written
	b.flush()
	c.afterStep()
}

// durableUpTo returns an index beyond which this replica's log may not be durable.
func (b *buffering) durableUpTo() uint64 {
	if b.dirty {
		return b.flushed
	}
	return b.last
}
