package nfs4

import (
	"hash/crc32"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

const (
	// openFlagsAt is the offset of rflags in OPEN4resok. openPOSIXLocks and openNeedsConfirm are
	// the flags that NFSv4.0 has.
	openFlagsAt      = 16 + 20
	openNeedsConfirm = 0x02
	openPOSIXLocks   = 0x04
	// sequencedResultBytes is the size of the longest result that an owner records: LOCK4denied.
	sequencedResultBytes = 32 + maxOpaqueBytes
)

func decodeOpen40(a *args, d *xdr.Decoder) {
	decodeOpen(a, d)
	if a.open.mode == createExclusive41 || a.open.claim > claimDelegatePrev {
		d.Fail(errBadEnum)
	}
}

func decodeOpenConfirm(a *args, d *xdr.Decoder) { a.stateid, a.seqid = decodeStateid(d), d.Uint32() }

func decodeReleaseOwner(a *args, d *xdr.Decoder) { a.lock.owner = a.decodeOwner(d) }

// useStateid replaces the operation's stateid with the table's form of it, and makes the
// operation act for its client. It returns the stateid's owner, which for a stateid that was just
// closed is the one that closed it.
func (v *compound40) useStateid() (*state.Client40, *state.Owner, nfsstatus.Status) {
	c := v.c
	if !c.cur.set {
		return nil, nil, nfsstatus.ErrNoFileHandle
	}
	if other := c.a.stateid.Other; other == locks.AnonymousStateID.Other || other == locks.BypassStateID.Other {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	id, sid, ok := v.ids().unseal(c.a.stateid)
	if !ok {
		return nil, nil, nfsstatus.ErrStaleStateID
	}
	client, st := v.useClient(id)
	if st != nfsstatus.OK {
		return nil, nil, st
	}
	if sid.Seqid == 0 { // it precedes 1; only later versions take it for the current seqid
		sid.Seqid--
	}
	c.a.stateid = sid
	owner := client.Closer(sid)
	if name, st := c.p.table.Opens.OwnerOf(id, sid); st == nfsstatus.OK {
		owner = client.StateOwner(name)
	}
	if owner == nil {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	return client, owner, nfsstatus.OK
}

// io runs an operation that only checks what its stateid permits.
func (v *compound40) io(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	if !v.c.a.stateid.Special() {
		_, owner, st := v.useStateid()
		if st != nfsstatus.OK {
			return st
		}
		if !owner.Confirmed {
			return nfsstatus.ErrBadStateID
		}
	}
	return run(v.c)
}

// read also accepts an open for writing only, with which clients read to fill their caches (RFC
// 7530 section 9.1.6).
func (v *compound40) read(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	st := v.io(run)
	if st == nfsstatus.ErrOpenMode {
		v.c.a.stateid = locks.AnonymousStateID
		st = run(v.c)
	}
	return st
}

// setattr ignores the stateid unless the size is set.
func (v *compound40) setattr(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	if !v.c.a.attrs.mask.has(attrSize) {
		if id, _, ok := v.ids().unseal(v.c.a.stateid); ok {
			v.useClient(id) // a courtesy client is reinstated or dropped
		}
		return run(v.c)
	}
	return v.io(run)
}

func (v *compound40) testLock(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	if _, st := v.useClient(locks.ClientID(v.c.a.clientID)); st != nfsstatus.OK {
		return st
	}
	return run(v.c)
}

// advances reports whether a request with the given outcome uses up its sequence number (RFC 7530
// section 9.1.7).
func advances(st nfsstatus.Status) bool {
	switch st {
	case nfsstatus.ErrStaleClientID, nfsstatus.ErrStaleStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadSeqID, nfsstatus.ErrBadXDR, nfsstatus.ErrResource, nfsstatus.ErrNoFileHandle:
		return false
	}
	return true
}

// requestDigest returns a digest of the operation's file and of the arguments of any operation that
// has a sequence number. It tells a retransmission from another request with the same number.
func (v *compound40) requestDigest(op uint32) uint32 {
	var buf [256]byte
	e, a := xdr.NewEncoder(buf[:0]), &v.c.a
	e.Uint32(op)
	e.Uint64(uint64(v.c.cur.h.Ino))
	user, _ := v.c.req.Call.Auth.Caller()
	e.Uint32(user)
	switch op {
	case opnumOpen:
		e.Opaque(a.open.name)
		e.Bool(a.open.create)
		fallthrough
	case opnumOpenDowngrade:
		e.Uint32(a.open.access)
		e.Uint32(a.open.deny)
	case opnumLock, opnumLockU:
		e.Uint32(uint32(a.lock.typ))
		e.Uint64(a.offset)
		e.Uint64(a.length)
	}
	if op == opnumLock {
		e.Opaque(a.lock.owner)
	}
	if op != opnumOpen {
		e.Fixed(a.stateid.Other[:])
	}
	return crc32.Checksum(e.Bytes(), fingerprintTable)
}

// sequenced executes an operation of a state-owner exactly once. last is the owner's record, which
// is new if it has no Index. run gets the next record, with the sequence number filled in. If run
// succeeds, its result must begin with one of the table's stateids or with locks.InvalidStateID.
func (v *compound40) sequenced(op uint32, client *state.Client40, last *state.Owner, run func(next *state.Owner) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	digest := v.requestDigest(op)
	known := last.Index != 0
	switch repeated := known && c.a.seqid == last.Seqid && digest == last.Fingerprint; {
	case !c.fits(sequencedResultBytes):
		return nfsstatus.ErrResource
	case repeated && last.Status == nfsstatus.ErrDelay: // macOS retries with the same number, Linux with the next
	case repeated:
		return v.replay(last)
	case known && c.a.seqid != last.Seqid+1:
		return nfsstatus.ErrBadSeqID
	}
	next := state.Owner{
		Owner: last.Owner, Confirmed: last.Confirmed, Opens: last.Opens, First: last.First,
		Seqid: c.a.seqid, Fingerprint: digest, Index: c.tx.Index(),
	}
	at, opens := c.e.Len(), client.OpenCount()
	next.Status = run(&next)
	if !advances(next.Status) || (!known && next.Status != nfsstatus.OK) {
		return next.Status
	}
	result := c.e.Bytes()[at:]
	if next.Status == nfsstatus.OK && op != opnumClose {
		v.ids().seal(result[4:16])
	}
	if next.Status == nfsstatus.OK || c.keepResult {
		next.Result = string(result)
	}
	next.Opens += client.OpenCount() - opens
	client.PutOwner(&c.kv, next)
	return next.Status
}

// replay repeats the result of an owner's last operation.
func (v *compound40) replay(last *state.Owner) nfsstatus.Status {
	c := v.c
	if last.Handle != "" {
		fh, st := c.resolve([]byte(last.Handle))
		if st != nfsstatus.OK {
			return st
		}
		c.setCurrent(fh)
	}
	c.e.Raw([]byte(last.Result))
	c.keepResult = true
	return last.Status
}

// open is OPEN (RFC 7530 section 16.16).
func (v *compound40) open(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	client, st := v.useClient(locks.ClientID(c.a.clientID))
	if st != nfsstatus.OK {
		return st
	}
	name := locks.Owner{Name: string(c.a.open.owner)}
	last := client.StateOwner(name)
	if last != nil && !last.Confirmed && (last.Seqid != c.a.seqid || last.Fingerprint != v.requestDigest(opnumOpen)) {
		v.abandon(client, last)
		last = nil
	}
	if last == nil {
		last = &state.Owner{Owner: name}
	}
	return v.sequenced(opnumOpen, client, last, func(next *state.Owner) nfsstatus.Status {
		if c.a.open.access&^locks.AccessBoth != 0 {
			return nfsstatus.ErrInval
		}
		at := c.e.Len()
		if st := run(c); st != nfsstatus.OK {
			return st
		}
		flags := uint32(openPOSIXLocks)
		// A reclaim must not need confirmation (RFC 7530 section 9.1.11), and Linux cannot give it.
		next.Confirmed = next.Confirmed || c.a.open.claim == claimPrevious
		if !next.Confirmed {
			flags = flags | openNeedsConfirm
			next.First = c.cur.h.Ino
		}
		c.e.PutUint32(at+openFlagsAt, flags)
		next.Handle = string(c.tx.Handles().Append(nil, c.cur.h))
		return nfsstatus.OK
	})
}

// abandon drops an open-owner whose client went on without confirming it, and the one open that
// it has (RFC 7530 section 16.18.5).
func (v *compound40) abandon(client *state.Client40, owner *state.Owner) {
	v.c.closeLogged(owner.First, client.OpenOf(owner.Name, owner.First))
	client.DropOwner(&v.c.kv, owner)
}

// byStateid executes an operation of the owner of its stateid. lock selects a lock-owner.
func (v *compound40) byStateid(op uint32, lock bool, run func(*state.Client40, *state.Owner) nfsstatus.Status) nfsstatus.Status {
	client, owner, st := v.useStateid()
	if st != nfsstatus.OK {
		return st
	}
	if owner.Lock != lock {
		return nfsstatus.ErrBadStateID
	}
	return v.sequenced(op, client, owner, func(next *state.Owner) nfsstatus.Status {
		if owner.Confirmed == (op == opnumOpenConfirm) {
			return nfsstatus.ErrBadStateID
		}
		return run(client, next)
	})
}

// opOpenConfirm is OPEN_CONFIRM (RFC 7530 section 16.18).
func opOpenConfirm(c *compound) nfsstatus.Status {
	return c.v40.byStateid(opnumOpenConfirm, false, func(_ *state.Client40, next *state.Owner) nfsstatus.Status {
		sid, st := c.p.table.Opens.Confirm(&c.kv, c.client, c.cur.h.Ino, c.a.stateid)
		if st == nfsstatus.OK {
			next.Confirmed = true
			c.encodeStateid(sid)
		}
		return st
	})
}

// downgrade is OPEN_DOWNGRADE (RFC 7530 section 16.19).
func (v *compound40) downgrade(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	return v.byStateid(opnumOpenDowngrade, false, func(*state.Client40, *state.Owner) nfsstatus.Status {
		if v.c.a.open.access&^locks.AccessBoth != 0 {
			return nfsstatus.ErrInval
		}
		return run(v.c)
	})
}

// close is CLOSE (RFC 7530 section 16.2).
func (v *compound40) close(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	return v.byStateid(opnumClose, false, func(client *state.Client40, next *state.Owner) nfsstatus.Status {
		lockOwners := c.p.table.Opens.LockOwnersOf(c.a.stateid)
		st := run(c)
		if st == nfsstatus.OK {
			next.Closed = c.a.stateid.Other
			for _, name := range lockOwners {
				client.PruneLockOwner(&c.kv, name)
			}
		}
		return st
	})
}

// lock is LOCK (RFC 7530 section 16.10).
func (v *compound40) lock(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	l := &c.a.lock
	return v.byStateid(opnumLock, !l.newOwner, func(client *state.Client40, next *state.Owner) nfsstatus.Status {
		// The client cannot be told that a lock is free, so it gets no place in the queue, where it
		// would hold up the others until it happens to ask again.
		switch l.typ {
		case locks.LockReadW:
			l.typ = locks.LockRead
		case locks.LockWriteW:
			l.typ = locks.LockWrite
		}
		if !l.newOwner {
			return run(c)
		}
		if id := locks.ClientID(c.a.clientID); !v.ids().issued(id) {
			return nfsstatus.ErrStaleClientID
		} else if id != c.client {
			return nfsstatus.ErrBadStateID
		}
		st := run(c)
		// The open-owner orders this request and has its result. The lock-owner starts over.
		if name := string(l.owner); advances(st) && client.HasLockOwner(name) {
			client.PutOwner(&c.kv, state.Owner{
				Owner: locks.Owner{Name: name, Lock: true}, Confirmed: true, Seqid: l.seqid, Index: next.Index, Status: nfsstatus.ErrBadSeqID,
			})
		}
		return st
	})
}

// unlock is LOCKU (RFC 7530 section 16.12).
func (v *compound40) unlock(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	return v.byStateid(opnumLockU, true, func(*state.Client40, *state.Owner) nfsstatus.Status { return run(v.c) })
}

// opReleaseOwner is RELEASE_LOCKOWNER (RFC 7530 section 16.37).
func opReleaseOwner(c *compound) nfsstatus.Status {
	client, st := c.v40.useClient(locks.ClientID(c.a.clientID))
	if st != nfsstatus.OK {
		return st
	}
	name := locks.Owner{Name: string(c.a.lock.owner), Lock: true}
	st = c.p.table.Opens.ReleaseLockOwner(&c.kv, client.Client, name.Name)
	client.PruneLockOwner(&c.kv, name)
	return st
}
