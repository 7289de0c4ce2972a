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
	// suspecting is set while Leader.noteSuspect has anything to do.
	suspecting atomic.Bool
	// offering is set while delegationOffers.proposedFiles is not empty.
	offering atomic.Bool

	// mu guards the following fields. It is acquired after the volume's lock.
	mu sync.Mutex
	// granting is false while this leader wants all opens to be logged, which is at least until
	// logAllUntil.
	granting    bool
	logAllUntil int64
	// mayHaveInherited is set until inheritedUntil if an earlier leader may have left unlogged
	// opens.
	mayHaveInherited bool
	inheritedUntil   int64
	settling         bool // a command of Leader.Settle is on its way through the log
	serial           uint32

	byID          map[clientOpen]*unloggedOpen
	byFile        map[schema.Ino][]*unloggedOpen
	countByClient map[locks.ClientID]int
	// closedInherited holds the opens of earlier leaders that were closed, so that they are not
	// adopted.
	closedInherited map[clientOpen]bool
	fences          map[fenceKey]fence
	slots           map[state.SessionID]map[uint32]slotRecord
	// slotCount is the number of records in slots.
	slotCount int
	agedAt    int64 // when the records were last marked as stale
	// orphans lists the files that were retained because they might have unlogged opens. If
	// needsOrphanScan is set, the list is incomplete.
	orphans         []schema.Ino
	needsOrphanScan bool

	// closes holds the unlogged CLOSEs, oldest first. An open with a counter below confirmedBelow
	// can no longer be closed without the log. aging.below is the next value of confirmedBelow, and
	// is due at the time aging.until.
	closes         []unloggedClose
	confirmedBelow uint64
	aging          struct {
		below uint64
		until int64
	}
	// doubtBelow exceeds the counters of all provisional opens that earlier leaders granted, and
	// may have closed without the log. It is 0 if no such open is left.
	doubtBelow uint64

	// suspects is described in suspects.go. removedSuspects has the time of the last use of those
	// that were removed, and is not checked again before nextSuspectCheck.
	suspects         map[schema.Ino]bool
	removedSuspects  map[schema.Ino]int64
	nextSuspectCheck int64

	offers delegationOffers
}

type clientOpen struct {
	client locks.ClientID
	id     locks.OpenID
}

type unloggedOpen struct {
	locks.UnloggedOpen
	// dueAt is the time at which to log the open. It is 0 until Leader.Settle has first seen it.
	dueAt   int64
	urgent  bool // a request waits until it is logged, or it was adopted
	logging bool // it is part of the command that is on its way, and must not change
	// slots are those on which the OPENs arrived.
	slots []slotID
}

type slotID struct {
	session state.SessionID
	slot    uint32
}

// slotID returns the slot of the request.
func (s *sequenceArgs) slotID() slotID { return slotID{session: s.session, slot: s.slot} }

// slotRecord is the last request on a slot that could have bypassed the log.
type slotRecord struct {
	seq, fingerprint uint32
	reply            []byte // nil if the request was left to the log
	stale            bool   // it is older than unloggedOpens.agedAt
}

// hasReply reports whether the leader answered the request, instead of leaving it to the log.
func (r slotRecord) hasReply() bool { return r.reply != nil }

// answers reports whether r has the reply to the request with the given sequence number.
func (r slotRecord) answers(seq uint32) bool { return r.reply != nil && r.seq == seq }

