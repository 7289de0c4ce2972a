package nfs4

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

const (
	// SettleInterval is how often Leader.Settle must be called while there are unlogged opens.
	SettleInterval = 25 * time.Millisecond
	// maxUnloggedNS is how long an open may stay unlogged. It is long enough to read a small file,
	// and beyond it the cost of logging the open is small compared with the time for which the file
	// is open.
	maxUnloggedNS = int64(100 * time.Millisecond)
	// These bound the size of a command and the time to apply it.
	maxSettledOpens = 512
	maxSettledBytes = 512 << 10 // of replies
	maxReleased     = 64
)

// settlement is the command that brings the replicated state up to date with the leader's memory.
type settlement struct {
	opens []locks.UnloggedOpen
	// replies are those of the OPENs, for a client that has to retry one with the next leader.
	replies []settledReply
	// released lists removed files that have no unlogged opens but those in opens.
	released []schema.Ino
	offers   offerList
	closes   closeList
	// confirmBelow, if not 0, turns the provisional opens with a lower counter into ordinary ones.
	confirmBelow uint64
	// begin records in the table that unlogged opens may exist from now on, and end that the table
	// has all opens again. With end, finished says that this leader granted the newest generation
	// of opens, and so knows that all of them are logged or closed.
	begin, end, finished bool
}

type settledReply struct {
	slotID
	slotRecord
}

// maxListed bounds the lists in a command.
const maxListed = 1 << 20

func encodeReplies(e *xdr.Encoder, replies []settledReply) {
	e.Uint32(uint32(len(replies)))
	for _, settled := range replies {
		e.Fixed(settled.session[:])
		e.Uint32(settled.slot)
		e.Uint32(settled.seq)
		e.Uint32(settled.fingerprint)
		e.Opaque(settled.reply)
	}
}

// emptyReplyBytes is the encoded size of a settledReply, apart from the reply itself.
const emptyReplyBytes = 32

func decodeReplies(d *xdr.Decoder) (replies []settledReply) {
	count := d.Count(maxListed, emptyReplyBytes)
	replies = slices.Grow(replies, count)
	for range count {
		var settled settledReply
		copy(settled.session[:], d.Fixed(len(state.SessionID{})))
		settled.slot = d.Uint32()
		settled.seq = d.Uint32()
		settled.fingerprint = d.Uint32()
		settled.reply = d.Opaque(locks.MaxStoredBytes)
		replies = append(replies, settled)
	}
	return replies
}

// recordReplies stores replies in their slots, unless a slot has already recorded that request or a
// later one.
func (p *Program) recordReplies(kv locks.KV, replies []settledReply) {
	for _, settled := range replies {
		verdict, _, status := p.sessions.BeginMutating(settled.session, settled.slot, settled.seq, settled.fingerprint)
		if status == nfsstatus.OK && verdict == state.New {
			p.sessions.Record(kv, settled.session, settled.slot, settled.seq, settled.fingerprint, settled.reply)
		}
	}
}

func (s *settlement) empty() bool {
	items := len(s.opens) + len(s.released) + len(s.closes.counters) + len(s.offers.begun) + len(s.offers.ended)
	beginsOrEnds := s.begin || s.end
	return items == 0 && s.confirmBelow == 0 && !beginsOrEnds
}

func (s *settlement) encode() []byte {
	e := xdr.NewEncoder([]byte{commandSettle})
	e.Uint32(uint32(len(s.opens)))
	for _, open := range s.opens {
		e.Uint64(uint64(open.ID))
		e.Uint64(uint64(open.Client))
		e.Uint64(uint64(open.Ino))
		e.String(open.Owner)
		e.Uint32(open.Seqid)
		e.Uint32(open.Modes)
		e.Bool(open.Adopted)
	}
	encodeReplies(e, s.replies)

	e.Uint32(uint32(len(s.released)))
	for _, ino := range s.released {
		e.Uint64(uint64(ino))
	}

	s.closes.encode(e)
	e.Uint64(s.confirmBelow)
	s.offers.encode(e)
	e.Bool(s.begin)
	e.Bool(s.end)
	e.Bool(s.finished)
	s.offers.encodeTerms(e)
	return e.Bytes()
}

