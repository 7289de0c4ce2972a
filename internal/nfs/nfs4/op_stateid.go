package nfs4

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// opTestStateid is TEST_STATEID (RFC 8881 section 18.48).
func opTestStateid(c *compound) nfsstatus.Status {
	c.reply.Uint32(uint32(len(c.args.stateids)))
	for _, stateid := range c.args.stateids {
		// The table lacks the OPENs and CLOSEs that the leader has answered from its memory.
		status := c.program.table.Opens.TestStateID(c.client, stateid)
		if status == nfsstatus.ErrBadStateID {
			status = c.testUnlogged(stateid)
		} else if c.closedUnlogged(stateid) {
			status = nfsstatus.ErrBadStateID
		}
		c.reply.Uint32(uint32(status))
	}
	return nfsstatus.OK
}

// opFreeStateid is FREE_STATEID (RFC 8881 section 18.38).
func opFreeStateid(c *compound) nfsstatus.Status {
	stateid, status := c.stateidArg()
	if status != nfsstatus.OK {
		return status
	}
	return c.program.table.Opens.FreeStateID(&c.kv, c.client, stateid)
}

// opGetDirDelegation is GET_DIR_DELEGATION (RFC 8881 section 18.39). It always reports that no
// delegation is available and that the server will not signal availability.
func opGetDirDelegation(c *compound) nfsstatus.Status {
	const unavailable = 1 // GDD4_UNAVAIL

	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	if !c.cur.pseudo() {
		inode, status := c.inodeOf(&c.cur)
		if status != nfsstatus.OK {
			return status
		}
		if inode.Type != schema.TypeDir {
			return nfsstatus.ErrNotDir
		}
	}

	c.reply.Uint32(unavailable)
	c.reply.Bool(false) // gddrnf_will_signal_deleg_avail
	return nfsstatus.OK
}
