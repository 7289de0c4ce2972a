package nfs4

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// An OPEN that creates, truncates and denies nothing is granted from the leader's memory, and so is
// its CLOSE. This file executes those requests. prepare.go and settle.go move such opens into the
// log when that becomes necessary. DESIGN.md has the rules and the reasons.

// Limits of the leader's memory. Beyond them, opens go through the log.
const (
	maxUnlogged          = 1 << 14
	maxUnloggedPerClient = 1 << 10
	maxSlotRecords       = 1 << 17
	maxSlotsPerOpen      = 64
	maxClosed            = 1 << 16
	// maxUnloggedOps and maxUnloggedTagBytes bound the size of a slotRecord's reply.
	maxUnloggedOps      = 8
	maxUnloggedTagBytes = 64
)

// unloggedOpens is the leader's record of the opens that the replicated state does not have.
type unloggedOpens struct {
	// firstGeneration is the first generation of opens that this leader grants, and firstIno the
	// first file that was created under it.
	firstGeneration uint32
	firstIno        schema.Ino
	// work is signaled when Leader.Settle has something to do, and changed when a request that
	// Leader.Prepare has held back may be able to proceed.
	work    chan struct{}
	changed wait.Changes
	// suspecting is set while Leader.noteUse has anything to do.
	suspecting atomic.Bool
	// offering is set while delegationOffers.proposed is not empty.
	offering atomic.Bool

	// mu guards the following fields. It is acquired after the volume's lock.
	mu sync.Mutex
	// granting is false while this leader wants all opens to be logged, which is at least until
	// strictUntil.
	granting    bool
	strictUntil int64
	// inherited is set until inheritedUntil if an earlier leader may have left unlogged opens.
	inherited      bool
	inheritedUntil int64
	settling       bool // a command of Leader.Settle is on its way through the log
	serial         uint32

	byID      map[clientOpen]*unloggedOpen
	byFile    map[schema.Ino][]*unloggedOpen
	perClient map[locks.ClientID]int
	// closed holds the opens of earlier leaders that were closed, so that they are not adopted.
	closed map[clientOpen]bool
	fences map[fenceKey]fence
	slots  map[state.SessionID]map[uint32]slotRecord
	// slotCount is the number of records in slots.
	slotCount int
	agedAt    int64 // when the records were last marked as stale
	// orphans lists the files that were retained because they might have unlogged opens. If
	// findOrphans is set, the list is incomplete.
	orphans     []schema.Ino
	findOrphans bool

	// closes holds the unlogged CLOSEs, oldest first. No open with a counter below confirmedBelow
	// joins them, and aging has its next value.
	closes         []unloggedClose
	confirmedBelow uint64
	aging          struct {
		below uint64
		until int64
	}
	// doubtBelow is above the provisional opens of earlier leaders, or 0 if none is left.
	doubtBelow uint64

	// suspects is described in suspects.go. kept has the time of the last use of those that were
	// removed, and is not checked again before keptUntil.
	suspects  map[schema.Ino]bool
	kept      map[schema.Ino]int64
	keptUntil int64

	offers delegationOffers
}

type clientOpen struct {
	client locks.ClientID
	id     locks.OpenID
}

type unloggedOpen struct {
	locks.UnloggedOpen
	// due is the time at which to log the open. It is 0 until Leader.Settle has first seen it.
	due     int64
	urgent  bool // a request waits until it is logged
	logging bool // it is part of the command that is on its way, and must not change
	// slots are those on which the OPENs arrived.
	slots []slotID
}

type slotID struct {
	session state.SessionID
	slot    uint32
}

// slotRecord is the last request on a slot that could have bypassed the log.
type slotRecord struct {
	seq, fingerprint uint32
	reply            []byte // nil if the request was left to the log
	stale            bool   // it is older than unloggedOpens.agedAt
}

