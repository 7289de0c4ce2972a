package nfs4

import (
	"math"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// opLock is LOCK (RFC 8881 section 18.10).
func opLock(c *compound) nfsstatus.Status {
	inode, stateid, status := c.regularAndStateid()
	if status != nfsstatus.OK {
		return status
	}

	lock := &c.args.lock
	writes := lock.writes()
	if status := c.tx.Tree.MayOpen(c.cred(c.cur.rule), inode, !writes, writes); status != nfsstatus.OK {
		return status
	}

	if lock.reclaim {
		status = c.checkReclaim(inode)
	} else if c.tx.Grace.DefersLock(inode, writes) {
		status = nfsstatus.ErrGrace
	}
	if status != nfsstatus.OK {
		return status
	}

	// A client that returns a delegation reports its local locks with ordinary LOCKs. If the
	// delegation was revoked meanwhile, another client may have had the lock in between. A denial
	// makes Linux treat the lock as lost (nfs4_handle_delegation_recall_error).
	mayBeLocal := !writes && c.tx.Version() >= clusterversion.OldFileDelegations
	if mayBeLocal && c.program.table.Delegations.Lost(c.client, inode.Ino) {
		return c.encodeDenied(&locks.LockConflict{Length: math.MaxUint64, Type: locks.LockWrite})
	}

	var handle [schema.HandleBytes]byte
	args := locks.LockArgs{
		Client:   c.client,
		Ino:      inode.Ino,
		Handle:   c.tx.Handles().Append(handle[:0], c.cur.handle),
		Type:     lock.typ,
		Reclaim:  lock.reclaim,
		Offset:   c.args.offset,
		Length:   c.args.length,
		NewOwner: lock.newOwner,
		StateID:  stateid,
		Owner:    lock.owner,
	}

	res, status := c.acquireLock(&args)
	if status == nfsstatus.ErrDenied {
		return c.encodeDenied(&res.LockConflict)
	}
	if status != nfsstatus.OK {
		return status
	}

	// The grace period keeps track of which of the predecessor's locks have been reclaimed.
	if lock.reclaim && !res.Repeated {
		c.tx.Grace.NoteReclaimed(inode, predecessor.Lock(inode.Number(), c.addr(), c.args.offset, writes))
	}
	c.returnStateid(res.StateID)
	return nfsstatus.OK
}

// acquireLock calls locks.Opens.Lock, revoking the state of courtesy clients as needed.
func (c *compound) acquireLock(args *locks.LockArgs) (locks.LockResult, nfsstatus.Status) {
	for {
		res, status := c.program.table.Opens.Lock(&c.kv, args)
		c.waitersToNotify = append(c.waitersToNotify, res.Notify...)

		again := false
		switch status {
		case nfsstatus.ErrDenied:
			again = c.revokeLock(args.Ino, &res.LockConflict)
		case nfsstatus.ErrDelay: // A limit of the tables was hit.
			again = c.evictCourtesyClient()
		}
		if !again {
			return res, status
		}
	}
}

// encodeDenied appends a LOCK4denied and returns NFS4ERR_DENIED. It sets keepResult, because runOp
// would otherwise discard the result of a failed operation.
func (c *compound) encodeDenied(conflict *locks.LockConflict) nfsstatus.Status {
	c.reply.Uint64(conflict.Offset)
	c.reply.Uint64(conflict.Length)
	c.reply.Uint32(uint32(conflict.Type))
	c.reply.Uint64(0) // the holder's client ID is withheld: it would let the caller act for that client
	c.reply.String(conflict.Owner)
	c.keepResult = true
	return nfsstatus.ErrDenied
}

// opLockT is LOCKT (RFC 8881 section 18.11).
func opLockT(c *compound) nfsstatus.Status {
	inode, status := c.regularFile()
	if status != nfsstatus.OK {
		return status
	}
	if !c.tx.Tree.MayOpenAtAll(c.cred(c.cur.rule), inode, c.cur.rule) {
		return nfsstatus.ErrAccess
	}
	if c.tx.Grace.DefersLock(inode, c.args.lock.writes()) {
		return nfsstatus.ErrGrace
	}

	args := &c.args
	opens := c.program.table.Opens
	test := func() (locks.LockConflict, nfsstatus.Status) {
		return opens.TestLock(c.client, inode.Ino, args.lock.typ, args.offset, args.length, args.lock.owner)
	}
	revoke := func(held *locks.LockConflict) bool { return c.revokeLock(inode.Ino, held) }

	conflict, status := c.program.LockManager().ResolveTest(c.tx, test, revoke)
	switch status {
	case nfsstatus.ErrDenied:
		return c.encodeDenied(&conflict)
	case nfsstatus.ErrDelay:
		return c.deferToLog()
	}
	return status
}

// opLockU is LOCKU (RFC 8881 section 18.12).
func opLockU(c *compound) nfsstatus.Status {
	inode, stateid, status := c.regularAndStateid()
	if status != nfsstatus.OK {
		return status
	}

	opens := c.program.table.Opens
	stateid, notify, status := opens.Unlock(&c.kv, c.client, inode.Ino, stateid, c.args.offset, c.args.length)
	if status != nfsstatus.OK {
		return status
	}

	c.waitersToNotify = append(c.waitersToNotify, notify...)
	c.returnStateid(stateid)
	return nfsstatus.OK
}
