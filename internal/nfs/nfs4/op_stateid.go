package nfs4

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// opTestStateid is TEST_STATEID (RFC 8881 section 18.48).
func opTestStateid(c *compound) nfsstatus.Status {
	c.e.Uint32(uint32(len(c.a.stateids)))
	for _, sid := range c.a.stateids {
		st := c.p.table.Opens.TestStateID(c.client, sid)
		if st == nfsstatus.ErrBadStateID {
			st = c.testUnlogged(sid)
		} else if c.closedUnlogged(sid) {
			st = nfsstatus.ErrBadStateID
		}
		c.e.Uint32(uint32(st))
	}
	return nfsstatus.OK
}

// opFreeStateid is FREE_STATEID (RFC 8881 section 18.38).
func opFreeStateid(c *compound) nfsstatus.Status {
	sid, st := c.stateidArg()
	if st != nfsstatus.OK {
		return st
	}
	return c.p.table.Opens.FreeStateID(&c.kv, c.client, sid)
}

// opGetDirDelegation is GET_DIR_DELEGATION (RFC 8881 section 18.39). It always reports that no
// delegation is available and that the server will not signal availability.
func opGetDirDelegation(c *compound) nfsstatus.Status {
	const unavailable = 1 // GDD4_UNAVAIL
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	if !c.cur.pseudo() {
		n, st := c.node(&c.cur)
		if st != nfsstatus.OK {
			return st
		}
		if n.Type != schema.TypeDir {
			return nfsstatus.ErrNotDir
		}
	}
	c.e.Uint32(unavailable)
	c.e.Bool(false)
	return nfsstatus.OK
}
