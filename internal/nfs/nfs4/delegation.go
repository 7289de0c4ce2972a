package nfs4

import (
	"encoding/binary"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// delegate grants the client a delegation of the file that it has just opened, if it can have one.
func (g *opener) delegate() (stateid locks.StateID, granted bool) {
	c := g.c
	open := g.args

	// The history lets Leader.ShouldDelegate recognize the next OPEN of this file.
	if leader := c.program.leader.Load(); leader != nil && open.readOnly() {
		leader.openHistory.record(c.client, g)
		g.imagineDelegation(leader)
	}
	return g.newDelegation()
}

// dropOpen undoes the open that this OPEN has added, because the client wants only the delegation
// that it has been granted (RFC 9754 section 4). The delegation keeps the file, and the client
// reports its opens before it returns that. dropOpen reports false and does nothing if the owner
// had the file open before, since that open needs its CLOSE anyway.
func (g *opener) dropOpen(stateid locks.StateID) bool {
	c := g.c
	if c.tx.ReadOnly() {
		return c.bypass.dropAdded()
	}
	if g.reopened {
		return false
	}
	return c.closeLogged(g.inode.Ino, stateid) == nfsstatus.OK
}

// encodeDelegation appends an open_delegation4 (RFC 8881 section 18.16.2) that grants a delegation.
func (g *opener) encodeDelegation(stateid locks.StateID) {
	c := g.c
	c.reply.Uint32(delegateRead)
	c.encodeStateid(stateid)
	c.reply.Bool(false) // no immediate recall

	// An empty ACE: the client must ask the server before it lets any other user open the file.
	c.reply.Uint32(0) // ACE4_ACCESS_ALLOWED_ACE_TYPE
	c.reply.Uint32(0) // flags
	c.reply.Uint32(0) // mask
	c.reply.String("")
}

// newDelegation returns the delegation that the OPEN gets, if any. An OPEN that bypasses the log
// can get only a delegation that the leader has logged in advance, as an offer.
func (g *opener) newDelegation() (locks.StateID, bool) {
	c := g.c
	unlogged := c.tx.ReadOnly()
	if !g.mayDelegate() {
		return locks.StateID{}, false
	}

	var allowed bool
	if unlogged {
		allowed = c.notes.Offer
	} else {
		// Unless the file is settled, a writer may have an open that the table does not know.
		allowed = c.notes.Delegate && c.program.table.Opens.Settled(c.tx, g.inode.Ino)
	}
	export := g.fh.handle.Export
	if !allowed || !c.canWatchTerms(export) {
		return locks.StateID{}, false
	}

	// For a logged OPEN, Leader.ShouldDelegate has checked that the client is reachable.
	g.wantRenewals()
	if unlogged && c.notes.unreachable {
		return locks.StateID{}, false
	}

	var buf [schema.HandleBytes]byte
	handle := c.tx.Handles().Append(buf[:0], g.fh.handle)
	terms := c.terms(export)
	if unlogged {
		return c.bypass.grantOffer(&g.fh, handle, terms)
	}
	return c.program.table.Delegations.Delegate(&c.kv, c.client, g.inode.Ino, handle, terms, c.tx.Now())
}

// wantRenewals has the leader hold the client's renewals if a writer may need the delegation that
// the OPEN could get.
func (g *opener) wantRenewals() {
	program := g.c.program
	leader := program.leader.Load()
	if leader == nil || !program.cfg.HoldsRenewals {
		return
	}

	matters := program.table.IsLinux(g.c.client) && !program.unwritable(g.fh.handle.Export)
	if matters && program.table.Delegations.MayOffer(g.c.client, g.inode.Ino) {
		leader.renewals.want(g.c.client)
	}
}

// insistsOnDelegation reports whether the client asks for a delegation that only the log can grant.
func (g *opener) insistsOnDelegation() bool {
	c := g.c
	wanted := g.args.wantsDelegation() && c.notes.Delegate
	return wanted && g.mayDelegate() && !c.program.table.Delegations.Delegated(c.client, g.inode.Ino)
}

func (o *openArgs) readOnly() bool { return o.access&locks.AccessWrite == 0 }

// ordinaryClaim reports whether the OPEN is neither a reclaim nor made under a delegation.
func (o *openArgs) ordinaryClaim() bool { return o.claim == claimNull || o.claim == claimFH }

// wantsDelegation reports whether the client asks for a delegation (RFC 8881 section 18.16.3).
func (o *openArgs) wantsDelegation() bool {
	want := o.access & wantMask
	return want == wantRead || want == wantAny
}

// mayDelegate reports whether the client accepts a delegation and can receive callbacks.
func (g *opener) mayDelegate() bool {
	// Nothing recalls a delegation when a snapshot is deleted. In the grace period, the holder of a
	// delegation could take locks that another client has yet to reclaim.
	if !g.c.acceptsCallbacks || g.c.tx.Immutable(g.inode) || g.c.tx.Grace.Active() {
		return false
	}
	if g.c.notes.OnlyOld && !g.mayDelegateAsOld() {
		return false
	}

	open := g.args
	onlyReads := open.readOnly() && open.deny == 0
	accepts := open.access&wantMask == 0 || open.wantsDelegation()
	return onlyReads && accepts && open.ordinaryClaim()
}

// mayDelegateAsOld reports whether the file may be delegated in an export that delegates only old
// files. Only for Linux is it known how long a holder can make a writer wait, and what becomes of
// its locks.
func (g *opener) mayDelegateAsOld() bool {
	c := g.c
	table := c.program.table
	return table.IsLinux(c.client) && table.Delegations.IsOld(g.inode, c.tx.Now()) && !maySwitchBack(c.tx)
}

// maySwitchBack reports whether the clients may yet return to the server that the volume has taken
// over from.
func maySwitchBack(tx *volume.Tx) bool {
	old := tx.Predecessor()
	return old != nil && !old.Written
}

// revokeIfClaimRefused returns the final status of an OPEN that has failed. If a client cannot
// report a local open, because the handle is stale or the access is gone, Linux abandons the return
// and goes on using the delegation. The delegation is therefore revoked.
func (c *compound) revokeIfClaimRefused(status nfsstatus.Status) nfsstatus.Status {
	open := &c.args.open
	if open.claim != claimDelegCurFH || !c.refusesClaim(status) {
		return status
	}

	delegations := c.program.table.Delegations
	if delegations.CheckDelegation(c.client, c.cur.handle.Ino, open.delegation) != nfsstatus.OK {
		return status
	}
	if c.tx.ReadOnly() {
		return c.deferToLog()
	}

	dropped := delegations.RevokeUnreturnable(&c.kv, open.delegation)
	c.addDropResult(&dropped)
	return nfsstatus.ErrDelegRevoked
}

// refusesClaim reports whether an OPEN under a delegation has failed with a status that the holder
// cannot overcome.
func (c *compound) refusesClaim(status nfsstatus.Status) bool {
	version := c.tx.Version()
	if !c.cur.unprotected {
		refused := status == nfsstatus.ErrStale || status == nfsstatus.ErrAccess || status == nfsstatus.ErrPerm
		return refused && version >= clusterversion.OldFileDelegations
	}

	// The export demands more than when it granted the delegation. Such a request may be forged, so
	// it can end only a delegation that has to end anyway.
	if status != nfsstatus.ErrWrongSec || version < clusterversion.UnprotectedClaims {
		return false
	}
	return c.program.table.Delegations.IsRecalled(c.args.open.delegation)
}

// leaseOf returns the lease time to advertise to a client. A client's locks can be revoked after
// 1.5 times Config.Lease, and RFC 8881 section 8.4.3 requires the advertised lease to end at that
// point. A small margin allows for clock drift.
//
// Linux clients get a much shorter lease. An idle Linux client does not reconnect after a failover
// until it renews its lease, and another client may be waiting for one of its delegations.
func (p *Program) leaseOf(id locks.ClientID) time.Duration {
	if p.table.IsLinux(id) {
		return max(p.cfg.Lease/3, time.Second)
	}

	revocableAfter := p.cfg.Lease * 3 / 2
	driftMargin := p.cfg.Lease / 12
	return max(revocableAfter-driftMargin, time.Second)
}

// opDelegReturn is DELEGRETURN (RFC 8881 section 18.6).
func opDelegReturn(c *compound) nfsstatus.Status {
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	stateid, status := c.stateidArg()
	if status != nfsstatus.OK {
		return status
	}

	dropped, status := c.program.table.Delegations.ReturnDelegation(&c.kv, c.client, c.cur.handle.Ino, stateid)
	c.addDropResult(&dropped)
	return status
}

// openHistoryKey identifies an OPEN by client and file, for Leader.ShouldDelegate.
type openHistoryKey struct {
	client locks.ClientID
	ino    schema.Ino
	name   []byte
}

// digest returns the FNV-1a hash of the key. The file is identified by its inode, or by a directory
// and a name.
func (w openHistoryKey) digest() uint64 {
	const offset, prime = 14695981039346656037, 1099511628211
	var head [16]byte
	binary.BigEndian.PutUint64(head[:], uint64(w.client))
	binary.BigEndian.PutUint64(head[8:], uint64(w.ino))

	hash := uint64(offset)
	for _, part := range [2][]byte{head[:], w.name} {
		for _, b := range part {
			hash = (hash ^ uint64(b)) * prime
		}
	}
	return hash
}

// BreakDelegations implements volume.Guard.
func (p *Program) BreakDelegations(tx *volume.Tx, ino schema.Ino) nfsstatus.Status {
	return p.locks.BreakDelegations(tx, ino)
}
