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
	// provisionalNS is the least time for which a new file can be closed without the log. Beyond
	// it, the disk flush for a logged CLOSE is short compared with the time for which the file is
	// open.
	provisionalNS = int64(time.Second)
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
	dueAt    int64 // as in unloggedOpen
	carried  bool  // the notes of a request have listed it
}

// closeList is the form in which unlogged CLOSEs enter the log. Applying it again has no effect.
type closeList struct {
	counters []uint64
	// replies are for a client that has to retry with the next leader, or through the log.
	replies []settledReply
	// doubtBelow is for locks.Opens.DoubtBelow, which marks the opens that an earlier leader may
	// have closed without the log. A new leader's first requests may precede the command that
	// begins its generation.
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

// itemBytes returns how much longer the encoding of l is than that of an empty list.
func (l *closeList) itemBytes() int {
	size := len(l.counters) * hyperBytes
	for i := range l.replies {
		size += emptyReplyBytes + len(l.replies[i].reply)
	}
	return size
}

func decodeCloses(d *xdr.Decoder) (closes closeList) {
	count := d.Count(maxCloses, hyperBytes)
	closes.counters = slices.Grow(closes.counters, count)
	for range count {
		closes.counters = append(closes.counters, d.Uint64())
	}
	closes.replies = decodeReplies(d)
	closes.doubtBelow = d.Uint64()
	return closes
}

// applyCloses applies CLOSEs that the leader has answered from its memory: it records their replies
// and removes their opens from the table.
func (p *Program) applyCloses(kv *locks.TxKV, closes *closeList) {
	if closes.doubtBelow != 0 {
		p.table.Opens.DoubtBelow(kv, closes.doubtBelow)
	}
	p.recordReplies(kv, closes.replies)
	if len(closes.counters) == 0 {
		return
	}

	for _, counter := range closes.counters {
		dropped := p.table.Opens.LogClose(kv, counter)
		for _, ino := range dropped.Closed {
			kv.Tx.Tree.ReleaseOrphan(ino)
		}
		p.notifyWaiters(dropped.Notify)
	}

	// The table has these CLOSEs now, so later entries need not carry them.
	if leader := p.leader.Load(); leader != nil {
		unlogged := leader.opens
		unlogged.mu.Lock()
		defer unlogged.mu.Unlock()
		unlogged.closes = slices.DeleteFunc(unlogged.closes, func(closed unloggedClose) bool {
			return slices.Contains(closes.counters, closed.counter)
		})
		unlogged.changed.Signal()
	}
}

// closeProvisional answers the CLOSE of a provisional open (one that has just created its file)
// from the leader's memory, or else leaves it to the log. The caller has claimed the slot.
func (b *bypass) closeProvisional(inode *schema.Inode, stateid locks.StateID) nfsstatus.Status {
	c := b.c
	unlogged := b.opens

	// The table may still call an open provisional while its confirmation is on its way.
	owner, provisional := c.program.table.Opens.Provisional(c.client, inode.Ino, stateid)
	if !provisional || stateid.Counter() < unlogged.confirmedBelow {
		return c.deferToLog()
	}

	// The last CLOSE of a removed file frees it, and a fence means that another request relies on
	// the table. Both need the CLOSE in the log.
	if !unlogged.granting || inode.Nlink == 0 || unlogged.fenced(c.client, inode.Ino, owner) {
		return c.deferToLog()
	}

	clientCloses := 0
	for i := range unlogged.closes {
		closed := &unlogged.closes[i]
		if closed.client != c.client {
			continue
		}
		if closed.counter == stateid.Counter() {
			return c.deferToLog() // The open has been closed already.
		}
		clientCloses++
	}
	if clientCloses >= maxClosesPerClient || len(unlogged.closes) >= maxCloses {
		return c.deferToLog()
	}

	unlogged.closes = append(unlogged.closes, unloggedClose{
		fenceKey: fenceKey{ino: inode.Ino, client: c.client, owner: owner},
		counter:  stateid.Counter(),
		slot:     c.seq.slotID(),
		seq:      c.seq.seqid,
	})
	unlogged.wake()
	return nfsstatus.OK
}

// closedUnlogged reports whether stateid belongs to an open that only the leader knows to be
// closed. In apply there is none, because an entry carries the CLOSEs that it could meet.
func (c *compound) closedUnlogged(stateid locks.StateID) bool {
	leader := c.program.leader.Load()
	if leader == nil || !c.tx.ReadOnly() || !c.program.table.Opens.IsProvisional(stateid.Counter()) {
		return false
	}

	leader.opens.mu.Lock()
	defer leader.opens.mu.Unlock()
	return slices.ContainsFunc(leader.opens.closes, func(closed unloggedClose) bool {
		return closed.counter == stateid.Counter()
	})
}

// listCloses returns the unlogged CLOSEs that match, with the replies that a retry may still need.
// A client that has reused a slot has received the earlier reply on it. superseded is the slot that
// the current request reuses, whose reply is therefore left out, or zero.
func (u *unloggedOpens) listCloses(superseded slotID, match func(*unloggedClose) bool) (closes closeList) {
	for i := range u.closes {
		closed := &u.closes[i]
		if !match(closed) {
			continue
		}

		// A busy client's entries each carry many CLOSEs, so the lists should not grow in steps.
		expected := min(len(u.closes)-i, maxClosesPerClient)
		if closes.counters == nil {
			closes.counters = make([]uint64, 0, expected)
		}
		closes.counters = append(closes.counters, closed.counter)

		record := u.slots[closed.slot.session][closed.slot.slot]
		if record.answers(closed.seq) && closed.slot != superseded {
			if closes.replies == nil {
				closes.replies = make([]settledReply, 0, expected)
			}
			closes.replies = append(closes.replies, settledReply{slotID: closed.slot, slotRecord: record})
		}
	}
	return closes
}

// carryCloses adds to the notes of a compound the unlogged CLOSEs of its client, and those of the
// files that keys selects as a whole. The log's queue may reorder entries, so every such entry
// carries a CLOSE until one of these entries has been applied. If the leader has already answered
// the compound from its memory, the notes also carry that reply, or apply would execute the retry
// as a new request.
//
// A plain WRITE cannot meet the opens of other files, so it repeats only the CLOSEs of its own.
// Long notes would not fit in front of its data, which would then have to be copied.
func (u *unloggedOpens) carryCloses(sum *Summary, keys []fenceKey) {
	plainWrite := sum.isPlainWrite()

	u.mu.Lock()
	defer u.mu.Unlock()

	client := sum.client()
	slot := sum.first.seq.slotID()
	sum.Notes.closes = u.listCloses(slot, func(closed *unloggedClose) bool {
		if plainWrite && closed.carried && closed.ino != sum.Target.Ino {
			return false
		}

		carries := closed.client == client || closed.client == sum.destroyedClient ||
			slices.Contains(keys, fenceKey{ino: closed.ino})
		closed.carried = closed.carried || carries
		return carries
	})

	if record := u.slots[slot.session][slot.slot]; record.answers(sum.first.seq.seqid) {
		sum.Notes.closes.replies = append(sum.Notes.closes.replies, settledReply{slotID: slot, slotRecord: record})
	}
	sum.Notes.closes.doubtBelow = u.doubtBelow
}

// takeCloses adds two things to batch. The first is the confirmation of the provisional opens
// (those that created their files) that are older than provisionalNS, after which their CLOSEs must
// be logged. The second is the list of unlogged CLOSEs, if the oldest is due or batch needs a
// command anyway. If all is set, both are added regardless of age. The caller holds the volume's
// lock.
func (u *unloggedOpens) takeCloses(batch *settlement, table *locks.Opens, nowNS int64, all bool) {
	// Once no provisional open of an earlier leader is left, entries need not mark any as doubtful.
	if !table.AnyProvisional(u.doubtBelow) {
		u.doubtBelow = 0
	}

	// Each period confirms the opens that already existed when it began.
	if all {
		u.aging.below = table.NextCounter()
	}
	if all || nowNS >= u.aging.until {
		// Until this leader has begun a generation, provisional opens may be an earlier leader's.
		begun := u.generations(table) > 0
		if begun && table.AnyProvisional(u.aging.below) {
			batch.confirmBelow = u.aging.below
			u.confirmedBelow = u.aging.below
		}
		u.aging.below = table.NextCounter()
		u.aging.until = nowNS + provisionalNS
	}

	if len(u.closes) == 0 {
		return
	}
	due := all || nowNS >= u.closes[0].dueAt
	commandAnyway := !batch.empty()
	if due || commandAnyway {
		batch.closes = u.listCloses(slotID{} /* superseded */, func(*unloggedClose) bool { return true })
	}
}
