package locks

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// A pair of share access and deny modes has a number below comboCount, in which the deny mode takes
// the lowest denyBits bits. open.shareModeBits is a set of such numbers, with one bit for each.
const (
	denyBits   = 2
	comboCount = 16
)

// combo returns the bit that represents a pair of share access and deny modes in
// open.shareModeBits.
func combo(access, deny uint32) uint16 { return 1 << (access<<denyBits | deny) }

// comboModes returns the pair of modes that has the given number.
func comboModes(number uint32) (access, deny uint32) { return number >> denyBits, number & DenyBoth }

// union returns the bitwise OR of the access modes and of the deny modes in combos.
func union(combos uint16) (access, deny uint32) {
	for i := range uint32(comboCount) {
		if combos&(1<<i) != 0 {
			pairAccess, pairDeny := comboModes(i)
			access |= pairAccess
			deny |= pairDeny
		}
	}
	return access, deny
}

// within returns the pairs in combos whose modes are subsets of access and deny.
func within(combos uint16, access, deny uint32) uint16 {
	var allowed uint16
	for i := range uint32(comboCount) {
		pairAccess, pairDeny := comboModes(i)
		if includes(access, pairAccess) && includes(deny, pairDeny) {
			allowed |= 1 << i
		}
	}
	return combos & allowed
}

// includes reports whether an access or deny mode has all bits of part.
func includes(mode, part uint32) bool { return part&^mode == 0 }

func validShare(access, deny uint32) bool {
	return access >= AccessRead && access <= AccessBoth && deny <= DenyBoth
}

// adjustModeCounts adds (n = 1) or removes (n = -1) the modes of an open or a share reservation in
// the file's counters. Bit 0 of a mode stands for reading, and bit 1 for writing.
func (f *file) adjustModeCounts(access, deny uint32, n int) {
	for bit := range 2 {
		if access&(1<<bit) != 0 {
			f.accessCounts[bit] += n
		}
		if deny&(1<<bit) != 0 {
			f.denyCounts[bit] += n
		}
	}
}

// denies reports whether any open or share reservation denies part of access. The owner's own opens
// count too (RFC 8881 section 9.7).
func (f *file) denies(access uint32) bool { return anyCounted(f.denyCounts, access) }

// hasAccess reports whether any open or share reservation has access that deny forbids.
func (f *file) hasAccess(deny uint32) bool { return anyCounted(f.accessCounts, deny) }

// shareConflict reports whether any open or share reservation conflicts with a new one that has the
// given modes.
func (f *file) shareConflict(access, deny uint32) bool { return f.denies(access) || f.hasAccess(deny) }

// anyCounted reports whether file.accessCounts or file.denyCounts has a count for any bit of a
// mode.
func anyCounted(counts [2]int, mode uint32) bool {
	read := mode&AccessRead != 0 && counts[0] > 0
	write := mode&AccessWrite != 0 && counts[1] > 0
	return read || write
}

// CheckOpen performs the checks of Open and changes nothing, except that it records a limit that
// was hit. It is used before an OPEN truncates.
func (t *Opens) CheckOpen(args *OpenArgs) nfsstatus.Status {
	_, _, status := t.checkOpen(args)
	return status
}