// newUnloggedOpens returns the record for a new leader. If the table allows for unlogged opens, an
// earlier leader may have left some.
func newUnloggedOpens(program *Program, tx *volume.Tx, nowNS int64) *unloggedOpens {
	inherited, generation := program.table.Opens.UnloggedAllowed()
	unlogged := &unloggedOpens{
		firstGeneration:  generation + 1,
		firstIno:         tx.NextIno(),
		work:             make(chan struct{}, 1),
		logAllUntil:      nowNS,
		mayHaveInherited: inherited,
		inheritedUntil:   nowNS + int64(program.cfg.Lease),
		byID:             make(map[clientOpen]*unloggedOpen),
		byFile:           make(map[schema.Ino][]*unloggedOpen),
		countByClient:    make(map[locks.ClientID]int),
		closedInherited:  make(map[clientOpen]bool),
		fences:           make(map[fenceKey]fence),
		slots:            make(map[state.SessionID]map[uint32]slotRecord),
		needsOrphanScan:  true,
		suspects:         make(map[schema.Ino]bool),
		removedSuspects:  make(map[schema.Ino]int64),
	}
	unlogged.offers = delegationOffers{
		byFile:        make(map[clientFile]*delegationOffer),
		proposedFiles: make(map[schema.Ino]bool),
		scansUntil:    nowNS,
	}
	unlogged.aging.until = nowNS
	unlogged.nextSuspectCheck = nowNS

	// An earlier leader may have closed any open that is provisional now.
	if next := program.table.Opens.NextCounter(); program.table.Opens.AnyProvisional(next) {
		unlogged.doubtBelow = next
	}
	unlogged.suspecting.Store(inherited)
	return unlogged
}

// wake tells Leader.RunSettle that there may be work.
func (u *unloggedOpens) wake() { wait.Notify(u.work) }

func (u *unloggedOpens) add(open *unloggedOpen) {
	u.byID[clientOpen{client: open.Client, id: open.ID}] = open
	u.byFile[open.Ino] = append(u.byFile[open.Ino], open)
	u.countByClient[open.Client]++
}

func (u *unloggedOpens) remove(open *unloggedOpen) {
	delete(u.byID, clientOpen{client: open.Client, id: open.ID})

	u.byFile[open.Ino] = slices.DeleteFunc(u.byFile[open.Ino], func(other *unloggedOpen) bool { return other == open })
	if len(u.byFile[open.Ino]) == 0 {
		delete(u.byFile, open.Ino)
	}

	u.countByClient[open.Client]--
	if u.countByClient[open.Client] == 0 {
		delete(u.countByClient, open.Client)
	}

	// A request is waiting for this open to be logged, and no command is going to wake it.
	if open.urgent && !open.logging {
		u.changed.Signal()
	}
}

// full reports whether the client may have no more unlogged opens.
func (u *unloggedOpens) full(client locks.ClientID) bool {
	return len(u.byID) >= maxUnlogged || u.countByClient[client] >= maxUnloggedPerClient
}

// ofOwner returns the open of a file by an owner with the given tag, or nil.
func (u *unloggedOpens) ofOwner(client locks.ClientID, ino schema.Ino, owner locks.Tag) *unloggedOpen {
	for _, open := range u.byFile[ino] {
		if open.Client == client && open.ID.Tag() == owner {
			return open
		}
	}
	return nil
}

// generations returns how many generations of unlogged opens this leader has started. One starts
// each time that the table begins to allow for such opens. The caller holds the volume's lock.
func (u *unloggedOpens) generations(table *locks.Opens) uint32 {
	_, newest := table.UnloggedAllowed()
	return newest + 1 - u.firstGeneration
}

// adoptable reports whether an open that neither the table nor u has may still be in effect,
// because an earlier leader granted it.
func (u *unloggedOpens) adoptable(table *locks.Opens, key clientOpen) bool {
	return table.Unfinished(key.id) && !key.id.InGenerations(u.firstGeneration, u.generations(table)) &&
		!u.closedInherited[key]
}

// noteClosed records that an earlier leader's open has been closed, so that a late request does not
// get it adopted. The record starts over when it is full.
func (u *unloggedOpens) noteClosed(table *locks.Opens, key clientOpen) {
	if !u.adoptable(table, key) {
		return
	}
	if len(u.closedInherited) >= maxClosed {
		clear(u.closedInherited)
	}
	u.closedInherited[key] = true
}

// knowsAllOpens reports whether this leader has all unlogged opens of a file. That is so if no
// earlier leader's opens need to be allowed for, or if the file was created under this leader.
func (u *unloggedOpens) knowsAllOpens(ino schema.Ino) bool {
	return !u.mayHaveInherited || ino.CreatedSince(u.firstIno)
}

// maxOrphans bounds unloggedOpens.orphans, which also grows after this node's term has ended.
const maxOrphans = 1 << 16