func (s *settlement) decode(d *xdr.Decoder) {
	const minOpenBytes = 40
	for range d.Count(maxListed, minOpenBytes) {
		s.opens = append(s.opens, locks.UnloggedOpen{
			ID:      locks.OpenID(d.Uint64()),
			Client:  locks.ClientID(d.Uint64()),
			Ino:     schema.Ino(d.Uint64()),
			Owner:   d.String(locks.MaxStoredBytes),
			Seqid:   d.Uint32(),
			Modes:   d.Uint32(),
			Adopted: d.Bool(),
		})
	}

	s.replies = decodeReplies(d)
	for range d.Count(maxListed, hyperBytes) {
		s.released = append(s.released, schema.Ino(d.Uint64()))
	}

	s.closes = decodeCloses(d)
	s.confirmBelow = d.Uint64()
	s.offers = decodeOffers(d)
	s.begin = d.Bool()
	s.end = d.Bool()
	s.finished = d.Bool()
	s.offers.decodeTerms(d)
}

// applySettlement decodes and applies a settlement. The caller reports an error of d.
func (p *Program) applySettlement(tx *volume.Tx, d *xdr.Decoder) {
	var batch settlement
	batch.decode(d)
	if d.Err() != nil {
		return
	}

	kv := &locks.TxKV{Tx: tx}
	for i := range batch.opens {
		p.table.Opens.Log(kv, &batch.opens[i])
	}
	p.recordReplies(kv, batch.replies)
	p.applyCloses(kv, &batch.closes)
	if batch.confirmBelow != 0 {
		p.table.Opens.ConfirmBelow(kv, batch.confirmBelow)
	}
	p.applyOffers(kv, &batch.offers)

	// Apply frees only the files that the entry lists as settled.
	tx.SetNotes(locks.AppendSettled(nil, batch.released))
	for _, ino := range batch.released {
		tx.Tree.ReleaseOrphan(ino)
	}

	if batch.begin {
		p.table.Opens.BeginUnlogged(kv)
		// Offers that remain are an earlier leader's, and only their clients know which were
		// granted.
		p.table.Delegations.RecallOffers(kv)
	} else if batch.end {
		p.table.Opens.EndUnlogged(kv, batch.finished)
	}
}

// requireLoggingUntil sends all new opens through the log until the given time, and makes
// Leader.Settle log the existing unlogged opens. The caller holds u.mu.
func (u *unloggedOpens) requireLoggingUntil(until int64) {
	u.granting = false
	u.logAllUntil = max(u.logAllUntil, until)
	u.wake()
}

// Settle returns the payload of a command (Program.Command) that logs the opens and CLOSEs which
// have lasted or are needed, frees the removed files that turned out not to be open, begins and
// ends offers of delegations, and records whether unlogged opens may exist. It returns nil if there
// is nothing to do or the last command is still on its way. The caller proposes the command, and
// calls done when it has been applied or never will be.
func (f *Leader) Settle(nowNS int64) (payload []byte, done func(applied bool)) {
	// These may wait for the disk, so they run before the locks are taken.
	f.findOrphans(nowNS)
	offers := f.findOffers()

	unlogged := f.opens
	var batch settlement
	var opens []*unloggedOpen
	var fences []fenceKey
	f.vol.View(func(*volume.Tx) {
		unlogged.mu.Lock()
		defer unlogged.mu.Unlock()

		unlogged.advanceTimers(nowNS)
		unlogged.releaseSuspects(nowNS, int64(f.program.cfg.Lease))
		if unlogged.settling {
			return
		}

		opens = f.fillSettlement(&batch, offers, nowNS)

		// The command lists these files as settled, so they must get no unlogged opens until it has
		// been applied.
		for _, ino := range batch.released {
			fences = append(fences, fenceKey{ino: ino})
		}
		unlogged.holdFences(fences)

		unlogged.settling = !batch.empty()
		if unlogged.settling {
			payload = batch.encode()
		}
	})
	if payload == nil {
		return nil, nil
	}

	done = func(applied bool) {
		unlogged.mu.Lock()
		defer unlogged.mu.Unlock()

		for _, open := range opens {
			if applied {
				unlogged.remove(open)
			}
			open.logging = false
		}
		unlogged.releaseFences(fences)
		f.offersSettled(&batch.offers, applied)

		unlogged.settling = false
		unlogged.changed.Signal()
		if applied {
			unlogged.wake()
		} else {
			unlogged.orphans = append(unlogged.orphans, batch.released...)
		}
	}
	return payload, done
}