// checkOpen is like CheckOpen, but also returns the client and the existing open that the request
// would upgrade, if any.
func (t *Opens) checkOpen(args *OpenArgs) (*Client, *open, nfsstatus.Status) {
	client := t.index.clients[args.Client]
	if client == nil {
		return nil, nil, nfsstatus.ErrStaleClientID
	}
	if !validShare(args.Access, args.Deny) || len(args.Owner) > t.limits.OwnerBytes {
		return nil, nil, nfsstatus.ErrInval
	}
	if status := client.mayLock(args.Reclaim); status != nfsstatus.OK {
		return nil, nil, status
	}
	if file := t.index.files[args.Ino]; file != nil && file.shareConflict(args.Access, args.Deny) {
		return nil, nil, nfsstatus.ErrShareDenied
	}

	existing := client.opens[openKey{owner: string(args.Owner), ino: args.Ino}]
	if existing == nil {
		// An open that was adopted from an earlier leader is known only by its owner's tag.
		existing = client.opens[openKey{ino: args.Ino, adopted: true, tag: TagOf(args.Owner)}]
	}
	if existing != nil {
		return client, existing, nfsstatus.OK
	}

	// Only a new open counts toward the limits.
	clientFull := len(client.opens) >= t.limits.OpensPerClient
	tableFull := len(t.byID) >= t.limits.Opens
	if clientFull || tableFull {
		t.budget.RecordLimit(LimitOpens)
		return nil, nil, nfsstatus.ErrNoSpace
	}
	if !t.budget.hasSpace(client.host, openBytes+len(args.Owner)) {
		return nil, nil, nfsstatus.ErrNoSpace
	}
	return client, nil, nfsstatus.OK
}

// Open adds an open, or upgrades the owner's existing open of the file (RFC 8881 section 18.16.3).
// It can fail with NFS4ERR_SHARE_DENIED, NFS4ERR_GRACE (also before the client's RECLAIM_COMPLETE),
// NFS4ERR_INVAL for bad share bits, or NFS4ERR_NOSPC if there are too many opens or the memory
// budget is used up.
func (t *Opens) Open(kv KV, args *OpenArgs) (StateID, nfsstatus.Status) {
	client, existing, status := t.checkOpen(args)
	if status != nfsstatus.OK {
		return StateID{}, status
	}

	open := existing
	switch {
	case existing == nil:
		open = t.newOpen(kv, client, args)
	case existing.seqid == 0 && len(existing.lockStates) == 0:
		// The open was adopted and its seqid is unknown, so a new stateid replaces it. A client
		// cannot order the replies to its OPENs without consecutive seqids, and Linux waits 5 s for
		// a missing one.
		open = t.newOpen(kv, client, args)
		open.setShareModes(open.shareModeBits | existing.shareModeBits)
		t.dropOpen(kv, existing)
	default:
		t.upgrade(kv, existing, args)
	}

	t.records.putOpen(kv, open)
	return open.stateID(), nfsstatus.OK
}

// newOpen creates an open and adds it to the indexes. The caller stores it with putOpen.
func (t *Opens) newOpen(kv KV, client *Client, args *OpenArgs) *open {
	open := &open{
		id:            t.records.nextID(),
		client:        client,
		owner:         string(args.Owner),
		seqid:         1,
		shareModeBits: combo(args.Access, args.Deny),
	}

	// The leader answers a CLOSE from its memory only while unlogged opens are allowed, and never
	// for a share reservation, which would go on denying others.
	if args.Provisional && args.Deny == 0 && t.unloggedAllowed {
		open.certainty = provisional
	}

	t.addOpen(open, args.Ino)
	t.records.putCounter(kv)
	return open
}

// upgrade adds the modes of another OPEN to an open. The caller stores it with putOpen.
func (t *Opens) upgrade(kv KV, open *open, args *OpenArgs) {
	if open.is(doubtful) {
		// The client may have closed the open, and would then not expect its next seqid.
		t.renumber(kv, open)
	} else {
		// An adopted open has seqid 0 until the true one is known, which is at least 1.
		open.seqid = nextSeqid(max(open.seqid, 1))
	}

	t.setCertainty(open, confirmed)
	open.setShareModes(open.shareModeBits | combo(args.Access, args.Deny))
}

// addOpen adds an open to the indexes. open.shareModeBits must be set.
func (t *Opens) addOpen(open *open, ino schema.Ino) {
	open.file = t.index.fileFor(ino)
	open.file.openCount++

	t.index.openCounts[clientOnFile{file: open.file, client: open.client}]++
	open.client.opens[open.key(ino)] = open
	t.opensPerTag[tagOnFile{client: open.client, ino: ino, tag: open.tag()}]++
	t.byID[open.id] = open
	t.setCertainty(open, open.certainty) // updates t.provisional

	t.budget.Charge(open.client, openBytes+len(open.owner))
	open.setShareModes(open.shareModeBits)
}