func newUnloggedOpens(p *Program, tx *volume.Tx, nowNS int64) *unloggedOpens {
	inherited, generation := p.table.Opens.Unlogged()
	u := &unloggedOpens{
		firstGeneration: generation + 1,
		firstIno:        tx.NextIno(),
		work:            make(chan struct{}, 1),
		strictUntil:     nowNS,
		inherited:       inherited,
		inheritedUntil:  nowNS + int64(p.cfg.Lease),
		byID:            make(map[clientOpen]*unloggedOpen),
		byFile:          make(map[schema.Ino][]*unloggedOpen),
		perClient:       make(map[locks.ClientID]int),
		closed:          make(map[clientOpen]bool),
		fences:          make(map[fenceKey]fence),
		slots:           make(map[state.SessionID]map[uint32]slotRecord),
		findOrphans:     true,
		suspects:        make(map[schema.Ino]bool),
		kept:            make(map[schema.Ino]int64),
	}
	u.offers = delegationOffers{byFile: make(map[clientFile]*delegationOffer), proposed: make(map[schema.Ino]bool), scansUntil: nowNS}
	u.aging.until = nowNS
	u.keptUntil = nowNS
	if next := p.table.Opens.NextCounter(); p.table.Opens.AnyProvisional(next) {
		u.doubtBelow = next
	}
	u.suspecting.Store(inherited)
	return u
}

func (u *unloggedOpens) wake() { wait.Notify(u.work) }

func (u *unloggedOpens) add(o *unloggedOpen) {
	u.byID[clientOpen{o.Client, o.ID}] = o
	u.byFile[o.Ino] = append(u.byFile[o.Ino], o)
	u.perClient[o.Client]++
	u.wake()
}

func (u *unloggedOpens) remove(o *unloggedOpen) {
	delete(u.byID, clientOpen{o.Client, o.ID})
	u.byFile[o.Ino] = slices.DeleteFunc(u.byFile[o.Ino], func(x *unloggedOpen) bool { return x == o })
	if len(u.byFile[o.Ino]) == 0 {
		delete(u.byFile, o.Ino)
	}
	u.perClient[o.Client]--
	if u.perClient[o.Client] == 0 {
		delete(u.perClient, o.Client)
	}
	if o.urgent && !o.logging {
		u.changed.Signal()
	}
}

// full reports whether the client may have no more unlogged opens.
func (u *unloggedOpens) full(client locks.ClientID) bool {
	return len(u.byID) >= maxUnlogged || u.perClient[client] >= maxUnloggedPerClient
}

// ofOwner returns the open of a file by an owner with the given tag, or nil.
func (u *unloggedOpens) ofOwner(client locks.ClientID, ino schema.Ino, owner locks.Tag) *unloggedOpen {
	for _, o := range u.byFile[ino] {
		if o.Client == client && o.ID.Tag() == owner {
			return o
		}
	}
	return nil
}

// generations returns how many generations this leader has started. The caller holds the volume's
// lock.
func (u *unloggedOpens) generations(t *locks.Opens) uint32 {
	_, newest := t.Unlogged()
	return newest + 1 - u.firstGeneration
}

// adoptable reports whether an open that neither the table nor u has may still be in effect,
// because an earlier leader granted it.
func (u *unloggedOpens) adoptable(t *locks.Opens, o clientOpen) bool {
	return t.Unfinished(o.id) && !o.id.Within(u.firstGeneration, u.generations(t)) && !u.closed[o]
}

// noteClosed prevents a late request from reviving an open.
func (u *unloggedOpens) noteClosed(t *locks.Opens, o clientOpen) {
	if !u.adoptable(t, o) {
		return
	}
	if len(u.closed) >= maxClosed {
		clear(u.closed)
	}
	u.closed[o] = true
}

// knowsAll reports whether this leader has all unlogged opens of a file.
func (u *unloggedOpens) knowsAll(ino schema.Ino) bool {
	return !u.inherited || ino.CreatedSince(u.firstIno)
}

// maxOrphans bounds unloggedOpens.orphans, which also grows after this node's term has ended.
const maxOrphans = 1 << 16

// Retains implements volume.Guard.
func (p *Program) Retains(tx *volume.Tx, ino schema.Ino) bool {
	if p.table.Opens.Settled(tx, ino) {
		return false
	}
	if f := p.leader.Load(); f != nil {
		u := f.opens
		u.mu.Lock()
		defer u.mu.Unlock()
		if len(u.orphans) >= maxOrphans {
			u.findOrphans = true
		} else if u.knowsAll(ino) {
			u.orphans = append(u.orphans, ino)
			u.wake()
		}
	}
	return true
}

