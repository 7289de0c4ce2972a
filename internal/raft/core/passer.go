package core

import (
	"math"
	"slices"
	"sort"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/transport"
)

// passer is a follower's part in a cascade (see cascade). It passes entries on when the leader
// orders it to, and puts the entries that reach it on different paths back in order.
type passer struct {
	*member
	install *install
	reuse   *reuse

	// unwritten holds the entries of the pending appends, oldest first. Raft does not give access
	// to them, and the log does not have them yet.
	unwritten [][]raftpb.Entry

	// waiting holds the messages that need entries which have not arrived, sorted by the last of
	// those. waitingBytes is the size of their own entries.
	waiting      []raftpb.Message
	waitingBytes uint64
	// progressAt is the last time at which nothing was waiting or the log grew, to progressIndex.
	progressAt    int64
	progressIndex uint64

	lent loan
}

// loan describes the entries that the transport may still be reading because they were passed on.
type loan struct {
	// join is that of the orders. Nothing but this member sends their receiver these entries, so
	// its acknowledgment shows that they have been read.
	join uint64
	// passedIndex is the last entry that was passed on, at passedAt, and ackedIndex the last that
	// the receiver has acknowledged.
	passedIndex, ackedIndex uint64
	passedAt                int64
}

const (
	// mayBeEarly, in the RejectHint of a MsgApp, asks the receiver to wait for the entries before
	// the message instead of rejecting it. Raft does not use that field there.
	mayBeEarly = 1
	// maxWaiting bounds the waiting messages. Each message in flight may have an order.
	maxWaiting = 4 * maxInflightMessages
	// waitTimeouts is for how many of the chain's timeouts messages wait for a log that does not
	// grow. By then the leader has normally noticed the loss by itself.
	waitTimeouts = 3
)

// appended records the entries of an AppendWork that is handed out. There must be some.
func (p *passer) appended(entries []raftpb.Entry) { p.unwritten = append(p.unwritten, entries) }

// written records that the oldest AppendWork with entries is done.
func (p *passer) written() {
	p.unwritten[0] = nil // lets the garbage collector free the data
	p.unwritten = p.unwritten[1:]
}

// reset forgets the messages and orders of a leader.
func (p *passer) reset() {
	p.dropWaiting()
	p.endLoan()
}

func (p *passer) dropWaiting() {
	p.waiting = nil
	p.waitingBytes = 0
}

// endLoan leaves the entries that were passed on to the garbage collector, because no
// acknowledgment will show when the transport has finished with them.
func (p *passer) endLoan() {
	if p.lent.passedIndex > p.lent.ackedIndex {
		p.reuse.excludeExisting()
	}
	p.lent = loan{}
}

// reusableUpTo returns the last index whose memory is not needed for passing it on.
func (p *passer) reusableUpTo() uint64 {
	if p.lent.passedIndex > p.lent.ackedIndex {
		return p.lent.ackedIndex
	}
	return math.MaxUint64
}

// tickPasser ends a wait for entries that do not come. Raft then rejects the first MsgApp that was
// waiting, so its own repair of lost messages works whatever the leader makes of its chain.
func (c *Core) tickPasser() {
	abandoned := c.passer.onTick()
	isAppend := func(msg raftpb.Message) bool { return msg.Type == raftpb.MsgApp }
	if first := slices.IndexFunc(abandoned, isAppend); first >= 0 {
		c.stepLate(abandoned[first])
	}
}

// onTick frees the memory that a cascade has left behind. It returns the messages that have waited
// for too long.
func (p *passer) onTick() (abandoned []raftpb.Message) {
	timeout := waitTimeouts * p.chainTimeout()
	if p.now-p.lent.passedAt > timeout {
		p.endLoan()
	}

	if len(p.waiting) == 0 || p.lastIndex != p.progressIndex {
		p.progressAt = p.now
		p.progressIndex = p.lastIndex
	}
	if p.now-p.progressAt > timeout {
		abandoned = p.waiting
		p.dropWaiting()
	}
	return abandoned
}

// follows reports whether this replica follows the given leader in the given term.
func (p *passer) follows(leader, term uint64) bool {
	return p.state.role == raft.StateFollower && leader != 0 && leader == p.state.lead && term == p.state.term
}

// neededIndex returns the entry that must have arrived before a MsgApp or a MsgPassOn is processed.
func neededIndex(msg *raftpb.Message) uint64 {
	if msg.Type == transport.MsgPassOn {
		return msg.RejectHint
	}
	return msg.Index
}

// hold makes a MsgApp or a MsgPassOn wait for its entries, and reports whether it does. It refuses
// if too much is waiting already.
func (p *passer) hold(msg *raftpb.Message) bool {
	needed := neededIndex(msg)
	if needed <= p.lastIndex || !p.follows(msg.From, msg.Term) {
		return false
	}
	if len(p.waiting) >= maxWaiting || p.waitingBytes >= p.cfg.InflightBytes/2 {
		return false
	}

	at := sort.Search(len(p.waiting), func(i int) bool { return neededIndex(&p.waiting[i]) > needed })
	p.waiting = slices.Insert(p.waiting, at, *msg)
	p.waitingBytes += payloadBytes(msg.Entries)
	return true
}