// fillSettlement decides whether opens may bypass the log, and fills batch with all that is due.
// offers is the result of findOffers. fillSettlement returns the opens that batch logs. The caller
// holds the volume's lock and that of the opens.
func (f *Leader) fillSettlement(batch *settlement, offers []begunOffer, nowNS int64) []*unloggedOpen {
	unlogged := f.opens
	table := f.program.table.Opens

	// Unlogged opens are granted only once the table says that this leader may have some.
	allowed, _ := table.UnloggedAllowed()
	begun := unlogged.generations(table) > 0
	wanted := f.program.sessions.AnySessionClient() && nowNS >= unlogged.logAllUntil
	unlogged.granting = wanted && allowed && begun

	logAll := !wanted
	opens := unlogged.takeDue(batch, nowNS, logAll)
	noneLeft := !unlogged.mayHaveInherited && len(opens) == len(unlogged.byID)
	batch.begin = wanted && !unlogged.granting
	batch.end = !wanted && allowed && noneLeft
	batch.finished = begun

	batch.released = unlogged.takeOrphans(nowNS)
	unlogged.takeCloses(batch, table, nowNS, logAll)
	f.settleOffers(batch, offers, nowNS)
	return opens
}

// findOrphans scans the volume for removed files that are not in use, if the list of orphans is
// incomplete. It also stops allowing for an earlier leader's unlogged opens after a lease period,
// which makes the files that were kept for them candidates too.
func (f *Leader) findOrphans(nowNS int64) {
	unlogged := f.opens
	unlogged.mu.Lock()
	if unlogged.mayHaveInherited && nowNS >= unlogged.inheritedUntil {
		unlogged.mayHaveInherited = false
		unlogged.needsOrphanScan = true
	}
	scan := unlogged.needsOrphanScan && len(unlogged.orphans) == 0
	if scan {
		unlogged.needsOrphanScan = false
	}
	unlogged.mu.Unlock()
	if !scan {
		return
	}

	var found []schema.Ino
	f.vol.Peek(func(tx *volume.Tx) { found = slices.DeleteFunc(tx.Tree.Orphans(), f.program.InUse) })

	unlogged.mu.Lock()
	defer unlogged.mu.Unlock()
	for _, ino := range found {
		if unlogged.knowsAllOpens(ino) {
			unlogged.orphans = append(unlogged.orphans, ino)
		}
	}
}

// advanceTimers starts the timers of new opens and CLOSEs, and drops the fences whose time is up.
func (u *unloggedOpens) advanceTimers(nowNS int64) {
	for _, open := range u.byID {
		open.dueAt = cmp.Or(open.dueAt, nowNS+maxUnloggedNS)
	}
	for i := range u.closes {
		u.closes[i].dueAt = cmp.Or(u.closes[i].dueAt, nowNS+maxUnloggedNS)
	}
	maps.DeleteFunc(u.fences, func(_ fenceKey, f fence) bool { return f.holders == 0 && nowNS >= f.until })
}

