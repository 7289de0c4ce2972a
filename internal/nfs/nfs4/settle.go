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
	// unloggedTime is how long an open may stay unlogged. It is long enough to read a small file,
	// and beyond it the log's cost is a small share of the time for which the file is open.
	unloggedTime = int64(100 * time.Millisecond)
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
	// confirmBelow is for locks.Opens.ConfirmBelow.
	confirmBelow uint64
	// begin, end and finished are for locks.Opens.BeginUnlogged and EndUnlogged.
	begin, end, finished bool
}

type settledReply struct {
	slotID
	slotRecord
}

// many bounds the lists in a command.
const many = 1 << 20

func encodeReplies(e *xdr.Encoder, replies []settledReply) {
	e.Uint32(uint32(len(replies)))
	for _, r := range replies {
		e.Fixed(r.session[:])
		e.Uint32(r.slot)
		e.Uint32(r.seq)
		e.Uint32(r.fingerprint)
		e.Opaque(r.reply)
	}
}

func decodeReplies(d *xdr.Decoder) (replies []settledReply) {
	for range d.Count(many, 32) {
		var r settledReply
		copy(r.session[:], d.Fixed(len(state.SessionID{})))
		r.slot, r.seq, r.fingerprint, r.reply = d.Uint32(), d.Uint32(), d.Uint32(), d.Opaque(locks.MaxStoredBytes)
		replies = append(replies, r)
	}
	return replies
}

// recordReplies stores replies in their slots, unless those have later ones.
func (p *Program) recordReplies(kv locks.KV, replies []settledReply) {
	for _, r := range replies {
		if verdict, _, st := p.sessions.BeginMutating(r.session, r.slot, r.seq, r.fingerprint); st == nfsstatus.OK && verdict == state.New {
			p.sessions.Record(kv, r.session, r.slot, r.seq, r.fingerprint, r.reply)
		}
	}
}

func (s *settlement) empty() bool {
	return len(s.opens)+len(s.released)+len(s.closes.counters)+len(s.offers.begun)+len(s.offers.ended) == 0 &&
		s.confirmBelow == 0 && !s.begin && !s.end
}

