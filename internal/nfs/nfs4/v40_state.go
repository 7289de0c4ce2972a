package nfs4

import (
	"hash/crc32"
	"math"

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

// decodeOpen40 is like decodeOpen, but rejects the create mode and the claims that NFSv4.1 added.
func decodeOpen40(args *opArgs, d *xdr.Decoder) {
	decodeOpen(args, d)
	if args.open.createMode == createExclusive41 || args.open.claim > claimDelegatePrev {
		d.Fail(errBadEnum)
	}
}

func decodeOpenConfirm(args *opArgs, d *xdr.Decoder) {
	args.stateid = decodeStateid(d)
	args.seqid = d.Uint32()
}

func decodeReleaseOwner(args *opArgs, d *xdr.Decoder) { args.lock.owner = args.decodeOwner(d) }

// useStateid replaces the operation's stateid with the table's form of it, and makes the
// operation act for its client. It returns the stateid's owner, which for a stateid that was just
// closed is the one that closed it.
func (v *compound40) useStateid() (*state.Client40, *state.Owner, nfsstatus.Status) {
	c := v.c
	if !c.cur.isSet {
		return nil, nil, nfsstatus.ErrNoFileHandle
	}
	if other := c.args.stateid.Other; other == locks.AnonymousStateID.Other || other == locks.BypassStateID.Other {
		return nil, nil, nfsstatus.ErrBadStateID
	}

	id, stateid, ok := v.ids().unseal(c.args.stateid)
	if !ok {
		return nil, nil, nfsstatus.ErrStaleStateID
	}
	client, status := v.useClient(id)
	if status != nfsstatus.OK {
		return nil, nil, status
	}

	// The table takes 0 for the current seqid, as later versions do. In NFSv4.0 it is an old one,
	// so it is replaced with another that precedes 1.
	if stateid.Seqid == 0 {
		stateid.Seqid = math.MaxUint32
	}
	c.args.stateid = stateid

	owner := client.OwnerThatClosed(stateid)
	if name, status := c.program.table.Opens.OwnerOf(id, stateid); status == nfsstatus.OK {
		owner = client.StateOwner(name)
	}
	if owner == nil {
		return nil, nil, nfsstatus.ErrBadStateID
	}
	return client, owner, nfsstatus.OK
}

// io wraps an operation that has a stateid but no sequence number, such as WRITE. Unless the
// stateid is a special one, io decrypts it and checks that its owner is confirmed. It then calls
// run, the implementation that all minor versions share.
func (v *compound40) io(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	if !v.c.args.stateid.Special() {
		_, owner, status := v.useStateid()
		if status != nfsstatus.OK {
			return status
		}
		if !owner.Confirmed {
			return nfsstatus.ErrBadStateID
		}
	}
	return run(v.c)
}

// read is READ. It also accepts an open for writing only, with which clients read to fill their
// caches (RFC 7530 section 9.1.6). Such a read is checked like one without an open.
func (v *compound40) read(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	status := v.io(run)
	if status == nfsstatus.ErrOpenMode {
		v.c.args.stateid = locks.AnonymousStateID
		status = run(v.c)
	}
	return status
}

// setattr ignores the stateid unless the size is set.
func (v *compound40) setattr(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	if !v.c.args.attrs.mask.has(attrSize) {
		if id, _, ok := v.ids().unseal(v.c.args.stateid); ok {
			// The call only serves to reinstate or drop a courtesy client.
			_, _ = v.useClient(id)
		}
		return run(v.c)
	}
	return v.io(run)
}

// testLock is LOCKT (RFC 7530 section 16.11).
func (v *compound40) testLock(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	if _, status := v.useClient(locks.ClientID(v.c.args.clientID)); status != nfsstatus.OK {
		return status
	}
	return run(v.c)
}

// advancesSeqid reports whether a request with the given outcome uses up its sequence number (RFC
// 7530 section 9.1.7).
func advancesSeqid(status nfsstatus.Status) bool {
	switch status {
	case nfsstatus.ErrStaleClientID, nfsstatus.ErrStaleStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadSeqID,
		nfsstatus.ErrBadXDR, nfsstatus.ErrResource, nfsstatus.ErrNoFileHandle:
		return false
	}
	return true
}

// requestDigest returns a digest of the operation's file and of the arguments of any operation that
// has a sequence number. It tells a retransmission from another request with the same number.
func (v *compound40) requestDigest(op uint32) uint32 {
	args := &v.c.args
	var buf [256]byte
	e := xdr.NewEncoder(buf[:0])
	e.Uint32(op)
	e.Uint64(uint64(v.c.cur.handle.Ino))
	user, _ := v.c.req.Call.Auth.Caller()
	e.Uint32(user)

	switch op {
	case opnumOpen:
		e.Opaque(args.open.name)
		e.Bool(args.open.create)
		fallthrough
	case opnumOpenDowngrade:
		e.Uint32(args.open.access)
		e.Uint32(args.open.deny)
	case opnumLock, opnumLockU:
		e.Uint32(uint32(args.lock.typ))
		e.Uint64(args.offset)
		e.Uint64(args.length)
	}

	if op == opnumLock {
		e.Opaque(args.lock.owner)
	}
	if op != opnumOpen {
		e.Fixed(args.stateid.Other[:])
	}
	return crc32.Checksum(e.Bytes(), fingerprintTable)
}

// sequenced executes an operation of a state-owner exactly once. last is the owner's record of its
// previous operation, and has Index 0 for a new owner. run executes the operation. It gets the
// record that will replace last, with the sequence number filled in, and may set fields such as
// Confirmed and Handle. sequenced adds the status and the result, and stores the record. If run
// succeeds, its result must begin with one of the table's stateids or with locks.InvalidStateID.
func (v *compound40) sequenced(
	op uint32, client *state.Client40, last *state.Owner, run func(next *state.Owner) nfsstatus.Status,
) nfsstatus.Status {
	c := v.c
	if !c.fits(sequencedResultBytes) {
		return nfsstatus.ErrResource
	}

	digest := v.requestDigest(op)
	known := last.Index != 0
	repeated := known && c.args.seqid == last.Seqid && digest == last.Fingerprint
	// After NFS4ERR_DELAY the request is executed again: macOS retries with the same number, and
	// Linux with the next.
	if repeated && last.Status != nfsstatus.ErrDelay {
		return v.replay(last)
	}
	inOrder := repeated || c.args.seqid == last.Seqid+1
	if known && !inOrder {
		return nfsstatus.ErrBadSeqID
	}

	next := state.Owner{
		Owner:       last.Owner,
		Confirmed:   last.Confirmed,
		Opens:       last.Opens,
		FirstFile:   last.FirstFile,
		Seqid:       c.args.seqid,
		Fingerprint: digest,
		Index:       c.tx.Index(),
	}
	resultAt := c.reply.Len()
	opensBefore := client.OpenCount()
	next.Status = run(&next)
	newOwnerFailed := !known && next.Status != nfsstatus.OK
	if !advancesSeqid(next.Status) || newOwnerFailed {
		return next.Status
	}

	// The client gets the stateid in its encrypted form. That of CLOSE is a special one, and stays.
	result := c.reply.Bytes()[resultAt:]
	if next.Status == nfsstatus.OK && op != opnumClose {
		other := result[wordBytes:stateidBytes] // the stateid without its seqid
		v.ids().seal(other)
	}
	if next.Status == nfsstatus.OK || c.keepResult {
		next.Result = string(result)
	}
	next.Opens += client.OpenCount() - opensBefore
	client.PutOwner(&c.kv, next)
	return next.Status
}

// replay repeats the result of an owner's last operation.
func (v *compound40) replay(last *state.Owner) nfsstatus.Status {
	c := v.c

	// An OPEN also sets the current filehandle, which the following operations need.
	if last.Handle != "" {
		fh, status := c.resolve([]byte(last.Handle))
		if status != nfsstatus.OK {
			return status
		}
		c.setCurrent(fh)
	}

	c.reply.Raw([]byte(last.Result))
	c.keepResult = true
	return last.Status
}

// open is OPEN (RFC 7530 section 16.16).
func (v *compound40) open(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	client, status := v.useClient(locks.ClientID(c.args.clientID))
	if status != nfsstatus.OK {
		return status
	}

	name := locks.Owner{Name: string(c.args.open.owner)}
	last := client.StateOwner(name)
	// A new OPEN by an unconfirmed owner starts that owner over.
	if last != nil && !last.Confirmed {
		repeated := last.Seqid == c.args.seqid && last.Fingerprint == v.requestDigest(opnumOpen)
		if !repeated {
			v.abandon(client, last)
			last = nil
		}
	}
	if last == nil {
		last = &state.Owner{Owner: name}
	}

	return v.sequenced(opnumOpen, client, last, func(next *state.Owner) nfsstatus.Status {
		// NFSv4.0 lacks the bits with which later versions ask for delegations.
		if c.args.open.access&^locks.AccessBoth != 0 {
			return nfsstatus.ErrInval
		}

		resultAt := c.reply.Len()
		if status := run(c); status != nfsstatus.OK {
			return status
		}

		flags := uint32(openPOSIXLocks)
		// A reclaim must not need confirmation (RFC 7530 section 9.1.11), and Linux cannot give it.
		next.Confirmed = next.Confirmed || c.args.open.claim == claimPrevious
		if !next.Confirmed {
			flags |= openNeedsConfirm
			next.FirstFile = c.cur.handle.Ino
		}
		c.reply.PutUint32(resultAt+openFlagsAt, flags)
		next.Handle = string(c.tx.Handles().Append(nil, c.cur.handle))
		return nfsstatus.OK
	})
}

// abandon drops an open-owner whose client went on without confirming it, and the one open that
// it has (RFC 7530 section 16.18.5).
func (v *compound40) abandon(client *state.Client40, owner *state.Owner) {
	// The owner is dropped even if its open is gone already.
	_ = v.c.closeLogged(owner.FirstFile, client.OpenOf(owner.Name, owner.FirstFile))
	client.DropOwner(&v.c.kv, owner)
}

// byStateid finds the owner of the operation's stateid, and calls run through sequenced, with the
// client and the owner's next record. The owner must be a lock-owner if lock is true, and an
// open-owner otherwise.
func (v *compound40) byStateid(
	op uint32, lock bool, run func(*state.Client40, *state.Owner) nfsstatus.Status,
) nfsstatus.Status {
	client, owner, status := v.useStateid()
	if status != nfsstatus.OK {
		return status
	}
	if owner.Lock != lock {
		return nfsstatus.ErrBadStateID
	}

	return v.sequenced(op, client, owner, func(next *state.Owner) nfsstatus.Status {
		// OPEN_CONFIRM needs an unconfirmed owner, and all other operations a confirmed one.
		needsConfirmed := op != opnumOpenConfirm
		if owner.Confirmed != needsConfirmed {
			return nfsstatus.ErrBadStateID
		}
		return run(client, next)
	})
}

// opOpenConfirm is OPEN_CONFIRM (RFC 7530 section 16.18).
func opOpenConfirm(c *compound) nfsstatus.Status {
	confirm := func(_ *state.Client40, next *state.Owner) nfsstatus.Status {
		stateid, status := c.program.table.Opens.Confirm(&c.kv, c.client, c.cur.handle.Ino, c.args.stateid)
		if status == nfsstatus.OK {
			next.Confirmed = true
			c.encodeStateid(stateid)
		}
		return status
	}
	return c.v40.byStateid(opnumOpenConfirm, false /* lock */, confirm)
}

// downgrade is OPEN_DOWNGRADE (RFC 7530 section 16.19).
func (v *compound40) downgrade(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	return v.byStateid(opnumOpenDowngrade, false /* lock */, func(*state.Client40, *state.Owner) nfsstatus.Status {
		// NFSv4.0 lacks the bits with which later versions ask for delegations.
		if v.c.args.open.access&^locks.AccessBoth != 0 {
			return nfsstatus.ErrInval
		}
		return run(v.c)
	})
}

// close is CLOSE (RFC 7530 section 16.2).
func (v *compound40) close(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	return v.byStateid(opnumClose, false /* lock */, func(client *state.Client40, next *state.Owner) nfsstatus.Status {
		// The lock-owners are listed first, because CLOSE frees their stateids.
		lockOwners := c.program.table.Opens.LockOwnersOf(c.args.stateid)
		status := run(c)
		if status == nfsstatus.OK {
			next.Closed = c.args.stateid.Other // A retransmission finds its owner by this.
			for _, name := range lockOwners {
				client.PruneLockOwner(&c.kv, name)
			}
		}
		return status
	})
}

// lock is LOCK (RFC 7530 section 16.10).
func (v *compound40) lock(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	lock := &c.args.lock
	return v.byStateid(opnumLock, !lock.newOwner, func(client *state.Client40, next *state.Owner) nfsstatus.Status {
		// The client cannot be told that a lock is free, so it gets no place in the queue, where it
		// would hold up the others until it happens to ask again.
		switch lock.typ {
		case locks.LockReadW:
			lock.typ = locks.LockRead
		case locks.LockWriteW:
			lock.typ = locks.LockWrite
		}
		if !lock.newOwner {
			return run(c)
		}

		id := locks.ClientID(c.args.clientID)
		if !v.ids().issued(id) {
			return nfsstatus.ErrStaleClientID
		}
		if id != c.client {
			return nfsstatus.ErrBadStateID
		}

		status := run(c)
		// The open-owner orders this request and has its result. The lock-owner starts over at the
		// given sequence number, with no result to replay.
		if name := string(lock.owner); advancesSeqid(status) && client.HasLockOwner(name) {
			client.PutOwner(&c.kv, state.Owner{
				Owner:     locks.Owner{Name: name, Lock: true},
				Confirmed: true,
				Seqid:     lock.seqid,
				Index:     next.Index,
				Status:    nfsstatus.ErrBadSeqID,
			})
		}
		return status
	})
}

// unlock is LOCKU (RFC 7530 section 16.12).
func (v *compound40) unlock(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	return v.byStateid(opnumLockU, true /* lock */, func(*state.Client40, *state.Owner) nfsstatus.Status {
		return run(v.c)
	})
}

// opReleaseOwner is RELEASE_LOCKOWNER (RFC 7530 section 16.37).
func opReleaseOwner(c *compound) nfsstatus.Status {
	client, status := c.v40.useClient(locks.ClientID(c.args.clientID))
	if status != nfsstatus.OK {
		return status
	}

	name := locks.Owner{Name: string(c.args.lock.owner), Lock: true}
	status = c.program.table.Opens.ReleaseLockOwner(&c.kv, client.Client, name.Name)
	client.PruneLockOwner(&c.kv, name)
	return status
}