// noteLogged is called in apply after an OPEN. The leader normally has the owner's unlogged open of
// the file logged first, but a concurrent RENAME can make it look at another file. The client has
// now been given a new stateid, and will never close the old one.
func (c *compound) noteLogged(ino schema.Ino) {
	f := c.p.leader.Load()
	if f == nil {
		return
	}
	u := f.opens
	u.mu.Lock()
	defer u.mu.Unlock()
	o := u.ofOwner(c.client, ino, locks.TagOf(c.a.open.owner))
	if o != nil && !o.logging && (o.Adopted || o.Owner == string(c.a.open.owner)) {
		u.remove(o)
	}
}

// noteClosed is called in apply after a CLOSE.
func (c *compound) noteClosed(sid locks.StateID) {
	if id, ok := sid.OpenID(c.client); ok {
		if f := c.p.leader.Load(); f != nil {
			f.opens.mu.Lock()
			defer f.opens.mu.Unlock()
			f.opens.noteClosed(c.p.table.Opens, clientOpen{c.client, id})
		}
	}
}

// bypass is the state of a compound that has an OPEN or a CLOSE, but runs on a read-only Tx.
type bypass struct {
	c     *compound
	opens *unloggedOpens // nil for any other compound
	// locked is set once the compound holds opens.mu. It keeps the lock until its reply is
	// recorded, so that neither a retry nor Leader.Settle sees its effect without the reply.
	locked  bool
	claimed bool // see claimSlot
	opening bool // it has reached an OPEN
}

// recorded reports whether the replicated state has the reply to a request, or to a later one on
// its slot.
func (p *Program) recorded(seq *sequenceArgs) bool {
	slot, _ := p.sessions.Slot(seq.session, seq.slot)
	return slot.Used && (slot.Seq == seq.seqid || state.IsLateDuplicate(slot.Seq, seq.seqid))
}

// beginBypass is called by SEQUENCE on a read-only Tx, for a compound that Summary.Unlogged
// describes.
func (c *compound) beginBypass() {
	f := c.p.leader.Load()
	if f == nil || c.p.recorded(&c.seq) {
		c.req.NeedsLog = true
		return
	}
	c.requestFingerprint = c.fingerprint()
	c.bypass = bypass{c: c, opens: f.opens}
}

// claimSlot locks the leader's opens until the compound is released, and reports whether the
// compound may change them. It may not if it is a duplicate, or is about to be executed again.
func (b *bypass) claimSlot() bool {
	c := b.c
	if !c.tx.Hold() {
		return false
	}
	b.opens.mu.Lock()
	b.locked = true
	last, known := b.opens.slots[c.seq.session][c.seq.slot]
	switch retry := known && last.seq == c.seq.seqid; {
	case retry && last.reply != nil && last.fingerprint == c.requestFingerprint:
		c.replay = true
		c.cachedReply = last.reply
	case retry, known && state.IsLateDuplicate(last.seq, c.seq.seqid), !known && b.opens.slotCount >= maxSlotRecords:
		c.req.NeedsLog = true // the checks on that path tell these apart
	default:
		b.claimed = true
	}
	return b.claimed
}

// end records the compound's reply, or that it is left to the log. st is its status.
func (b *bypass) end(st nfsstatus.Status) {
	c := b.c
	// After a failed read, the compound is executed again.
	if !b.locked && st != nfsstatus.ErrIO {
		// In the log, a CLOSE works even if its file handle no longer does; see resolveHeld.
		c.req.NeedsLog = c.req.NeedsLog || !b.opening
		b.claimSlot()
	}
	if c.replay {
		c.req.NeedsLog = false
	}
	if !b.claimed {
		return
	}
	record := slotRecord{seq: c.seq.seqid, fingerprint: c.requestFingerprint}
	if !c.req.NeedsLog {
		record.reply = bytes.Clone(c.e.Bytes()[c.start:])
	}
	b.opens.record(slotID{c.seq.session, c.seq.slot}, record)
}

func (u *unloggedOpens) record(id slotID, r slotRecord) {
	slots := u.slots[id.session]
	if slots == nil {
		slots = make(map[uint32]slotRecord)
		u.slots[id.session] = slots
	}
	before := len(slots)
	slots[id.slot] = r
	u.slotCount += len(slots) - before
}

// needsLog abandons a compound that has turned out to change replicated state.
func (c *compound) needsLog() nfsstatus.Status {
	c.req.NeedsLog = true
	return nfsstatus.ErrDelay
}

