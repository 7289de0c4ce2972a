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
	exchange := &c.args.exchange
	switch {
	case exchange.flags&^uint32(exchangeArgFlags) != 0:
		return nfsstatus.ErrInval
	case c.minor < 2 && exchange.flags&exchangeSuppFenceOps != 0:
		return nfsstatus.ErrInval
	case exchange.protect == protectMachCred && c.principal().Flavor != rpc.AuthGSS:
		// A machine credential needs Kerberos with integrity; see principalOf.
		return nfsstatus.ErrInval
	case exchange.protect == protectSSV:
		return nfsstatus.ErrEncrAlgUnsupp
	}

	args := state.ExchangeArgs{
		Owner:     exchange.owner,
		Verifier:  exchange.verifier,
		Principal: c.principal(),
		Protected: exchange.protect == protectMachCred,
		Update:    exchange.flags&exchangeUpdateConfirmed != 0,
		Addr:      c.req.Client.String(),
		Impl:      string(exchange.implementation),
		Random:    c.req.Random,
	}

	res, status := c.program.sessions.ExchangeID(&c.kv, &args)
	c.addDropResult(&res.Dropped)

	// NFS4ERR_DELAY means that the tables are full. Dropping a courtesy client may make room.
	for status == nfsstatus.ErrDelay {
		if evicted := c.evictCourtesyClient(); !evicted {
			break
		}
		res, status = c.program.sessions.ExchangeID(&c.kv, &args)
		c.addDropResult(&res.Dropped)
	}
	if status != nfsstatus.OK {
		return status
	}

	flags := uint32(exchangeUseNonPNFS | exchangeSuppMovedRefer)
	if res.Confirmed {
		flags |= exchangeConfirmed
	}
	e := c.reply
	e.Uint64(uint64(res.Client))
	e.Uint32(res.Sequence)
	e.Uint32(flags)

	if res.Protected {
		e.Uint32(protectMachCred)
		mustEnforce.encode(e)
		mustAllow.and(exchange.allow).encode(e)
	} else {
		e.Uint32(protectNone)
	}

	c.encodeServerIdentity()
	return nfsstatus.OK
}

// encodeServerIdentity appends the server's owner, scope and implementation for EXCHANGE_ID.
func (c *compound) encodeServerIdentity() {
	e := c.reply
	owner := c.serverOwner()
	e.Uint64(0) // so_minor_id: all nodes act as one server, which allows session trunking
	e.String(owner)

	// Clients would not reclaim their state if the scope differed from the predecessor's.
	if old := c.tx.Predecessor(); old != nil && len(old.Scope) > 0 {
		e.Opaque(old.Scope)
	} else {
		e.String(owner)
	}

	e.Uint32(1) // the number of implementations
	e.String(implDomain)
	e.String(implName)
	encodeTime(e, 0) // nii_date
}

// opDestroyClientID is DESTROY_CLIENTID (RFC 8881 section 18.50).
func opDestroyClientID(c *compound) nfsstatus.Status {
	id := locks.ClientID(c.args.clientID)
	if c.inSession && id == c.client {
		return nfsstatus.ErrClientIDBusy
	}
	if status := c.checkMachine(id); status != nfsstatus.OK {
		return status
	}

	dropped, status := c.program.sessions.DestroyClientID(&c.kv, id)
	c.addDropResult(&dropped)
	return status
}

// opReclaimComplete is RECLAIM_COMPLETE (RFC 8881 section 18.51). File systems never migrate to
// another server, so the rca_one_fs form does nothing.
func opReclaimComplete(c *compound) nfsstatus.Status {
	if oneFS := c.args.flag; oneFS {
		if !c.cur.isSet {
			return nfsstatus.ErrNoFileHandle
		}
		return nfsstatus.OK
	}

	status := c.program.sessions.ReclaimComplete(&c.kv, c.client)
	if status == nfsstatus.OK {
		reclaimer, _ := c.reclaimer()
		c.tx.Grace.NoteFinished(&reclaimer)
	}
	return status
}

// reclaimer describes the compound's client, and reports whether it may reclaim state. That is only
// possible after a switch from another server, because no state is lost in a failover.
func (c *compound) reclaimer() (reclaimer schema.Reclaimer, may bool) {
	owner, ready := c.program.sessions.ReclaimState(c.client)
	reclaimer = schema.Reclaimer{Addr: c.addr(), Version: "4." + strconv.Itoa(int(c.minor)), Owner: owner}
	reclaiming := !ready || c.minor == 0 // NFSv4.0 has no RECLAIM_COMPLETE.
	return reclaimer, reclaiming && c.tx.Predecessor().MayReclaim(&reclaimer)
}

// addr returns the client's IP address, without a zone or an IPv4-in-IPv6 prefix.
func (c *compound) addr() netip.Addr { return c.req.Client.Addr().Unmap().WithZone("") }

// checkReclaim returns the status of an attempt to reclaim state for inode.
func (c *compound) checkReclaim(inode *schema.Inode) nfsstatus.Status {
	if _, may := c.reclaimer(); !may || !c.tx.Grace.Covers(inode) {
		return nfsstatus.ErrNoGrace
	}
	return nfsstatus.OK
}
