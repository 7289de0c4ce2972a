package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// A request that conflicts with a courtesy client's state (locks.Table.Lapse) revokes that state
// and is retried immediately. A read-only request revokes nothing and is answered as if the state
// were gone. LOCKT is the exception: see locks.Manager.ResolveTest.

// reinstate makes a courtesy client an ordinary client again after it has sent a request through
// the log.
func (c *compound) reinstate(id locks.ClientID) {
	if c.tx.ReadOnly() {
		return
	}

	if reinstated := c.program.table.Reinstate(&c.kv, id); !reinstated {
		return
	}
	if leader := c.program.leader.Load(); leader != nil {
		leader.leases.MarkReinstated(id)
	}
}

// revokeOpens revokes the conflicting share reservations of courtesy clients, and reports whether
// the request can now proceed. On a read-only Tx it only checks.
func (c *compound) revokeOpens(args *locks.OpenArgs) bool {
	if c.tx.ReadOnly() {
		return c.program.table.OnlyCourtesyConflicts(args)
	}
	dropped, revoked := c.program.table.RevokeOpens(&c.kv, args)
	c.addDropResult(&dropped)
	return revoked
}

// revokeLock revokes the lock that caused a denial if a courtesy client holds it, and reports
// whether it did.
func (c *compound) revokeLock(ino schema.Ino, conflict *locks.LockConflict) bool {
	dropped, revoked := c.program.table.RevokeLock(&c.kv, ino, conflict)
	c.addDropResult(&dropped)
	return revoked
}

// evictCourtesyClient drops a courtesy client to make room after a request has been refused because
// the tables of client state are full, and reports whether it did.
func (c *compound) evictCourtesyClient() bool {
	dropped, evicted := c.program.table.EvictCourtesyClient(&c.kv, c.req.Client.Addr())
	c.addDropResult(&dropped)
	return evicted
}

// checkOpen calls locks.Opens.CheckOpen, revoking the state of courtesy clients as needed.
func (c *compound) checkOpen(args *locks.OpenArgs) nfsstatus.Status {
	for {
		status := c.program.table.Opens.CheckOpen(args)

		again := false
		switch status {
		case nfsstatus.ErrShareDenied:
			again = c.revokeOpens(args)
		case nfsstatus.ErrNoSpace:
			again = c.evictCourtesyClient()
		}
		if !again {
			return status
		}
	}
}