// Retains implements volume.Guard. A removed file is kept while it may have unlogged opens. The
// leader notes it, so that a later command frees it.
func (p *Program) Retains(tx *volume.Tx, ino schema.Ino) bool {
	if p.table.Opens.Settled(tx, ino) {
		return false
	}

	if leader := p.leader.Load(); leader != nil {
		unlogged := leader.opens
		unlogged.mu.Lock()
		defer unlogged.mu.Unlock()

		// A file that is not listed here is found by a later scan of Leader.findOrphans.
		if len(unlogged.orphans) >= maxOrphans {
			unlogged.needsOrphanScan = true
		} else if unlogged.knowsAllOpens(ino) {
			unlogged.orphans = append(unlogged.orphans, ino)
			unlogged.wake()
		}
	}
	return true
}

// dropReplacedOpen drops the owner's unlogged open of a file after an OPEN has been applied. The
// leader normally has that open logged first, but after a concurrent RENAME the OPEN's name may
// lead to another file than the leader predicted. The client has now been given a new stateid, and
// will never close the old one.
func (c *compound) dropReplacedOpen(ino schema.Ino) {
	leader := c.program.leader.Load()
	if leader == nil {
		return
	}

	unlogged := leader.opens
	unlogged.mu.Lock()
	defer unlogged.mu.Unlock()

	open := unlogged.ofOwner(c.client, ino, locks.TagOf(c.args.open.owner))
	if open == nil || open.logging {
		return
	}
	// Of an adopted open's owner, only the tag is known.
	if open.Adopted || open.Owner == string(c.args.open.owner) {
		unlogged.remove(open)
	}
}

// noteClosed is called in apply after a CLOSE. It keeps the leader from adopting the open again,
// now that the table no longer has it.
func (c *compound) noteClosed(stateid locks.StateID) {
	id, ok := stateid.OpenID(c.client)
	leader := c.program.leader.Load()
	if !ok || leader == nil {
		return
	}

	leader.opens.mu.Lock()
	defer leader.opens.mu.Unlock()
	leader.opens.noteClosed(c.program.table.Opens, clientOpen{client: c.client, id: id})
}

// bypass is the state of a compound that has an OPEN or a CLOSE, but runs on a read-only Tx.
type bypass struct {
	c     *compound
	opens *unloggedOpens // nil for any other compound
	// locked is set once the compound holds opens.mu. It keeps the lock until its reply is
	// recorded, so that neither a retry nor Leader.Settle sees its effect without the reply.
	locked      bool
	slotClaimed bool          // see claimSlot
	reachedOpen bool          // it has reached an OPEN
	added       *unloggedOpen // the open that it has added, if any
}

// active reports whether the compound is trying to bypass the log.
func (b *bypass) active() bool { return b.opens != nil }

// recorded reports whether the replicated state has the reply to a request, or to a later one on
// its slot.
func (p *Program) recorded(seq *sequenceArgs) bool {
	slot, _ := p.sessions.Slot(seq.session, seq.slot)
	if !slot.Used {
		return false
	}
	return slot.Seq == seq.seqid || state.IsLateDuplicate(slot.Seq, seq.seqid)
}

// beginBypass lets a compound answer its OPEN or CLOSE from the leader's memory. SEQUENCE calls it
// on a read-only Tx if Summary.Unlogged is set. The retry of a logged request is left to apply,
// which has its reply.
func (c *compound) beginBypass() {
	leader := c.program.leader.Load()
	if leader == nil || c.program.recorded(&c.seq) {
		c.req.NeedsLog = true
		return
	}

	c.requestFingerprint = c.fingerprint()
	c.bypass = bypass{c: c, opens: leader.opens}
}

// claimSlot locks the leader's opens until the compound is released, and reports whether the
// compound may change them. It may not if it is a duplicate, or is about to be executed again. For
// the retry of a request that was answered from memory, claimSlot arranges a replay of the reply.
// Other duplicates, and requests for whose record there is no room, are left to the log.
func (b *bypass) claimSlot() bool {
	c := b.c
	if !c.tx.Hold() {
		return false
	}
	b.opens.mu.Lock()
	b.locked = true

	last, known := b.opens.slots[c.seq.session][c.seq.slot]
	retry := known && last.seq == c.seq.seqid
	answered := last.hasReply() && last.fingerprint == c.requestFingerprint
	late := known && state.IsLateDuplicate(last.seq, c.seq.seqid)
	noRoom := !known && b.opens.slotCount >= maxSlotRecords

	switch {
	case retry && answered:
		c.isReplay = true
		c.cachedReply = last.reply
	case retry || late || noRoom:
		// The checks of a logged request tell these cases apart.
		c.req.NeedsLog = true
	default:
		b.slotClaimed = true
	}
	return b.slotClaimed
}