// setShareModes replaces the open's pairs of access and deny modes with combos (see combo), and
// updates the file's counts of those modes.
func (o *open) setShareModes(combos uint16) {
	o.file.adjustModeCounts(o.access, o.deny, -1)
	o.shareModeBits = combos
	o.access, o.deny = union(combos)
	o.file.adjustModeCounts(o.access, o.deny, 1)
}

// Downgrade is OPEN_DOWNGRADE. It returns NFS4ERR_INVAL unless access and deny are the union of
// some of the opens in effect (RFC 8881 section 18.18.3). The modes of the earlier OPENs that asked
// for more are dropped.
func (t *Opens) Downgrade(
	kv KV, client ClientID, ino schema.Ino, sid StateID, access, deny uint32,
) (StateID, nfsstatus.Status) {
	open, status := t.resolveOpen(client, ino, sid)
	if status != nfsstatus.OK {
		return StateID{}, status
	}
	if !validShare(access, deny) {
		return StateID{}, nfsstatus.ErrInval
	}

	remaining := within(open.shareModeBits, access, deny)
	remainingAccess, remainingDeny := union(remaining)
	if remainingAccess != access || remainingDeny != deny {
		return StateID{}, nfsstatus.ErrInval
	}

	t.learnSeqid(kv, open, sid)
	open.seqid = nextSeqid(open.seqid)
	open.setShareModes(remaining)
	t.records.putOpen(kv, open)
	return open.stateID(), nfsstatus.OK
}

// Close is CLOSE (RFC 8881 section 18.2): it frees the open, its lock stateids and their locks.
func (t *Opens) Close(kv KV, client ClientID, ino schema.Ino, sid StateID) (CloseResult, nfsstatus.Status) {
	open, status := t.resolveOpen(client, ino, sid)
	if status != nfsstatus.OK {
		return CloseResult{}, status
	}

	t.dropOpen(kv, open)
	lastClose := !t.index.inUse(ino)
	toNotify := t.queue.wake(kv, open.file)
	return CloseResult{StateID: InvalidStateID, LastClose: lastClose, Notify: toNotify}, nfsstatus.OK
}

// dropOpen removes an open and its lock states. The caller must wake the file's waiters, but only
// once, after dropping all opens.
func (t *Opens) dropOpen(kv KV, open *open) {
	file := open.file
	for len(open.lockStates) > 0 {
		t.dropLockState(kv, open.lockStates[len(open.lockStates)-1])
	}

	file.adjustModeCounts(open.access, open.deny, -1)
	file.openCount--
	delete(open.client.opens, open.key(file.ino))
	decrement(t.opensPerTag, tagOnFile{client: open.client, ino: file.ino, tag: open.tag()})
	delete(t.byID, open.id)
	delete(t.provisional, open.id)

	t.budget.Charge(open.client, -openBytes-len(open.owner))
	kv.Del(t.records.openKey(open.id))

	// A client that no longer has the file open cannot lock it, so its waits end.
	lastOfClient := decrement(t.index.openCounts, clientOnFile{file: file, client: open.client})
	if lastOfClient && len(file.v4Waiters) > 0 {
		t.queue.removeWaiters(kv, file, func(w *Waiter) bool { return w.Client == open.client.id })
	}
	t.index.pruneFile(file)
}

// PermittedDeny returns the deny mode that takes effect, or false if the request must be refused. A
// client with read-only access must not keep others out. Windows denies writing whenever it reads a
// file, so that mode is dropped rather than refused.
func PermittedDeny(deny uint32, readOnly bool) (uint32, bool) {
	if !readOnly {
		return deny, true
	}
	return deny &^ DenyWrite, deny&DenyRead == 0
}