// takeDue adds the opens that are due to batch, marks them as being logged, and returns them. If
// all is set, every open is due. Urgent opens come first, and then the oldest. Those that do not
// fit into one command are left for the next.
func (u *unloggedOpens) takeDue(batch *settlement, nowNS int64, all bool) []*unloggedOpen {
	var opens []*unloggedOpen
	for _, open := range u.byID {
		if all || open.urgent || nowNS >= open.dueAt {
			opens = append(opens, open)
		}
	}

	priority := func(open *unloggedOpen) int64 {
		if open.urgent {
			return 0
		}
		return open.dueAt
	}
	slices.SortFunc(opens, func(a, b *unloggedOpen) int {
		return cmp.Or(cmp.Compare(priority(a), priority(b)), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Client, b.Client))
	})

	// The command carries the replies to the OPENs, each once, for a retry with the next leader.
	carried := make(map[slotID]bool)
	replyBytes := 0
	for i, open := range opens {
		if i == maxSettledOpens || replyBytes > maxSettledBytes {
			return opens[:i]
		}

		open.logging = true
		batch.opens = append(batch.opens, open.UnloggedOpen)
		for _, id := range open.slots {
			if record := u.slots[id.session][id.slot]; record.hasReply() && !carried[id] {
				carried[id] = true
				replyBytes += len(record.reply)
				batch.replies = append(batch.replies, settledReply{slotID: id, slotRecord: record})
			}
		}
	}
	return opens
}

// takeOrphans selects the removed files that the next command frees. A file that still has unlogged
// opens waits until they have been logged, and a suspect until releaseSuspects returns it.
func (u *unloggedOpens) takeOrphans(nowNS int64) (released []schema.Ino) {
	next := u.orphans[:min(len(u.orphans), maxReleased)]
	u.orphans = u.orphans[len(next):]

	for _, ino := range next {
		staysUnlogged := func(open *unloggedOpen) bool { return !open.logging }
		if slices.ContainsFunc(u.byFile[ino], staysUnlogged) {
			u.orphans = append(u.orphans, ino)
			continue
		}
		if kept := u.keepIfSuspect(ino, nowNS); !kept {
			released = append(released, ino)
		}
	}
	return released
}

// RunSettle calls settle, which proposes the command of Settle, whenever there may be one, until
// ctx is done. An idle volume does not wake it, so the caller must also call Settle every few
// seconds.
func (f *Leader) RunSettle(ctx context.Context, settle func()) {
	unlogged := f.opens
	for ctx.Err() == nil {
		settle()

		unlogged.mu.Lock()
		busy := len(unlogged.byID)+len(unlogged.closes) > 0
		backlog := len(unlogged.orphans)+len(unlogged.offers.wishes) > 0 || !unlogged.granting
		unlogged.mu.Unlock()

		// Each new open signals the work channel. While opens come and go, the loop ignores that
		// channel and polls instead: opens become due by their age, and a wakeup for each would
		// slow down every OPEN.
		if busy && !backlog {
			wait.Pause(ctx, SettleInterval)
		} else {
			unlogged.awaitWork(ctx, busy)
		}
	}
}

// awaitWork waits for a signal, and if timed is set for no longer than SettleInterval.
func (u *unloggedOpens) awaitWork(ctx context.Context, timed bool) {
	if timed {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, SettleInterval)
		defer cancel()
	}
	_ = wait.For(ctx, u.work) // The caller settles after a timeout as it does after a signal.
}

// handoverNS is how long all opens are logged after LogOpens, in case the transfer fails.
const handoverNS = int64(5 * time.Second)

// LogOpens prepares a transfer of leadership. It returns when all opens are in the log, so that the
// successor need not allow for unknown ones. settle proposes the command of Settle.
func (f *Leader) LogOpens(ctx context.Context, nowNS int64, settle func() error) error {
	unlogged := f.opens
	unlogged.mu.Lock()
	unlogged.requireLoggingUntil(nowNS + handoverNS)
	unlogged.mu.Unlock()

	for {
		changed := unlogged.changed.Next()
		if err := settle(); err != nil {
			return fmt.Errorf("log the open files: %w", err)
		}

		logged := false
		f.vol.View(func(*volume.Tx) {
			allowed, _ := f.program.table.Opens.UnloggedAllowed()
			unlogged.mu.Lock()
			defer unlogged.mu.Unlock()

			pending := len(unlogged.byID) + len(unlogged.closes) + len(unlogged.offers.byFile)
			// While an earlier leader's opens may exist, the table has to go on allowing for them.
			tableUpToDate := !allowed || unlogged.mayHaveInherited
			logged = pending == 0 && tableUpToDate
		})
		if logged {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("log the open files: %w", context.Cause(ctx))
		}
	}
}