// end is called when the compound has ended with status. It stores the reply in the leader's record
// of the slot, for a retry. If the request is left to the log, the record has no reply.
func (b *bypass) end(status nfsstatus.Status) {
	c := b.c

	// A compound that has failed before it could claim its slot does so now.
	failedEarly := !b.locked
	willRunAgain := status == nfsstatus.ErrIO
	if failedEarly && !willRunAgain {
		// In the log, a CLOSE works even if its file handle no longer does; see resolveHeld.
		if !b.reachedOpen {
			c.req.NeedsLog = true
		}
		b.claimSlot()
	}

	// A retry is answered with the recorded reply, whatever this execution has run into.
	if c.isReplay {
		c.req.NeedsLog = false
	}
	if !b.slotClaimed {
		return
	}

	if b.added != nil {
		b.opens.wake()
	}

	record := slotRecord{seq: c.seq.seqid, fingerprint: c.requestFingerprint}
	if !c.req.NeedsLog {
		record.reply = bytes.Clone(c.reply.Bytes()[c.replyStart:])
	}
	b.opens.record(c.seq.slotID(), record)
}

// record stores the last request of a slot.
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

// deferToLog abandons a compound that has turned out to change replicated state. The status only
// ends the execution: the reply is discarded, and the request is proposed.
func (c *compound) deferToLog() nfsstatus.Status {
	c.req.NeedsLog = true
	return nfsstatus.ErrDelay
}

// delayWrite ends a compound with volume.Request.LacksSpace at its first mutating operation. The
// WRITE itself gets NFS4ERR_DELAY, not the SEQUENCE before it. Linux would otherwise keep the slot
// while it waits, and have none left for the REMOVE that frees the space.
func (c *compound) delayWrite(op uint32) nfsstatus.Status {
	if op != opnumWrite || !c.bypass.active() {
		return c.deferToLog()
	}

	c.bypass.claimSlot() // end sees to a duplicate
	return nfsstatus.ErrDelay
}

// open grants an open that has passed all checks of the file system.
func (b *bypass) open(inode *schema.Inode, args *locks.OpenArgs) (locks.StateID, nfsstatus.Status) {
	c := b.c
	if !b.claimSlot() {
		// The client never sees this status: the compound is replayed, logged or executed again.
		return locks.StateID{}, nfsstatus.ErrDelay
	}

	unlogged := b.opens
	table := c.program.table.Opens
	owner := locks.TagOf(args.Owner)
	_, generation := table.UnloggedAllowed()

	// A file without a name gets no unlogged opens, because apply may free it.
	if inode.Nlink == 0 || !unlogged.mayGrant(table, args, owner) {
		return locks.StateID{}, c.deferToLog()
	}

	open := unlogged.ofOwner(args.Client, args.Ino, owner)
	if open == nil {
		unlogged.serial++
		open = &unloggedOpen{UnloggedOpen: locks.UnloggedOpen{
			ID:     locks.NewOpenID(args.Access, owner, generation, unlogged.serial),
			Client: args.Client,
			Ino:    args.Ino,
			Owner:  string(args.Owner),
		}}
		// The fields of an ID wrap around, so a long-lived open in the table may have the same one.
		if unlogged.full(args.Client) || table.Knows(open.ID) {
			return locks.StateID{}, c.deferToLog()
		}
		unlogged.add(open)
		b.added = open
	} else if !open.mayReopen(args) {
		return locks.StateID{}, c.deferToLog()
	}

	open.Upgrade(args.Access)
	if slot := c.seq.slotID(); !slices.Contains(open.slots, slot) {
		open.slots = append(open.slots, slot)
	}
	return open.StateID(), nfsstatus.OK
}