func (s *settlement) encode() []byte {
	e := xdr.NewEncoder([]byte{commandSettle})
	e.Uint32(uint32(len(s.opens)))
	for _, o := range s.opens {
		e.Uint64(uint64(o.ID))
		e.Uint64(uint64(o.Client))
		e.Uint64(uint64(o.Ino))
		e.String(o.Owner)
		e.Uint32(o.Seqid)
		e.Uint32(o.Modes)
		e.Bool(o.Adopted)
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
	return e.Bytes()
}

func (s *settlement) decode(d *xdr.Decoder) {
	for range d.Count(many, 40) {
		s.opens = append(s.opens, locks.UnloggedOpen{
			ID: locks.OpenID(d.Uint64()), Client: locks.ClientID(d.Uint64()), Ino: schema.Ino(d.Uint64()),
			Owner: d.String(locks.MaxStoredBytes), Seqid: d.Uint32(), Modes: d.Uint32(), Adopted: d.Bool(),
		})
	}
	s.replies = decodeReplies(d)
	for range d.Count(many, 8) {
		s.released = append(s.released, schema.Ino(d.Uint64()))
	}
	s.closes, s.confirmBelow, s.offers = decodeCloses(d), d.Uint64(), decodeOffers(d)
	s.begin, s.end, s.finished = d.Bool(), d.Bool(), d.Bool()
}

// applySettlement applies a settlement.
func (p *Program) applySettlement(tx *volume.Tx, d *xdr.Decoder) {
	var s settlement
	s.decode(d)
	if d.Err() != nil {
		return
	}
	kv := &locks.TxKV{Tx: tx}
	for i := range s.opens {
		p.table.Opens.Log(kv, &s.opens[i])
	}
	p.recordReplies(kv, s.replies)
	p.applyCloses(kv, &s.closes)
	if s.confirmBelow != 0 {
		p.table.Opens.ConfirmBelow(kv, s.confirmBelow)
	}
	p.applyOffers(kv, &s.offers)
	tx.SetNotes(locks.AppendSettled(nil, s.released))
	for _, ino := range s.released {
		tx.Tree.ReleaseOrphan(ino)
	}
	if s.begin {
		p.table.Opens.BeginUnlogged(kv)
		p.table.Delegations.RecallOffers(kv)
	} else if s.end {
		p.table.Opens.EndUnlogged(kv, s.finished)
	}
}

// beStrict sends all new opens through the log until the given time, and has the others logged.
func (u *unloggedOpens) beStrict(until int64) {
	u.granting = false
	u.strictUntil = max(u.strictUntil, until)
	u.wake()
}

// Settle returns the payload of a command (Program.Command) that logs the opens and CLOSEs which
// have lasted or are needed, frees the removed files that turned out not to be open, begins and
// ends offers of delegations, and records whether unlogged opens may exist. It returns nil if there
// is nothing to do or the last command is still on its way. The caller proposes the command, and
// calls done when it has been applied or never will be.
func (f *Leader) Settle(nowNS int64) (payload []byte, done func(applied bool)) {
	u, t := f.opens, f.p.table
	var s settlement
	var opens []*unloggedOpen
	var fences []fenceKey
	f.findOrphans(nowNS)
	offers := f.findOffers()
	f.v.View(func(*volume.Tx) {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.advance(nowNS)
		u.releaseSuspects(nowNS, int64(f.p.cfg.Lease))
		if u.settling {
			return
		}
		allowed, _ := t.Opens.Unlogged()
		wanted := f.p.sessions.AnySessionClient() && nowNS >= u.strictUntil
		u.granting = wanted && allowed && u.generations(t.Opens) > 0
		opens = u.takeDue(&s, nowNS, !wanted)
		s.begin = wanted && !u.granting
		s.end = !wanted && allowed && !u.inherited && len(opens) == len(u.byID)
		s.finished = u.generations(t.Opens) > 0
		s.released = u.takeOrphans(nowNS)
		u.takeCloses(&s, t.Opens, nowNS, !wanted)
		f.takeOffers(&s, offers, nowNS)
		for _, ino := range s.released {
			fences = append(fences, fenceKey{ino: ino})
		}
		u.hold(fences)
		u.settling = !s.empty()
		if u.settling {
			payload = s.encode()
		}
	})
	if payload == nil {
		return nil, nil
	}
	return payload, func(applied bool) {
		u.mu.Lock()
		defer u.mu.Unlock()
		for _, o := range opens {
			if applied {
				u.remove(o)
			}
			o.logging = false
		}
		u.release(fences)
		f.offersSettled(&s.offers, applied)
		u.settling = false
		u.changed.Signal()
		if applied {
			u.wake()
		} else {
			u.orphans = append(u.orphans, s.released...)
		}
	}
}

// findOrphans ends the allowance for a predecessor's opens when its time is up, and completes the
// list of orphans if that is needed.
func (f *Leader) findOrphans(nowNS int64) {
	u := f.opens
	u.mu.Lock()
	if u.inherited && nowNS >= u.inheritedUntil {
		u.inherited = false
		u.findOrphans = true
	}
	scan := u.findOrphans && len(u.orphans) == 0
	u.findOrphans = u.findOrphans && !scan
	u.mu.Unlock()
	if !scan {
		return
	}
	var found []schema.Ino
	f.v.Peek(func(tx *volume.Tx) { found = slices.DeleteFunc(tx.Tree.Orphans(), f.p.InUse) })
	u.mu.Lock()
	defer u.mu.Unlock()
	u.orphans = append(u.orphans, slices.DeleteFunc(found, func(ino schema.Ino) bool { return !u.knowsAll(ino) })...)
}

// advance runs the timers of opens and fences.
func (u *unloggedOpens) advance(nowNS int64) {
	for _, o := range u.byID {
		o.due = cmp.Or(o.due, nowNS+unloggedTime)
	}
	for i := range u.closes {
		u.closes[i].due = cmp.Or(u.closes[i].due, nowNS+unloggedTime)
	}
	maps.DeleteFunc(u.fences, func(_ fenceKey, f fence) bool { return f.holders == 0 && nowNS >= f.until })
}

// takeDue adds the opens that are due to s, the urgent ones first, and returns them.
func (u *unloggedOpens) takeDue(s *settlement, nowNS int64, all bool) []*unloggedOpen {
	opens := slices.DeleteFunc(slices.Collect(maps.Values(u.byID)), func(o *unloggedOpen) bool {
		return !all && !o.urgent && nowNS < o.due
	})
	priority := func(o *unloggedOpen) int64 {
		if o.urgent {
			return 0
		}
		return o.due
	}
	slices.SortFunc(opens, func(a, b *unloggedOpen) int {
		return cmp.Or(cmp.Compare(priority(a), priority(b)), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Client, b.Client))
	})
	carried, bytes := make(map[slotID]bool), 0
	for i, o := range opens {
		if i == maxSettledOpens || bytes > maxSettledBytes {
			return opens[:i]
		}
		o.logging = true
		s.opens = append(s.opens, o.UnloggedOpen)
		for _, id := range o.slots {
			if r := u.slots[id.session][id.slot]; r.reply != nil && !carried[id] {
				carried[id], bytes = true, bytes+len(r.reply)
				s.replies = append(s.replies, settledReply{id, r})
			}
		}
	}
	return opens
}

