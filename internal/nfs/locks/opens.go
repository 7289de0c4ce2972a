package locks

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// combo returns the bit that represents a pair of share access and deny modes in open.combos.
func combo(access, deny uint32) uint16 { return 1 << (access<<2 | deny) }

// union returns the bitwise OR of the access modes and of the deny modes in combos.
func union(combos uint16) (access, deny uint32) {
	for i := uint32(0); i < 16; i++ {
		if combos&(1<<i) != 0 {
			access |= i >> 2
			deny |= i & 3
		}
	}
	return access, deny
}

// within returns the pairs in combos whose modes are subsets of access and deny.
func within(combos uint16, access, deny uint32) uint16 {
	var out uint16
	for i := uint32(0); i < 16; i++ {
		if (i>>2)&^access == 0 && (i&3)&^deny == 0 {
			out |= combos & (1 << i)
		}
	}
	return out
}

func validShare(access, deny uint32) bool {
	return access >= AccessRead && access <= AccessBoth && deny <= DenyBoth
}

// count adds n to the file's counter for each bit that is set in access or deny.
func (f *file) count(access, deny uint32, n int) {
	for bit := range 2 {
		if access&(1<<bit) != 0 {
			f.access[bit] += n
		}
		if deny&(1<<bit) != 0 {
			f.deny[bit] += n
		}
	}
}

// denies reports whether any open or share reservation denies part of access. The owner's own opens
// count too (RFC 8881 section 9.7).
func (f *file) denies(access uint32) bool { return anyCounted(f.deny, access) }

// hasAccess reports whether any open or share reservation has access that deny forbids.
func (f *file) hasAccess(deny uint32) bool { return anyCounted(f.access, deny) }

func anyCounted(counts [2]int, bits uint32) bool {
	return (bits&1 != 0 && counts[0] > 0) || (bits&2 != 0 && counts[1] > 0)
}

// CheckOpen performs the checks of Open without changing anything. It is used before an OPEN
// truncates.
func (t *Opens) CheckOpen(a *OpenArgs) nfsstatus.Status {
	_, _, st := t.checkOpen(a)
	return st
}

// checkOpen is like CheckOpen, but also returns the client and the existing open that the request
// would upgrade, if any.
func (t *Opens) checkOpen(a *OpenArgs) (*Client, *open, nfsstatus.Status) {
	c := t.index.clients[a.Client]
	if c == nil {
		return nil, nil, nfsstatus.ErrStaleClientID
	}
	if !validShare(a.Access, a.Deny) || len(a.Owner) > t.limits.OwnerBytes {
		return nil, nil, nfsstatus.ErrInval
	}
	if st := c.mayLock(a.Reclaim); st != nfsstatus.OK {
		return nil, nil, st
	}
	o := c.opens[openKey{owner: string(a.Owner), ino: a.Ino}]
	if o == nil {
		o = c.opens[openKey{ino: a.Ino, adopted: true, tag: TagOf(a.Owner)}]
	}
	if f := t.index.files[a.Ino]; f != nil && (f.denies(a.Access) || f.hasAccess(a.Deny)) {
		return nil, nil, nfsstatus.ErrShareDenied
	}
	if o == nil && (len(c.opens) >= t.limits.OpensPerClient || len(t.byID) >= t.limits.Opens) {
		t.budget.RecordLimit(LimitOpens)
		return nil, nil, nfsstatus.ErrNoSpace
	}
	if o == nil && !t.budget.hasSpace(c.host, openBytes+len(a.Owner)) {
		return nil, nil, nfsstatus.ErrNoSpace
	}
	return c, o, nfsstatus.OK
}