// dropAdded removes the open that the compound has added, and reports whether there was one.
// Nothing else has seen that open, because the compound still holds the lock.
func (b *bypass) dropAdded() bool {
	if b.added == nil {
		return false
	}
	b.opens.remove(b.added)
	b.added = nil
	return true
}

// mayGrant reports whether the leader's state and the table let an OPEN bypass the log.
func (u *unloggedOpens) mayGrant(table *locks.Opens, args *locks.OpenArgs, owner locks.Tag) bool {
	if !u.granting || u.fenced(args.Client, args.Ino, owner) {
		return false
	}

	// Once an open is in the table, its owner's further OPENs are logged.
	if table.HasOwner(args.Client, args.Ino, owner) {
		return false
	}

	// A writer conflicts with an offer that has not reached the table yet.
	if args.Access&locks.AccessWrite != 0 && u.offers.proposedFiles[args.Ino] {
		return false
	}
	return table.AdmitsUnlogged(args.Client, args.Ino, args.Access, len(args.Owner), u.countByClient[args.Client])
}

// mayReopen reports whether another OPEN with the same owner tag can be added to the open in
// memory.
func (o *unloggedOpen) mayReopen(args *locks.OpenArgs) bool {
	if o.logging || o.Adopted || len(o.slots) >= maxSlotsPerOpen {
		return false
	}

	// The access mode is part of the stateid, so it cannot grow.
	addsAccess := args.Access&^o.ID.Access() != 0
	return o.Owner == string(args.Owner) && !addsAccess
}

// close closes an open that is not in the table, or is provisional.
func (b *bypass) close(inode *schema.Inode, stateid locks.StateID) nfsstatus.Status {
	c := b.c
	if !b.claimSlot() {
		// The client never sees this status: the compound is replayed, logged or executed again.
		return nfsstatus.ErrDelay
	}

	unlogged := b.opens
	table := c.program.table.Opens
	id, ok := stateid.OpenIDOf(c.client, inode.Ino)
	if !ok {
		return b.closeProvisional(inode, stateid)
	}

	key := clientOpen{client: c.client, id: id}
	open := unlogged.byID[key]
	logging := open != nil && open.logging
	if table.Knows(id) || logging {
		return c.deferToLog()
	}

	// An unknown open may be an earlier leader's, in which case there is nothing to remove.
	if open != nil {
		if status := open.CheckSeqid(stateid.Seqid); status != nfsstatus.OK {
			return status
		}
		unlogged.remove(open)
	} else if !unlogged.adoptable(table, key) {
		return nfsstatus.ErrBadStateID
	}
	unlogged.noteClosed(table, key)
	return nfsstatus.OK
}

// testUnlogged implements TEST_STATEID for a stateid that is not in the table.
func (c *compound) testUnlogged(stateid locks.StateID) nfsstatus.Status {
	id, ok := stateid.OpenID(c.client)
	leader := c.program.leader.Load()
	// In apply, all replicas must give the same answer, so the leader's memory is not consulted.
	onLeader := leader != nil && c.tx.ReadOnly()
	if !ok || !onLeader || c.program.table.Opens.Knows(id) {
		return nfsstatus.ErrBadStateID
	}

	unlogged := leader.opens
	unlogged.mu.Lock()
	defer unlogged.mu.Unlock()

	key := clientOpen{client: c.client, id: id}
	if open := unlogged.byID[key]; open != nil {
		return open.CheckSeqid(stateid.Seqid)
	}
	if unlogged.adoptable(c.program.table.Opens, key) {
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

	mustAge := u.slotCount > maxSlotRecords/2 && nowNS-u.agedAt >= slotRecordAge
	if mustAge {
		u.agedAt = nowNS
	}

	for id, slots := range u.slots {
		if _, status := sessions.Session(id); status != nfsstatus.OK {
			u.slotCount -= len(slots)
			delete(u.slots, id)
		} else if mustAge {
			u.ageSlots(slots)
		}
	}
}

// ageSlots drops the stale records of a session, and marks the others as stale.
func (u *unloggedOpens) ageSlots(slots map[uint32]slotRecord) {
	for slot, record := range slots {
		if record.stale {
			u.slotCount--
			delete(slots, slot)
		} else {
			record.stale = true
			slots[slot] = record
		}
	}
}