// open grants an open that has passed all checks of the file system.
func (b *bypass) open(n *schema.Inode, a *locks.OpenArgs) (locks.StateID, nfsstatus.Status) {
	c := b.c
	if !b.claimSlot() {
		return locks.StateID{}, nfsstatus.ErrDelay
	}
	u, t, owner := b.opens, c.p.table.Opens, locks.TagOf(a.Owner)
	_, generation := t.Unlogged()
	if !u.granting || n.Nlink == 0 || u.fenced(a.Client, a.Ino, owner) || t.HasOwner(a.Client, a.Ino, owner) ||
		(a.Access&locks.AccessWrite != 0 && u.offers.proposed[a.Ino]) ||
		!t.Admits(a.Client, a.Ino, a.Access, len(a.Owner), u.perClient[a.Client]) {
		return locks.StateID{}, c.needsLog()
	}
	o := u.ofOwner(a.Client, a.Ino, owner)
	if o == nil {
		u.serial++
		o = &unloggedOpen{UnloggedOpen: locks.UnloggedOpen{
			ID: locks.NewOpenID(a.Access, owner, generation, u.serial), Client: a.Client, Ino: a.Ino, Owner: string(a.Owner),
		}}
		if u.full(a.Client) || t.Knows(o.ID) {
			return locks.StateID{}, c.needsLog()
		}
		u.add(o)
	} else if o.logging || o.Adopted || o.Owner != string(a.Owner) || a.Access&^o.ID.Access() != 0 || len(o.slots) >= maxSlotsPerOpen {
		return locks.StateID{}, c.needsLog()
	}
	o.Upgrade(a.Access)
	if slot := (slotID{c.seq.session, c.seq.slot}); !slices.Contains(o.slots, slot) {
		o.slots = append(o.slots, slot)
	}
	return o.StateID(), nfsstatus.OK
}

// close closes an open that is not in the table, or is provisional.
func (b *bypass) close(n *schema.Inode, sid locks.StateID) nfsstatus.Status {
	c := b.c
	if !b.claimSlot() {
		return nfsstatus.ErrDelay
	}
	u, t := b.opens, c.p.table.Opens
	id, ok := sid.OpenIDOf(c.client, n.Ino)
	if !ok {
		return b.closeProvisional(n, sid)
	}
	key := clientOpen{c.client, id}
	o := u.byID[key]
	if t.Knows(id) || (o != nil && o.logging) {
		return c.needsLog()
	}
	switch {
	case o == nil && !u.adoptable(t, key):
		return nfsstatus.ErrBadStateID
	case o != nil:
		if st := o.CheckSeqid(sid.Seqid); st != nfsstatus.OK {
			return st
		}
		u.remove(o)
	}
	u.noteClosed(t, key)
	return nfsstatus.OK
}

// testUnlogged implements TEST_STATEID for a stateid that is not in the table.
func (c *compound) testUnlogged(sid locks.StateID) nfsstatus.Status {
	id, ok := sid.OpenID(c.client)
	f := c.p.leader.Load()
	if !ok || f == nil || !c.tx.ReadOnly() || c.p.table.Opens.Knows(id) {
		return nfsstatus.ErrBadStateID
	}
	u, key := f.opens, clientOpen{c.client, id}
	u.mu.Lock()
	defer u.mu.Unlock()
	if o := u.byID[key]; o != nil {
		return o.CheckSeqid(sid.Seqid)
	}
	if u.adoptable(c.p.table.Opens, key) {
		return nfsstatus.OK
	}
	return nfsstatus.ErrBadStateID
}

// slotRecordAge is the age from which records are dropped while there are too many.
const slotRecordAge = int64(10 * time.Second)

// pruneSlots drops the records of sessions that have ended, and old ones if space is running out.
// The caller holds the volume's lock.
func (u *unloggedOpens) pruneSlots(sessions *state.Tables, nowNS int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	age := u.slotCount > maxSlotRecords/2 && nowNS-u.agedAt >= slotRecordAge
	if age {
		u.agedAt = nowNS
	}
	for id, slots := range u.slots {
		if _, st := sessions.Session(id); st != nfsstatus.OK {
			u.slotCount -= len(slots)
			delete(u.slots, id)
		} else if age {
			for slot, r := range slots {
				if r.stale {
					u.slotCount--
					delete(slots, slot)
				} else {
					r.stale = true
					slots[slot] = r
				}
			}
		}
	}
}