// Open adds an open, or upgrades the owner's existing open of the file (RFC 8881 section 18.16.3).
// It can fail with NFS4ERR_SHARE_DENIED, NFS4ERR_GRACE (also before the client's RECLAIM_COMPLETE),
// NFS4ERR_INVAL for bad share bits, or NFS4ERR_NOSPC at a limit.
func (t *Opens) Open(kv KV, a *OpenArgs) (StateID, nfsstatus.Status) {
	c, o, st := t.checkOpen(a)
	if st != nfsstatus.OK {
		return StateID{}, st
	}
	// A client cannot order the replies to its OPENs without consecutive seqids, and Linux waits 5
	// s for a missing one. If the seqid of an adopted open is unknown, a new stateid replaces it.
	// The same goes for an open that the client may have closed.
	if old := o; o == nil || (o.seqid == 0 && len(o.locks) == 0) {
		o = &open{id: t.mirror.nextID(), client: c, owner: string(a.Owner), seqid: 1, combos: combo(a.Access, a.Deny)}
		if a.Provisional && a.Deny == 0 && t.unlogged {
			o.certainty = provisional
		}
		t.addOpen(o, a.Ino)
		t.mirror.putMeta(kv)
		if old != nil {
			o.reserve(o.combos | old.combos)
			t.dropOpen(kv, old)
		}
	} else {
		if o.is(doubtful) {
			t.renumber(kv, o)
		} else {
			o.seqid = nextSeqid(max(o.seqid, 1))
		}
		t.setCertainty(o, confirmed)
		o.reserve(o.combos | combo(a.Access, a.Deny))
	}
	t.mirror.putOpen(kv, o)
	return o.stateID(), nfsstatus.OK
}

// addOpen adds an open to the indexes. o.combos must be set.
func (t *Opens) addOpen(o *open, ino schema.Ino) {
	o.file = t.index.fileFor(ino)
	o.file.opens++
	t.index.users[clientOnFile{o.file, o.client}]++
	o.client.opens[o.key(ino)] = o
	t.tags[tagOnFile{o.client, ino, o.tag()}]++
	t.byID[o.id] = o
	t.setCertainty(o, o.certainty)
	t.budget.Charge(o.client, openBytes+len(o.owner))
	o.reserve(o.combos)
}

// reserve replaces the open's share reservations with combos.
func (o *open) reserve(combos uint16) {
	o.file.count(o.access, o.deny, -1)
	o.combos = combos
	o.access, o.deny = union(combos)
	o.file.count(o.access, o.deny, 1)
}

// Downgrade is OPEN_DOWNGRADE. It returns NFS4ERR_INVAL unless access and deny are the union of
// some of the opens in effect (RFC 8881 section 18.18.3). Opens that asked for more are removed.
func (t *Opens) Downgrade(kv KV, client ClientID, ino schema.Ino, sid StateID, access, deny uint32) (StateID, nfsstatus.Status) {
	o, l, st := t.resolve(client, ino, sid)
	switch {
	case st != nfsstatus.OK:
		return StateID{}, st
	case l != nil:
		return StateID{}, nfsstatus.ErrBadStateID
	case !validShare(access, deny):
		return StateID{}, nfsstatus.ErrInval
	}
	left := within(o.combos, access, deny)
	if a, d := union(left); a != access || d != deny {
		return StateID{}, nfsstatus.ErrInval
	}
	t.observe(kv, o, sid)
	o.seqid = nextSeqid(o.seqid)
	o.reserve(left)
	t.mirror.putOpen(kv, o)
	return o.stateID(), nfsstatus.OK
}

// Close is CLOSE (RFC 8881 section 18.2): it frees the open, its lock stateids and their locks.
func (t *Opens) Close(kv KV, client ClientID, ino schema.Ino, sid StateID) (CloseResult, nfsstatus.Status) {
	o, l, st := t.resolve(client, ino, sid)
	switch {
	case st != nfsstatus.OK:
		return CloseResult{}, st
	case l != nil:
		return CloseResult{}, nfsstatus.ErrBadStateID
	}
	t.dropOpen(kv, o)
	return CloseResult{StateID: InvalidStateID, LastClose: !t.index.inUse(ino), Notify: t.queue.wake(kv, o.file)}, nfsstatus.OK
}

// dropOpen removes an open and its lock states. The caller must wake the file's waiters, but only
// once, after dropping all opens.
func (t *Opens) dropOpen(kv KV, o *open) {
	f := o.file
	for len(o.locks) > 0 {
		t.dropLockState(kv, o.locks[len(o.locks)-1])
	}
	f.count(o.access, o.deny, -1)
	f.opens--
	delete(o.client.opens, o.key(f.ino))
	decrement(t.tags, tagOnFile{o.client, f.ino, o.tag()})
	delete(t.byID, o.id)
	delete(t.provisional, o.id)
	t.budget.Charge(o.client, -openBytes-len(o.owner))
	kv.Del(t.mirror.openKey(o.id))
	if decrement(t.index.users, clientOnFile{f, o.client}) && len(f.waiters) > 0 {
		t.queue.removeWaiters(kv, f, func(w *Waiter) bool { return w.Client == o.client.id })
	}
	t.index.releaseFile(f)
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
