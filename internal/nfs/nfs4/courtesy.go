package nfs4

import (
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

// A request that fails because of what a courtesy client holds (state.Tables.Lapse) revokes that
// state, and is tried again at once. A request that only reads revokes nothing, and is answered as
// if the state were gone.

// returned ends a client's being a courtesy client: it has sent a request that goes through the
// log.
func (c *compound) returned(id state.ClientID) {
	if !c.tx.ReadOnly() && c.p.tables.Return(&c.kv, id) {
		if f := c.p.front.Load(); f != nil {
			f.leases.Returned(id)
		}
	}
}

// revokeOpens gets a request past the share reservations of courtesy clients, and reports whether
// nothing else refuses it.
func (c *compound) revokeOpens(a *state.OpenArgs) bool {
	if c.tx.ReadOnly() {
		return c.p.tables.OnlyCourtesyRefuses(a)
	}
	d, revoked := c.p.tables.RevokeOpens(&c.kv, a)
	c.dropped(&d)
	return revoked
}

// revokeLock revokes the lock behind a denial if a courtesy client holds it, and reports whether it
// did.
func (c *compound) revokeLock(ino volume.Ino, by *state.Denied) bool {
	d, revoked := c.p.tables.RevokeLock(&c.kv, ino, by)
	c.dropped(&d)
	return revoked
}

// makeRoom drops a courtesy client where a request met a limit of the tables, and reports whether
// there was one.
func (c *compound) makeRoom() bool {
	d, dropped := c.p.tables.MakeRoom(&c.kv, c.req.Client.Addr())
	c.dropped(&d)
	return dropped
}

// checkOpen is Tables.CheckOpen, before which courtesy clients give way.
func (c *compound) checkOpen(a *state.OpenArgs) status {
	for {
		st := c.p.tables.CheckOpen(a)
		again := st == errShareDenied && c.revokeOpens(a) || st == volume.ErrNoSpace && c.makeRoom()
		if !again {
			return st
		}
	}
}