// nextReady removes and returns a waiting message whose entries have arrived, if there is one.
func (p *passer) nextReady() (msg raftpb.Message, ok bool) {
	if len(p.waiting) == 0 || neededIndex(&p.waiting[0]) > p.lastIndex {
		return msg, false
	}

	msg = p.waiting[0]
	p.waiting[0] = raftpb.Message{}
	p.waiting = p.waiting[1:]
	p.waitingBytes -= payloadBytes(msg.Entries)
	return msg, true
}

func payloadBytes(entries []raftpb.Entry) (bytes uint64) {
	for i := range entries {
		bytes += uint64(len(entries[i].Data))
	}
	return bytes
}

// Waiting returns the size of the entries that Step has been given, and that are waiting for those
// which follow the entry at lastIndex. They are in no AppendWork yet.
func (c *Core) Waiting() (bytes, lastIndex uint64) { return c.passer.waitingBytes, c.lastIndex }

// passOn carries out a MsgPassOn. An order that cannot be carried out is dropped, as a network
// would drop the entries.
func (p *passer) passOn(msg *raftpb.Message) {
	details, ok := decodeOrder(msg.Context)
	if !ok || !p.follows(msg.From, msg.Term) || p.install.incoming() || !p.cfg.validSender(details.to) {
		return
	}

	last := msg.RejectHint
	entries := p.entries(msg.Index+1, last, msg.Term)
	if len(entries) == 0 {
		return
	}

	// If entries are sent twice, an acknowledgment could be for either message.
	if details.join == 0 || details.join != p.lent.join || msg.Index < p.lent.passedIndex {
		p.reuse.excludeExisting()
	}
	p.lent = loan{join: details.join, passedIndex: last, ackedIndex: details.acked, passedAt: p.now}

	passed := *msg
	passed.Type = transport.MsgPassed
	passed.From = p.cfg.ID
	passed.To = details.to
	passed.RejectHint = msg.From
	passed.Entries = entries
	passed.Context = details.sums
	p.out.Messages = append(p.out.Messages, passed)
}

// entries returns the entries from first to last, or nil unless this replica has all of them and
// they are of the given term. An index and a term identify an entry (Raft paper, section 5.3), so
// these are the entries that the leader of that term would have sent.
func (p *passer) entries(first, last, term uint64) []raftpb.Entry {
	if first == 0 || first > last || last > p.lastIndex {
		return nil
	}

	// The search runs backward, because a later append overwrites what an earlier one has written.
	var parts [][]raftpb.Entry
	end := last + 1
	for i := len(p.unwritten) - 1; i >= 0 && end > first; i-- {
		batch := p.unwritten[i]
		start := batch[0].Index
		if start >= end {
			continue
		}
		if end-start > uint64(len(batch)) {
			return nil // a snapshot has left a gap
		}

		from := max(start, first)
		parts = append(parts, batch[from-start:end-start])
		end = from
	}

	if end > first {
		if first < p.cfg.Log.FirstIndex() || end-1 > p.cfg.Log.LastIndex() {
			return nil
		}
		stored, err := p.log.Entries(first, end, math.MaxUint64)
		if err != nil {
			return nil
		}
		parts = append(parts, stored)
	}

	slices.Reverse(parts)
	entries := slices.Concat(parts...)
	isForeign := func(entry raftpb.Entry) bool { return entry.Term != term }
	if uint64(len(entries)) != last-first+1 || slices.ContainsFunc(entries, isForeign) {
		return nil
	}
	return entries
}

// stepPassed processes a MsgPassed as the MsgApp that it stands for. The message shows neither that
// the leader is alive nor that its sender has lost the leader, so it affects no timer.
func (c *Core) stepPassed(msg raftpb.Message) {
	upstream := msg.From
	msg.Type = raftpb.MsgApp
	msg.From = msg.RejectHint
	if c.isBlank() || !c.passer.follows(msg.From, msg.Term) {
		return
	}
	if intact := unseal(&msg); !intact {
		// The leader takes the gap for a broken link, and sends the entries itself.
		c.cfg.Logger.Warn("dropped damaged entries; the memory of the member that has passed them on may be faulty",
			"member", upstream, "after", msg.Index)
		return
	}

	if held := c.passer.hold(&msg); !held {
		c.stepLate(msg)
		c.stepWaiting()
	}
}

// stepWaiting processes the messages whose entries have arrived.
func (c *Core) stepWaiting() {
	for {
		msg, ok := c.passer.nextReady()
		if !ok {
			return
		}
		c.stepLate(msg)
	}
}

// stepLate processes a MsgApp or MsgPassOn that the leader may have sent a while ago.
func (c *Core) stepLate(msg raftpb.Message) {
	if c.memory.diverged || c.pair.ignores(&msg) {
		return
	}

	if c.admit(&msg) {
		c.stepRaft(msg)
	}
	c.afterStep()
}
