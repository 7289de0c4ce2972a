package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// opLock is LOCK (RFC 8881 section 18.10).
func opLock(c *compound) nfsstatus.Status {
	n, sid, st := c.regularAndStateid()
	if st != nfsstatus.OK {
		return st
	}
	l := &c.a.lock
	writes := l.typ == locks.LockWrite || l.typ == locks.LockWriteW
	if st := c.tx.Tree.MayOpen(c.cred(c.cur.rule), n, !writes, writes); st != nfsstatus.OK {
		return st
	}
	if l.reclaim {
		st = c.checkReclaim(n)
	} else if c.tx.Grace.DefersLock(n, writes) {
		st = nfsstatus.ErrGrace
	}
	if st != nfsstatus.OK {
		return st
	}
	var handle [schema.HandleBytes]byte
	args := locks.LockArgs{
		Client:   c.client,
		Ino:      n.Ino,
		Handle:   c.tx.Handles().Append(handle[:0], c.cur.h),
		Type:     l.typ,
		Reclaim:  l.reclaim,
		Offset:   c.a.offset,
		Length:   c.a.length,
		NewOwner: l.newOwner,
		StateID:  sid,
		Owner:    l.owner,
	}
	res, st := c.p.table.Opens.Lock(&c.kv, &args)
	c.notify = append(c.notify, res.Notify...)
	for (st == nfsstatus.ErrDenied && c.revokeLock(n.Ino, &res.LockConflict)) || (st == nfsstatus.ErrDelay && c.evictCourtesyClient()) {
		res, st = c.p.table.Opens.Lock(&c.kv, &args)
		c.notify = append(c.notify, res.Notify...)
	}
	if st == nfsstatus.ErrDenied {
		return c.encodeDenied(&res.LockConflict)
	}
	if st != nfsstatus.OK {
		return st
	}
	if l.reclaim && !res.Repeated {
		c.tx.Grace.Reclaimed(n, predecessor.Lock(n.Number(), c.addr(), c.a.offset, writes))
	}
	c.returnStateid(res.StateID)
	return nfsstatus.OK
}

// encodeDenied appends a LOCK4denied.
func (c *compound) encodeDenied(d *locks.LockConflict) nfsstatus.Status {
	c.e.Uint64(d.Offset)
	c.e.Uint64(d.Length)
	c.e.Uint32(uint32(d.Type))
	c.e.Uint64(0) // the holder's client ID is withheld: it would let the caller act for that client
	c.e.String(d.Owner)
	c.keepResult = true
	return nfsstatus.ErrDenied
}

// opLockT is LOCKT (RFC 8881 section 18.11).
func opLockT(c *compound) nfsstatus.Status {
	n, st := c.regularFile()
	if st != nfsstatus.OK {
		return st
	}
	if !c.tx.Tree.MayOpenAtAll(c.cred(c.cur.rule), n, c.cur.rule) {
		return nfsstatus.ErrAccess
	}
	if typ := c.a.lock.typ; c.tx.Grace.DefersLock(n, typ == locks.LockWrite || typ == locks.LockWriteW) {
		return nfsstatus.ErrGrace
	}
	d, st := c.p.table.Opens.TestLock(c.client, n.Ino, c.a.lock.typ, c.a.offset, c.a.length, c.a.lock.owner)
	if st == nfsstatus.ErrDenied {
		return c.encodeDenied(&d)
	}
	return st
}

// opLockU is LOCKU (RFC 8881 section 18.12).
func opLockU(c *compound) nfsstatus.Status {
	n, sid, st := c.regularAndStateid()
	if st != nfsstatus.OK {
		return st
	}
	sid, notify, st := c.p.table.Opens.Unlock(&c.kv, c.client, n.Ino, sid, c.a.offset, c.a.length)
	if st != nfsstatus.OK {
		return st
	}
	c.notify = append(c.notify, notify...)
	c.returnStateid(sid)
	return nfsstatus.OK
}
