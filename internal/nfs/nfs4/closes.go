package nfs4

import (
	"slices"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// The CLOSE of a file that its open has just created is answered from the leader's memory, and
// reaches the log with a later entry. DESIGN.md has the rules and the reasons.

const (
	// provisionalTime is the least time for which a new file can be closed without the log. Beyond
	// it, a flush is a small share of the time for which the file is open.
	provisionalTime = int64(time.Second)
	// Beyond these limits, a CLOSE goes through the log. They bound what an entry carries.
	maxCloses          = 1 << 10
	maxClosesPerClient = 32
)

// unloggedClose is a CLOSE that has been answered, although the table still has the open.
type unloggedClose struct {
	fenceKey // the file and the owner
	counter  uint64
	slot     slotID
	seq      uint32
	due      int64 // as in unloggedOpen
}

// closeList is the form in which unlogged CLOSEs enter the log. Applying it again has no effect.
type closeList struct {
	counters []uint64
	// replies are for a client that has to retry with the next leader, or through the log.
	replies []settledReply
	// doubtBelow is for locks.Opens.DoubtBelow. A new leader's first requests may precede the
	// command that begins its generation.
	doubtBelow uint64
}

func (l *closeList) encode(e *xdr.Encoder) {
	e.Uint32(uint32(len(l.counters)))
	for _, counter := range l.counters {
		e.Uint64(counter)
	}
	encodeReplies(e, l.replies)
	e.Uint64(l.doubtBelow)
}

func decodeCloses(d *xdr.Decoder) (l closeList) {
	for range d.Count(maxCloses, 8) {
		l.counters = append(l.counters, d.Uint64())
	}
	l.replies, l.doubtBelow = decodeReplies(d), d.Uint64()
	return l
}

// applyCloses removes the opens of l from the table.
func (p *Program) applyCloses(kv *locks.TxKV, l *closeList) {
	if l.doubtBelow != 0 {
		p.table.Opens.DoubtBelow(kv, l.doubtBelow)
	}
	p.recordReplies(kv, l.replies)
	if len(l.counters) == 0 {
		return
	}
	for _, counter := range l.counters {
		dropped := p.table.Opens.LogClose(kv, counter)
		for _, ino := range dropped.Closed {
			kv.Tx.Tree.ReleaseOrphan(ino)
		}
		p.notifyWaiters(dropped.Notify)
	}
	if f := p.leader.Load(); f != nil {
		u := f.opens
		u.mu.Lock()
		defer u.mu.Unlock()
		u.closes = slices.DeleteFunc(u.closes, func(x unloggedClose) bool { return slices.Contains(l.counters, x.counter) })
		u.changed.Signal()
	}
}

// closeProvisional closes an open that is in the table. The caller has claimed the slot.
func (b *bypass) closeProvisional(n *schema.Inode, sid locks.StateID) nfsstatus.Status {
	c, u := b.c, b.opens
	owner, ok := c.p.table.Opens.Provisional(c.client, n.Ino, sid)
	own := 0
	for i := range u.closes {
		if x := &u.closes[i]; x.client == c.client {
			own, ok = own+1, ok && x.counter != sid.Counter()
		}
	}
	if !ok || !u.granting || sid.Counter() < u.confirmedBelow || n.Nlink == 0 || u.fenced(c.client, n.Ino, owner) ||
		own >= maxClosesPerClient || len(u.closes) >= maxCloses {
		return c.needsLog()
	}
	u.closes = append(u.closes, unloggedClose{fenceKey: fenceKey{n.Ino, c.client, owner}, counter: sid.Counter(), slot: slotID{c.seq.session, c.seq.slot}, seq: c.seq.seqid})
	u.wake()
	return nfsstatus.OK
}

// closedUnlogged reports whether sid belongs to an open that only the leader knows to be closed. In
// apply there is none, because an entry carries the CLOSEs of its client.
func (c *compound) closedUnlogged(sid locks.StateID) bool {
	f := c.p.leader.Load()
	if f == nil || !c.tx.ReadOnly() || !c.p.table.Opens.IsProvisional(sid.Counter()) {
		return false
	}
	f.opens.mu.Lock()
	defer f.opens.mu.Unlock()
	return slices.ContainsFunc(f.opens.closes, func(x unloggedClose) bool { return x.counter == sid.Counter() })
}

// listCloses returns the unlogged CLOSEs that match. It leaves out the replies that have arrived,
// because their slot is superseded or has been used again.
func (u *unloggedOpens) listCloses(superseded slotID, match func(*unloggedClose) bool) (l closeList) {
	for i := range u.closes {
		x := &u.closes[i]
		if !match(x) {
			continue
		}
		l.counters = append(l.counters, x.counter)
		if r := u.slots[x.slot.session][x.slot.slot]; r.reply != nil && r.seq == x.seq && x.slot != superseded {
			l.replies = append(l.replies, settledReply{x.slot, r})
		}
	}
	return l
}

// carryCloses adds to the notes of a compound the unlogged CLOSEs of its client, and those of the
// files that it depends on. The log's queue may reorder entries, so each carries a CLOSE until one
// of them has been applied. If the leader has already answered the compound from its memory, the
// notes also carry that reply, or apply would execute the retry as a new request.
func (u *unloggedOpens) carryCloses(sum *Summary, keys []fenceKey) {
	u.mu.Lock()
	defer u.mu.Unlock()
	client := sum.client()
	slot := slotID{sum.first.seq.session, sum.first.seq.slot}
	sum.Notes.closes = u.listCloses(slot, func(x *unloggedClose) bool {
		return x.client == client || x.client == sum.destroys || slices.Contains(keys, fenceKey{ino: x.ino})
	})
	if r := u.slots[slot.session][slot.slot]; r.reply != nil && r.seq == sum.first.seq.seqid {
		sum.Notes.closes.replies = append(sum.Notes.closes.replies, settledReply{slot, r})
	}
	sum.Notes.closes.doubtBelow = u.doubtBelow
}

// takeCloses adds to s the confirmation of the provisional opens that have lasted, and the unlogged
// CLOSEs if one is due or there is a command anyway. The caller holds the volume's lock.
func (u *unloggedOpens) takeCloses(s *settlement, t *locks.Opens, nowNS int64, all bool) {
	if !t.AnyProvisional(u.doubtBelow) {
		u.doubtBelow = 0
	}
	if all {
		u.aging.below = t.NextCounter()
	}
	if all || nowNS >= u.aging.until {
		// Until this leader has begun a generation, provisional opens may be its predecessor's.
		if u.generations(t) > 0 && t.AnyProvisional(u.aging.below) {
			s.confirmBelow = u.aging.below
			u.confirmedBelow = u.aging.below
		}
		u.aging.below = t.NextCounter()
		u.aging.until = nowNS + provisionalTime
	}
	if len(u.closes) > 0 && (all || !s.empty() || nowNS >= u.closes[0].due) {
		s.closes = u.listCloses(slotID{}, func(*unloggedClose) bool { return true })
	}
}
