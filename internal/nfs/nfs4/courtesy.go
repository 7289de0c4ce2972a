package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// A request that conflicts with a courtesy client's state (locks.Table.Lapse) revokes that state
// and is retried immediately. A read-only request revokes nothing and is answered as if the state
// were gone.

// reinstate makes a courtesy client an ordinary client again after it has sent a request through
// the log.
func (c *compound) reinstate(id locks.ClientID) {
	if !c.tx.ReadOnly() && c.p.table.Reinstate(&c.kv, id) {
		if f := c.p.leader.Load(); f != nil {
			f.leases.MarkReinstated(id)
		}
	}
}

// revokeOpens revokes the conflicting share reservations of courtesy clients, and reports whether
// the request can now proceed. On a read-only Tx it only checks.
func (c *compound) revokeOpens(a *locks.OpenArgs) bool {
	if c.tx.ReadOnly() {
		return c.p.table.OnlyCourtesyConflicts(a)
	}
	d, revoked := c.p.table.RevokeOpens(&c.kv, a)
	c.addDropResult(&d)
	return revoked
}

// revokeLock revokes the lock that caused a denial if a courtesy client holds it, and reports
// whether it did.
func (c *compound) revokeLock(ino schema.Ino, by *locks.LockConflict) bool {
	d, revoked := c.p.table.RevokeLock(&c.kv, ino, by)
	c.addDropResult(&d)
	return revoked
}

// evictCourtesyClient drops a courtesy client after a request has hit a limit of the tables, and
// reports whether it did.
func (c *compound) evictCourtesyClient() bool {
	d, dropped := c.p.table.EvictCourtesyClient(&c.kv, c.req.Client.Addr())
	c.addDropResult(&d)
	return dropped
}

// checkOpen calls locks.Opens.CheckOpen, revoking the state of courtesy clients as needed.
func (c *compound) checkOpen(a *locks.OpenArgs) nfsstatus.Status {
	for {
		st := c.p.table.Opens.CheckOpen(a)
		again := (st == nfsstatus.ErrShareDenied && c.revokeOpens(a)) || (st == nfsstatus.ErrNoSpace && c.evictCourtesyClient())
		if !again {
			return st
		}
	}
}
