package nfs4

import "holdfast/internal/volume"

// opTestStateid is TEST_STATEID (RFC 8881 section 18.48).
func opTestStateid(c *compound) status {
	c.e.Uint32(uint32(len(c.a.stateids)))
	for _, sid := range c.a.stateids {
		st := c.p.table.Opens.TestStateID(c.client, sid)
		if st == errBadStateid {
			st = c.testUnlogged(sid)
		} else if c.closedUnlogged(sid) {
			st = errBadStateid
		}
		c.e.Uint32(uint32(st))
	}
	return statusOK
}

// opFreeStateid is FREE_STATEID (RFC 8881 section 18.38).
func opFreeStateid(c *compound) status {
	sid, st := c.stateidArg()
	if st != statusOK {
		return st
	}
	return c.p.table.Opens.FreeStateID(&c.kv, c.client, sid)
}

// opGetDirDelegation is GET_DIR_DELEGATION (RFC 8881 section 18.39). It always reports that no
// delegation is available and that the server will not signal availability.
func opGetDirDelegation(c *compound) status {
	const unavailable = 1 // GDD4_UNAVAIL
	if !c.cur.set {
		return errNoFileHandle
	}
	if !c.cur.pseudo() {
		n, st := c.node(&c.cur)
		if st != statusOK {
			return st
		}
		if n.Type != volume.TypeDir {
			return volume.ErrNotDir
		}
	}
	c.e.Uint32(unavailable)
	c.e.Bool(false)
	return statusOK
}
