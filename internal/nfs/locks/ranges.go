package locks

import (
	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// maxHandleBytes is NFS4_FHSIZE.
const maxHandleBytes = 128

// Lock is LOCK (RFC 8881 section 18.10). It can fail with NFS4ERR_DENIED and the conflicting lock,
// NFS4ERR_DEADLOCK, NFS4ERR_INVAL for a bad type or range, NFS4ERR_OPENMODE, NFS4ERR_GRACE,
// NFS4ERR_DELAY at a limit, or a stateid error.
func (t *Opens) Lock(kv KV, a *LockArgs) (LockResult, nfsstatus.Status) {
	r, ok := rangelock.FromOffset(a.Offset, a.Length)
	if !ok || !a.Type.Valid() || (a.NewOwner && len(a.Owner) > t.limits.OwnerBytes) {
		return LockResult{}, nfsstatus.ErrInval
	}
	o, l, st := t.resolve(a.Client, a.Ino, a.StateID)
	if st != nfsstatus.OK {
		return LockResult{}, st
	}
	if a.NewOwner != (l == nil) {
		return LockResult{}, nfsstatus.ErrBadStateID // an open stateid instead of a lock stateid, or vice versa
	}
	if st := o.client.mayLock(a.Reclaim); st != nfsstatus.OK {
		return LockResult{}, st
	}
	if need := requiredAccess(a.Type); need&^o.access != 0 {
		return LockResult{}, nfsstatus.ErrOpenMode
	}
	if l == nil {
		t.observe(kv, o, a.StateID)
	}
	var owner *lockOwner
	name := string(a.Owner)
	if l != nil {
		owner, name = l.owner, l.owner.owner
	} else if owner = o.client.lockOwners[name]; owner != nil {
		// The owner may already have a lock state on this open. RFC 8881 section 9.5 lets the
		// client repeat new_lock_owner, which is harmless.
		l = t.lockOf[ownerOnOpen{o, owner}]
	}
	waits := a.Type.waits()
	var toNotify []Waiter
	if waits {
		toNotify = t.queue.skipIfLate(kv, o.file, o.client.id, name)
	}
	var conflicting LockConflict
	held, ok := o.file.conflict(owner, r, a.Type.write())
	if ok {
		o.file.contest(held.Owner)
		conflicting = conflictFrom(held)
	} else if waits {
		conflicting, ok = t.queue.conflictingOffer(o.file, o.client.id, name, r, a.Type.write())
	}
	if ok {
		st := nfsstatus.ErrDenied
		if waits {
			var more []Waiter
			more, st = t.queue.wait(kv, o.file, o.client, name, a)
			toNotify = append(toNotify, more...)
		}
		return LockResult{LockConflict: conflicting, Notify: toNotify}, st
	}
	c := o.client
	if l == nil && (c.lockStates >= t.limits.LocksPerClient || len(t.lockStates) >= t.limits.Locks) {
		t.budget.RecordLimit(LimitLocks)
		return LockResult{Notify: toNotify}, nfsstatus.ErrDelay
	}
	if !t.index.hasSpaceForRanges(c, 2) || (l == nil && !t.budget.hasSpace(c.host, lockStateBytes+lockOwnerBytes+len(name))) {
		return LockResult{Notify: toNotify}, nfsstatus.ErrDelay
	}
	if l == nil {
		l = t.newLockState(kv, o, owner, name)
	} else {
		l.seqid = nextSeqid(l.seqid)
	}
	t.mirror.putLockState(kv, l)
	repeated := a.Reclaim && o.file.locks.Covers(l.owner, r, a.Type.write())
	t.index.changes.Reset()
	o.file.locks.Lock(l.owner, r, a.Type.write(), &t.index.changes)
	shrunk := len(t.index.changes.Removed) > 0
	t.index.mirrorRanges(kv, o.file, c)
	offered := t.queue.removeWaiter(kv, o.file, c.id, name)
	if shrunk || offered { // a downgrade, or the end of this owner's offer, may unblock other waiters
		toNotify = append(toNotify, t.queue.wake(kv, o.file)...)
	}
	return LockResult{StateID: l.stateID(), Notify: toNotify, Repeated: repeated}, nfsstatus.OK
}

// requiredAccess returns the share access that an open must have to acquire a lock of the given
// type (RFC 8881 section 18.10.3).
func requiredAccess(typ LockType) uint32 {
	if typ.write() {
		return AccessWrite
	}
	return AccessRead
}

func orNoOwner(o *lockOwner) *lockOwner {
	if o == nil {
		return noOwner
	}
	return o
}

func conflictFrom(l rangelock.Lock[*lockOwner]) LockConflict {
	typ := LockRead
	if l.Write {
		typ = LockWrite
	}
	return LockConflict{Offset: l.Start, Length: l.Length(), Type: typ, Client: l.Owner.client.id, Owner: l.Owner.owner}
}

// TestLock is LOCKT (RFC 8881 section 18.11). It returns ErrDenied and the conflicting lock, or OK.
// A courtesy client's lock is ignored because LOCK would succeed, but the test does not revoke it.
func (t *Opens) TestLock(client ClientID, ino schema.Ino, typ LockType, offset, length uint64, owner []byte) (LockConflict, nfsstatus.Status) {
	r, ok := rangelock.FromOffset(offset, length)
	if !ok || !typ.Valid() || len(owner) > t.limits.OwnerBytes {
		return LockConflict{}, nfsstatus.ErrInval
	}
	c := t.index.clients[client]
	if c == nil {
		return LockConflict{}, nfsstatus.ErrStaleClientID
	}
	f := t.index.files[ino]
	if f == nil {
		return LockConflict{}, nfsstatus.OK
	}
	if held, ok := f.conflict(c.lockOwners[string(owner)], r, typ.write()); ok && held.Owner.client.lapsedAt == 0 {
		return conflictFrom(held), nfsstatus.ErrDenied
	}
	return LockConflict{}, nfsstatus.OK
}

// Unlock is LOCKU (RFC 8881 section 18.12). Unlocking an unlocked range is not an error. It returns
// NFS4ERR_DELAY if splitting a lock would exceed the limit.
func (t *Opens) Unlock(kv KV, client ClientID, ino schema.Ino, sid StateID, offset, length uint64) (StateID, []Waiter, nfsstatus.Status) {
	r, ok := rangelock.FromOffset(offset, length)
	if !ok {
		return StateID{}, nil, nfsstatus.ErrInval
	}
	o, l, st := t.resolve(client, ino, sid)
	if st != nfsstatus.OK {
		return StateID{}, nil, st
	}
	if l == nil {
		return StateID{}, nil, nfsstatus.ErrBadStateID
	}
	if !t.index.hasSpaceForRanges(o.client, 1) && o.file.locks.Splits(l.owner, r) {
		return StateID{}, nil, nfsstatus.ErrDelay
	}
	l.seqid = nextSeqid(l.seqid)
	t.mirror.putLockState(kv, l)
	t.index.changes.Reset()
	o.file.locks.Unlock(l.owner, r, &t.index.changes)
	t.index.mirrorRanges(kv, o.file, o.client)
	return l.stateID(), t.queue.wake(kv, o.file), nfsstatus.OK
}

// newLockState creates a lock state, and its owner if owner is nil.
func (t *Opens) newLockState(kv KV, o *open, owner *lockOwner, name string) *lockState {
	if owner == nil {
		owner = &lockOwner{id: t.mirror.nextID(), client: o.client, owner: name}
	}
	l := &lockState{id: t.mirror.nextID(), open: o, owner: owner, seqid: 1}
	t.addLockState(l)
	t.mirror.putMeta(kv)
	return l
}

// addLockState adds a lock state and its owner to the indexes.
func (t *Opens) addLockState(l *lockState) {
	c := l.open.client
	c.lockOwners[l.owner.owner] = l.owner
	c.lockStates++
	l.owner.states++
	if l.owner.states == 1 {
		t.budget.Charge(c, lockOwnerBytes+len(l.owner.owner))
	}
	t.budget.Charge(c, lockStateBytes)
	l.older, l.owner.newest = l.owner.newest, l
	if l.older != nil {
		l.older.newer = l
	}
	l.at = len(l.open.locks)
	l.open.locks = append(l.open.locks, l)
	t.lockStates[l.id] = l
	t.lockOf[ownerOnOpen{l.open, l.owner}] = l
	t.holders[ownerOnFile{l.open.file, l.owner}]++
}

// dropLockState removes a lock state and the owner's locks on the file. If the owner has another
// lock state on the same file through another open, the locks remain, because there is no record of
// which open they were acquired through. A lock kept too long only blocks others, whereas a lock
// lost too early corrupts data.
func (t *Opens) dropLockState(kv KV, l *lockState) {
	o := l.open
	owner := l.owner
	c := l.open.client
	last := o.locks[len(o.locks)-1]
	o.locks[l.at], last.at = last, l.at
	o.locks[len(o.locks)-1] = nil
	o.locks = o.locks[:len(o.locks)-1]
	if l.older != nil {
		l.older.newer = l.newer
	}
	if l.newer != nil {
		l.newer.older = l.older
	} else {
		owner.newest = l.older
	}
	owner.states--
	c.lockStates--
	delete(t.lockStates, l.id)
	delete(t.lockOf, ownerOnOpen{o, owner})
	kv.Del(t.mirror.lockKey(l.id))
	if decrement(t.holders, ownerOnFile{o.file, owner}) {
		t.index.changes.Reset()
		o.file.locks.Drop(owner, &t.index.changes)
		t.index.mirrorRanges(kv, o.file, c)
	}
	t.budget.Charge(c, -lockStateBytes)
	if owner.states == 0 {
		t.budget.Charge(c, -lockOwnerBytes-len(owner.owner))
		delete(c.lockOwners, owner.owner)
	}
}

// decrement subtracts one from a count and reports whether it reached zero.
func decrement[K comparable](counts map[K]int32, k K) bool {
	if counts[k] > 1 {
		counts[k]--
		return false
	}
	delete(counts, k)
	return true
}

// mirrorRanges writes t.changes, which all belong to one client, to the KV.
func (t *index) mirrorRanges(kv KV, f *file, c *Client) {
	for _, l := range t.changes.Removed {
		kv.Del(t.mirror.rangeKey(f.ino, l.Owner.id, l.Start))
	}
	for _, l := range t.changes.Added {
		t.mirror.putRange(kv, f.ino, l)
	}
	t.countRanges(c, len(t.changes.Added)-len(t.changes.Removed))
}

func (t *index) countRanges(c *Client, n int) {
	t.budget.Charge(c, n*rangeBytes)
	c.ranges += n
	t.ranges += n
}

func (t *index) hasSpaceForRanges(c *Client, n int) bool {
	if c.ranges+n > t.limits.LocksPerClient || t.ranges+n > t.limits.Locks {
		return t.budget.RecordLimit(LimitLocks)
	}
	return t.budget.hasSpace(c.host, n*rangeBytes)
}
