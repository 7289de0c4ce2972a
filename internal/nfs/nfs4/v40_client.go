package nfs4

import (
	"encoding/binary"
	"slices"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

func decodeSetClientID(a *args, d *xdr.Decoder) {
	a.exchange = exchangeArgs{}
	copy(a.exchange.verifier[:], d.Fixed(8))
	a.exchange.owner = d.Opaque(maxOpaqueBytes)
	d.Uint32()               // cb_program
	d.Opaque(maxOpaqueBytes) // r_netid
	d.Opaque(maxOpaqueBytes) // r_addr
	d.Uint32()               // callback_ident
}

func decodeConfirmClientID(a *args, d *xdr.Decoder) { a.clientID, a.verifier = d.Uint64(), d.Fixed(8) }

// opSetClientID is SETCLIENTID (RFC 7530 section 16.33).
func opSetClientID(c *compound) nfsstatus.Status {
	ids := c.v40.ids()
	random := c.req.Random + c.tx.Index()
	low := uint32(random)
	args := state.SetClientIDArgs{
		Owner:     c.a.exchange.owner,
		Verifier:  c.a.exchange.verifier,
		Principal: c.principal(),
		Addr:      c.req.Client.String(),
		NewID:     func() locks.ClientID { low++; return ids.clientID(low) },
		Confirm:   ids.keys.Digest(digestConfirm, random),
	}
	id, st := c.p.sessions.SetClientID(&c.kv, &args)
	for st == nfsstatus.ErrDelay && c.evictCourtesyClient() {
		id, st = c.p.sessions.SetClientID(&c.kv, &args)
	}
	switch st {
	case nfsstatus.OK:
		c.e.Uint64(uint64(id))
		c.e.Uint64(args.Confirm)
	case nfsstatus.ErrClientInUse: // the other client's address is withheld
		c.e.String("")
		c.e.String("")
		c.keepResult = true
	}
	return st
}

// opConfirmClientID is SETCLIENTID_CONFIRM (RFC 7530 section 16.34).
func opConfirmClientID(c *compound) nfsstatus.Status {
	id, confirm := locks.ClientID(c.a.clientID), binary.BigEndian.Uint64(c.a.verifier)
	if c.p.sessions.Client40(id) != nil {
		c.v40.useClient(id) // a courtesy client is reinstated or dropped
	}
	dropped, replaced, st := c.p.sessions.ConfirmClientID(&c.kv, id, confirm, c.principal(), c.req.Client.String())
	c.addDropResult(&dropped)
	if f := c.p.leader.Load(); f != nil && replaced.Owner != "" {
		f.recordReplacement(&replaced, c.tx.Now())
	}
	return st
}

// opRenew is RENEW (RFC 7530 section 16.28). The Leader has renewed the lease.
func opRenew(c *compound) nfsstatus.Status {
	_, st := c.v40.useClient(locks.ClientID(c.a.clientID))
	return st
}

// useClient makes the operation act for a client.
func (v *compound40) useClient(id locks.ClientID) (*state.Client40, nfsstatus.Status) {
	c := v.c
	client := c.p.sessions.Client40(id)
	switch {
	case client == nil && v.ids().issued(id):
		return nil, nfsstatus.ErrExpired
	case client == nil:
		return nil, nfsstatus.ErrStaleClientID
	case client.LostState():
		// An NFSv4.0 client can be told that its lease has expired, but not that it has lost a part
		// of its state. It would go on trusting a lock under which it does no I/O.
		if !c.tx.ReadOnly() {
			dropped, _ := c.p.table.ExpireClient(&c.kv, id)
			c.addDropResult(&dropped)
		}
		return nil, nfsstatus.ErrExpired
	}
	c.reinstate(id)
	c.client = id
	return client, nfsstatus.OK
}

// summary40 is the part of a Summary that is about NFSv4.0 clients.
type summary40 struct {
	// clients and stateids are those whose leases the compound renews (RFC 7530 section 9.5).
	clients  []locks.ClientID
	stateids []locks.StateID
	// sets and confirms hold the arguments of SETCLIENTID and SETCLIENTID_CONFIRM.
	sets     []exchangeArgs
	confirms []locks.ClientID
}

func (s *Summary) record40(op uint32, info *opInfo, a *args) {
	names := info.flags&opNamesState != 0 && !a.stateid.Special()
	if !names && info.flags&opNamesClient == 0 && op != opnumSetClientID {
		return
	}
	if s.v40 == nil {
		s.v40 = new(summary40)
	}
	switch v := s.v40; {
	case names:
		v.stateids = append(v.stateids, a.stateid)
	case op == opnumSetClientID:
		v.sets = append(v.sets, a.exchange)
	case op == opnumConfirmClientID:
		v.confirms = append(v.confirms, locks.ClientID(a.clientID))
		fallthrough
	default:
		v.clients = append(v.clients, locks.ClientID(a.clientID))
	}
}

// clients40 returns the clients that a compound acts for. Some may no longer exist.
func (f *Leader) clients40(v *summary40) []locks.ClientID {
	ids := ids40{f.v.Handles()}
	all := slices.DeleteFunc(slices.Clone(v.clients), func(id locks.ClientID) bool { return !ids.issued(id) })
	for _, sid := range v.stateids {
		if id, _, ok := ids.unseal(sid); ok {
			all = append(all, id)
		}
	}
	return all
}

// admit40 is Admit for NFSv4.0. If the result is not OK, it is that of the compound's first
// operation, so that no owner's sequence number advances.
func (f *Leader) admit40(req *volume.Request, v *summary40, logged bool, nowNS int64) nfsstatus.Status {
	for _, x := range v.sets {
		if f.ownerInUse(string(x.owner), state.Machine{Verifier: x.verifier, Addr: req.Client.String()}, req.Time, nowNS) {
			return nfsstatus.ErrDelay
		}
	}
	for _, id := range v.confirms {
		if f.wouldReplaceLiveClient(id, req.Time, nowNS) {
			return nfsstatus.ErrDelay
		}
	}
	if !logged && !f.renew40(v, nowNS, false) {
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

// renew40 renews the leases of a compound's clients. It returns false if the expiry of one is on
// its way through the log.
func (f *Leader) renew40(v *summary40, nowNS int64, logged bool) bool {
	for _, id := range f.clients40(v) {
		if f.leases.Renew(id, nowNS, logged) != nfsstatus.OK {
			return false
		}
	}
	return true
}

// prepare40 renews the leases for a compound that is about to be proposed, or returns the channel
// on which it must wait. NFS4ERR_DELAY would make the client send the request under a new XID,
// although an earlier transmission may have been executed.
func (f *Leader) prepare40(v *summary40, nowNS int64) (retry <-chan struct{}) {
	retry = f.leasesEnded.Next()
	if f.renew40(v, nowNS, true) {
		return nil
	}
	return retry
}
