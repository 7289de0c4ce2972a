package locks

import (
	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// maxHandleBytes is NFS4_FHSIZE.
const maxHandleBytes = 128

// maxRangesPerLock is the number of ranges that one lock request can add: the new range, and the
// second half of a range that it splits.
const maxRangesPerLock = 2

// Lock is LOCK (RFC 8881 section 18.10). It can fail with NFS4ERR_DENIED and the conflicting lock,
// NFS4ERR_DEADLOCK, NFS4ERR_INVAL for a bad type or range, NFS4ERR_OPENMODE, NFS4ERR_GRACE,
// NFS4ERR_DELAY if there are too many locks or the memory budget is used up, or a stateid error.
// The caller must notify the waiters in the result's Notify even if the request fails.
func (t *Opens) Lock(kv KV, args *LockArgs) (LockResult, nfsstatus.Status) {
	byteRange, ok := rangelock.FromOffset(args.Offset, args.Length)
	ownerTooLong := args.NewOwner && len(args.Owner) > t.limits.OwnerBytes
	if !ok || !args.Type.Valid() || ownerTooLong {
		return LockResult{}, nfsstatus.ErrInval
	}
	open, state, status := t.checkLock(args)
	if status != nfsstatus.OK {
		return LockResult{}, status
	}
	client := open.client
	file := open.file
	write := args.Type.write()
	blocking := args.Type.waits()

	// owner and state remain nil if they do not exist yet. Only a granted lock creates them.
	var owner *lockOwner
	var name string
	if args.NewOwner {
		t.learnSeqid(kv, open, args.StateID)
		name = string(args.Owner)
		owner = client.lockOwners[name]
		// The owner may already have a lock state on this open. RFC 8881 section 9.5 lets the
		// client repeat new_lock_owner, which is harmless.
		state = t.lockOf[ownerOnOpen{open: open, owner: owner}]
	} else {
		owner = state.owner
		name = owner.name
	}

	var toNotify []Waiter
	if blocking {
		toNotify = t.queue.skipIfLate(kv, file, client.id, name)
	}

	// A held lock denies any request, but an offer to a waiter denies only a blocking one.
	var conflict LockConflict
	held, denied := file.conflict(owner, byteRange, write)
	if denied {
		file.contest(held.Owner)
		conflict = conflictFrom(held)
	} else if blocking {
		conflict, denied = t.queue.conflictingOffer(file, client.id, name, byteRange, write)
	}
	if denied {
		if !blocking {
			return LockResult{LockConflict: conflict}, nfsstatus.ErrDenied
		}
		woken, status := t.queue.queueDenied(kv, file, client, name, args)
		return LockResult{LockConflict: conflict, Notify: append(toNotify, woken...)}, status
	}

	needsState := state == nil
	if !t.hasSpaceForLock(client, name, needsState) {
		return LockResult{Notify: toNotify}, nfsstatus.ErrDelay
	}
	if needsState {
		state = t.newLockState(kv, open, owner, name)
	} else {
		state.seqid = nextSeqid(state.seqid)
	}
	t.records.putLockState(kv, state)

	repeated := args.Reclaim && file.locks.Covers(state.owner, byteRange, write)
	t.index.changes.Reset()
	file.locks.Lock(state.owner, byteRange, write, &t.index.changes)
	shrunk := len(t.index.changes.Removed) > 0
	t.index.storeRanges(kv, file, client)

	// A downgrade, or the end of this owner's offer, may unblock other waiters.
	hadOffer := t.queue.removeWaiter(kv, file, client.id, name)
	if shrunk || hadOffer {
		toNotify = append(toNotify, t.queue.wake(kv, file)...)
	}
	return LockResult{StateID: state.stateID(), Notify: toNotify, Repeated: repeated}, nfsstatus.OK
}

// checkLock resolves the stateid of a LOCK and checks that it permits the request. The lock state
// is nil if args.NewOwner is set.
func (t *Opens) checkLock(args *LockArgs) (*open, *lockState, nfsstatus.Status) {
	open, state, status := t.resolve(args.Client, args.Ino, args.StateID)
	if status != nfsstatus.OK {
		return nil, nil, status
	}

	// A new owner must present an open stateid, and any other owner its lock stateid.
	isOpenStateID := state == nil
	if args.NewOwner != isOpenStateID {
		return nil, nil, nfsstatus.ErrBadStateID
	}

	if status := open.client.mayLock(args.Reclaim); status != nfsstatus.OK {
		return nil, nil, status
	}
	if !includes(open.access, requiredAccess(args.Type)) {
		return nil, nil, nfsstatus.ErrOpenMode
	}
	return open, state, nfsstatus.OK
}

// hasSpaceForLock reports whether the limits allow a client another lock and, if needsState is set,
// a lock state for the named owner. If not, it records which limit was hit.
func (t *Opens) hasSpaceForLock(client *Client, owner string, needsState bool) bool {
	statesFull := client.lockStateCount >= t.limits.LocksPerClient || len(t.lockStates) >= t.limits.Locks
	if needsState && statesFull {
		t.budget.RecordLimit(LimitLocks)
		return false
	}

	if !t.index.hasSpaceForRanges(client, maxRangesPerLock) {
		return false
	}
	if needsState {
		return t.budget.hasSpace(client.host, lockStateBytes+lockOwnerBytes+len(owner))
	}
	return true
}

// requiredAccess returns the share access that an open must have to acquire a lock of the given
// type (RFC 8881 section 18.10.3).
func requiredAccess(typ LockType) uint32 {
	if typ.write() {
		return AccessWrite
	}
	return AccessRead
}

// orNoOwner returns owner, or noOwner for one that has no record yet.
func orNoOwner(owner *lockOwner) *lockOwner {
	if owner == nil {
		return noOwner
	}
	return owner
}

// conflictFrom describes a held lock to a request that it denies.
func conflictFrom(lock rangelock.Lock[*lockOwner]) LockConflict {
	typ := LockRead
	if lock.Write {
		typ = LockWrite
	}
	return LockConflict{
		Offset: lock.Start,
		Length: lock.Length(),
		Type:   typ,
		Client: lock.Owner.client.id,
		Owner:  lock.Owner.name,
	}
}

// TestLock is LOCKT (RFC 8881 section 18.11). It returns ErrDenied and the conflicting lock, or OK.
// The lock may be that of a courtesy client; see Manager.ResolveTest.
func (t *Opens) TestLock(
	id ClientID, ino schema.Ino, typ LockType, offset, length uint64, owner []byte,
) (LockConflict, nfsstatus.Status) {
	byteRange, ok := rangelock.FromOffset(offset, length)
	if !ok || !typ.Valid() || len(owner) > t.limits.OwnerBytes {
		return LockConflict{}, nfsstatus.ErrInval
	}

	client := t.index.clients[id]
	if client == nil {
		return LockConflict{}, nfsstatus.ErrStaleClientID
	}
	file := t.index.files[ino]
	if file == nil {
		return LockConflict{}, nfsstatus.OK
	}

	held, denied := file.conflict(client.lockOwners[string(owner)], byteRange, typ.write())
	if denied {
		return conflictFrom(held), nfsstatus.ErrDenied
	}
	return LockConflict{}, nfsstatus.OK
}

// Unlock is LOCKU (RFC 8881 section 18.12). Unlocking an unlocked range is not an error. It returns
// NFS4ERR_DELAY if splitting a lock would exceed the number of ranges or the memory that is
// allowed. On success it returns the new stateid and the waiters to notify.
func (t *Opens) Unlock(
	kv KV, client ClientID, ino schema.Ino, sid StateID, offset, length uint64,
) (StateID, []Waiter, nfsstatus.Status) {
	byteRange, ok := rangelock.FromOffset(offset, length)
	if !ok {
		return StateID{}, nil, nfsstatus.ErrInval
	}

	open, state, status := t.resolve(client, ino, sid)
	if status != nfsstatus.OK {
		return StateID{}, nil, status
	}
	if state == nil {
		return StateID{}, nil, nfsstatus.ErrBadStateID
	}

	// Unlocking the middle of a lock leaves one more range than before.
	if !t.index.hasSpaceForRanges(open.client, 1) && open.file.locks.Splits(state.owner, byteRange) {
		return StateID{}, nil, nfsstatus.ErrDelay
	}

	state.seqid = nextSeqid(state.seqid)
	t.records.putLockState(kv, state)

	t.index.changes.Reset()
	open.file.locks.Unlock(state.owner, byteRange, &t.index.changes)
	t.index.storeRanges(kv, open.file, open.client)

	toNotify := t.queue.wake(kv, open.file)
	return state.stateID(), toNotify, nfsstatus.OK
}

// newLockState creates a lock state, and its owner if owner is nil.
func (t *Opens) newLockState(kv KV, open *open, owner *lockOwner, name string) *lockState {
	if owner == nil {
		owner = &lockOwner{id: t.records.nextID(), client: open.client, name: name}
	}

	state := &lockState{id: t.records.nextID(), open: open, owner: owner, seqid: 1}
	t.addLockState(state)
	t.records.putCounter(kv)
	return state
}

// addLockState adds a lock state and its owner to the indexes.
func (t *Opens) addLockState(state *lockState) {
	client := state.open.client
	client.lockOwners[state.owner.name] = state.owner
	client.lockStateCount++
	state.owner.stateCount++
	// An owner is charged for as long as it has any lock state.
	if state.owner.stateCount == 1 {
		t.budget.Charge(client, lockOwnerBytes+len(state.owner.name))
	}
	t.budget.Charge(client, lockStateBytes)

	state.older = state.owner.newestState
	state.owner.newestState = state
	if state.older != nil {
		state.older.newer = state
	}

	state.position = len(state.open.lockStates)
	state.open.lockStates = append(state.open.lockStates, state)
	t.lockStates[state.id] = state
	t.lockOf[ownerOnOpen{open: state.open, owner: state.owner}] = state
	t.lockStateCounts[ownerOnFile{file: state.open.file, owner: state.owner}]++
}

// dropLockState removes a lock state and the owner's locks on the file. If the owner has another
// lock state on the same file through another open, the locks remain, because there is no record of
// which open they were acquired through. A lock kept too long only blocks others, whereas a lock
// lost too early corrupts data.
func (t *Opens) dropLockState(kv KV, state *lockState) {
	open := state.open
	owner := state.owner
	client := state.open.client

	state.unlink()
	owner.stateCount--
	client.lockStateCount--
	delete(t.lockStates, state.id)
	delete(t.lockOf, ownerOnOpen{open: open, owner: owner})
	kv.Del(t.records.lockKey(state.id))

	lastOnFile := decrement(t.lockStateCounts, ownerOnFile{file: open.file, owner: owner})
	if lastOnFile {
		t.index.changes.Reset()
		open.file.locks.Drop(owner, &t.index.changes)
		t.index.storeRanges(kv, open.file, client)
	}

	t.budget.Charge(client, -lockStateBytes)
	if owner.stateCount == 0 {
		t.budget.Charge(client, -lockOwnerBytes-len(owner.name))
		delete(client.lockOwners, owner.name)
	}
}

// unlink removes a lock state from the lists of its open and its owner, in constant time.
func (l *lockState) unlink() {
	// The open's list is unordered, so its last element can fill the gap.
	states := l.open.lockStates
	last := len(states) - 1
	states[last].position = l.position
	states[l.position] = states[last]
	states[last] = nil
	l.open.lockStates = states[:last]

	if l.older != nil {
		l.older.newer = l.newer
	}
	if l.newer != nil {
		l.newer.older = l.older
	} else {
		l.owner.newestState = l.older
	}
}

// decrement subtracts one from a count and reports whether it reached zero.
func decrement[K comparable](counts map[K]int32, key K) bool {
	if counts[key] > 1 {
		counts[key]--
		return false
	}
	delete(counts, key)
	return true
}

// storeRanges writes the ranges that t.changes lists as removed and added to the KV, and accounts
// for them to client, which owns them all. t.changes is shared scratch space: the caller resets it
// and passes it to one operation on file.locks first.
func (t *index) storeRanges(kv KV, file *file, client *Client) {
	if len(t.changes.Removed)+len(t.changes.Added) > 0 {
		t.history.record(kv, file.ino)
	}

	for _, lock := range t.changes.Removed {
		kv.Del(t.records.rangeKey(file.ino, lock.Owner.id, lock.Start))
	}
	for _, lock := range t.changes.Added {
		t.records.putRange(kv, file.ino, lock)
	}
	t.countRanges(client, len(t.changes.Added)-len(t.changes.Removed))
}

// countRanges accounts for n more locked ranges of a client. n may be negative.
func (t *index) countRanges(client *Client, n int) {
	t.budget.Charge(client, n*rangeBytes)
	client.rangeCount += n
	t.rangeCount += n
}

// hasSpaceForRanges reports whether a client may lock n more ranges. If not, it records which limit
// was hit.
func (t *index) hasSpaceForRanges(client *Client, n int) bool {
	if client.rangeCount+n > t.limits.LocksPerClient || t.rangeCount+n > t.limits.Locks {
		t.budget.RecordLimit(LimitLocks)
		return false
	}
	return t.budget.hasSpace(client.host, n*rangeBytes)
}
