package nfs4

import (
	"net/netip"
	"strconv"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// Flags of EXCHANGE_ID (RFC 8881 section 18.35.1).
const (
	exchangeSuppMovedRefer  = 0x00000001
	exchangeSuppMovedMigr   = 0x00000002
	exchangeSuppFenceOps    = 0x00000004 // RFC 7862
	exchangeBindPrinc       = 0x00000100
	exchangeUseNonPNFS      = 0x00010000
	exchangeUsePNFSMDS      = 0x00020000
	exchangeUsePNFSDS       = 0x00040000
	exchangeUpdateConfirmed = 0x40000000
	exchangeConfirmed       = 0x80000000

	exchangeArgFlags = exchangeSuppMovedRefer | exchangeSuppMovedMigr | exchangeSuppFenceOps | exchangeBindPrinc |
		exchangeUseNonPNFS | exchangeUsePNFSMDS | exchangeUsePNFSDS | exchangeUpdateConfirmed
)

// The server's identity in EXCHANGE_ID (RFC 8881 section 2.10.4). It must be the same on every node
// and in every release, or clients would see a different server after a failover.
const (
	implDomain = "holdfast.invalid"
	implName   = "Holdfast"
)

// serverOwner returns so_major_id, which is usually the server scope too. It identifies the volume,
// because each volume is a separate server. It must be globally unique, so it cannot be a name
// chosen by an administrator: clients treat two servers with the same owner as one, and would ask
// one of them to copy a file stored on the other.
func (c *compound) serverOwner() string {
	return "holdfast/" + c.tx.Handles().Identity()
}

// opExchangeID is EXCHANGE_ID (RFC 8881 section 18.35).
func opExchangeID(c *compound) nfsstatus.Status {
	x := &c.a.exchange
	if x.flags&^uint32(exchangeArgFlags) != 0 || (c.minor < 2 && x.flags&exchangeSuppFenceOps != 0) {
		return nfsstatus.ErrInval
	}
	switch {
	case x.protect == protectMachCred && c.principal().Flavor != rpc.AuthGSS:
		return nfsstatus.ErrInval
	case x.protect == protectSSV:
		return nfsstatus.ErrEncrAlgUnsupp
	}
	args := state.ExchangeArgs{
		Owner:     x.owner,
		Verifier:  x.verifier,
		Principal: c.principal(),
		Protected: x.protect == protectMachCred,
		Update:    x.flags&exchangeUpdateConfirmed != 0,
		Addr:      c.req.Client.String(),
		Impl:      string(x.implementation),
		Random:    c.req.Random,
	}
	res, st := c.p.sessions.ExchangeID(&c.kv, &args)
	c.addDropResult(&res.Dropped)
	for st == nfsstatus.ErrDelay && c.evictCourtesyClient() {
		res, st = c.p.sessions.ExchangeID(&c.kv, &args)
		c.addDropResult(&res.Dropped)
	}
	if st != nfsstatus.OK {
		return st
	}
	flags := uint32(exchangeUseNonPNFS | exchangeSuppMovedRefer)
	if res.Confirmed {
		flags |= exchangeConfirmed
	}
	e, owner := c.e, c.serverOwner()
	e.Uint64(uint64(res.Client))
	e.Uint32(res.Sequence)
	e.Uint32(flags)
	if res.Protected {
		e.Uint32(protectMachCred)
		mustEnforce.encode(e)
		mustAllow.and(x.allow).encode(e)
	} else {
		e.Uint32(protectNone)
	}
	e.Uint64(0) // so_minor_id: all nodes act as one server, which allows session trunking
	e.String(owner)
	if p := c.tx.Predecessor(); p != nil && len(p.Scope) > 0 { // with another, clients would not reclaim
		e.Opaque(p.Scope)
	} else {
		e.String(owner)
	}
	e.Uint32(1)
	e.String(implDomain)
	e.String(implName)
	e.Int64(0) // nii_date
	e.Uint32(0)
	return nfsstatus.OK
}

// opDestroyClientID is DESTROY_CLIENTID (RFC 8881 section 18.50).
func opDestroyClientID(c *compound) nfsstatus.Status {
	id := locks.ClientID(c.a.clientID)
	if c.inSession && id == c.client {
		return nfsstatus.ErrClientIDBusy
	}
	if st := c.checkMachine(id); st != nfsstatus.OK {
		return st
	}
	dropped, st := c.p.sessions.DestroyClientID(&c.kv, id)
	c.addDropResult(&dropped)
	return st
}

// opReclaimComplete is RECLAIM_COMPLETE (RFC 8881 section 18.51). File systems never migrate to
// another server, so the rca_one_fs form does nothing.
func opReclaimComplete(c *compound) nfsstatus.Status {
	if c.a.flag {
		if !c.cur.set {
			return nfsstatus.ErrNoFileHandle
		}
		return nfsstatus.OK
	}
	st := c.p.sessions.ReclaimComplete(&c.kv, c.client)
	if st == nfsstatus.OK {
		r, _ := c.reclaimer()
		c.tx.Grace.Finished(&r)
	}
	return st
}

// reclaimer describes the compound's client, and reports whether it may reclaim state. That is only
// possible after a switch from another server, because no state is lost in a failover.
func (c *compound) reclaimer() (r schema.Reclaimer, may bool) {
	owner, ready := c.p.sessions.Reclaimer(c.client)
	r = schema.Reclaimer{Addr: c.addr(), Version: "4." + strconv.Itoa(int(c.minor)), Owner: owner}
	return r, (!ready || c.minor == 0) && c.tx.Predecessor().MayReclaim(&r)
}

func (c *compound) addr() netip.Addr { return c.req.Client.Addr().Unmap().WithZone("") }

// checkReclaim returns the status of an attempt to reclaim state for n.
func (c *compound) checkReclaim(n *schema.Inode) nfsstatus.Status {
	if _, may := c.reclaimer(); !may || !c.tx.Grace.Covers(n) {
		return nfsstatus.ErrNoGrace
	}
	return nfsstatus.OK
}