// takeOrphans selects the removed files for the next command. A file that still has unlogged opens
// waits until they have been logged.
func (u *unloggedOpens) takeOrphans(nowNS int64) (released []schema.Ino) {
	next := u.orphans[:min(len(u.orphans), maxReleased)]
	u.orphans = u.orphans[len(next):]
	for _, ino := range next {
		if slices.ContainsFunc(u.byFile[ino], func(o *unloggedOpen) bool { return !o.logging }) {
			u.orphans = append(u.orphans, ino)
		} else if !u.keep(ino, nowNS) {
			released = append(released, ino)
		}
	}
	return released
}

// RunSettle calls settle, which proposes the command of Settle, whenever there may be one, until
// ctx is done. An idle volume does not wake it, so the caller must also call Settle every few
// seconds.
func (f *Leader) RunSettle(ctx context.Context, settle func()) {
	u := f.opens
	for ctx.Err() == nil {
		settle()
		u.mu.Lock()
		busy := len(u.byID)+len(u.closes) > 0
		backlog := len(u.orphans)+len(u.offers.wishes) > 0 || !u.granting
		u.mu.Unlock()
		// Each open signals work. While opens come and go, they are served in bulk instead:
		// they become due by their age, and a wakeup for each would slow down every OPEN.
		if busy && !backlog {
			wait.Pause(ctx, SettleInterval)
		} else {
			u.awaitWork(ctx, busy)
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
	_ = wait.For(ctx, u.work)
}

// handoverTime is how long all opens are logged after LogOpens, in case the transfer fails.
const handoverTime = int64(5 * time.Second)

// LogOpens prepares a transfer of leadership. It returns when all opens are in the log, so that the
// successor need not allow for unknown ones. settle proposes the command of Settle.
func (f *Leader) LogOpens(ctx context.Context, nowNS int64, settle func() error) error {
	u := f.opens
	u.mu.Lock()
	u.beStrict(nowNS + handoverTime)
	u.mu.Unlock()
	for {
		changed := u.changed.Next()
		if err := settle(); err != nil {
			return fmt.Errorf("log the open files: %w", err)
		}
		logged := false
		f.v.View(func(*volume.Tx) {
			allowed, _ := f.p.table.Opens.Unlogged()
			u.mu.Lock()
			defer u.mu.Unlock()
			logged = len(u.byID)+len(u.closes)+len(u.offers.byFile) == 0 && (!allowed || u.inherited)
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
