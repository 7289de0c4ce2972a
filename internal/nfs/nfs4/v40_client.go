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

// decodeSetClientID reads SETCLIENTID4args. It skips the callback address, because NFSv4.0 clients
// get no callbacks.
func decodeSetClientID(args *opArgs, d *xdr.Decoder) {
	args.exchange = exchangeArgs{}
	copy(args.exchange.verifier[:], d.Fixed(verifierBytes))
	args.exchange.owner = d.Opaque(maxOpaqueBytes)
	d.Uint32()               // cb_program
	d.Opaque(maxOpaqueBytes) // r_netid
	d.Opaque(maxOpaqueBytes) // r_addr
	d.Uint32()               // callback_ident
}

func decodeConfirmClientID(args *opArgs, d *xdr.Decoder) {
	args.clientID = d.Uint64()
	args.verifier = d.Fixed(verifierBytes)
}

// opSetClientID is SETCLIENTID (RFC 7530 section 16.33).
func opSetClientID(c *compound) nfsstatus.Status {
	ids := c.v40.ids()
	random := c.req.Random + c.tx.Index()
	low := uint32(random)
	nextID := func() locks.ClientID {
		low++
		return ids.clientID(low)
	}
	args := state.SetClientIDArgs{
		Owner:     c.args.exchange.owner,
		Verifier:  c.args.exchange.verifier,
		Principal: c.principal(),
		Addr:      c.req.Client.String(),
		NewID:     nextID,
		Confirm:   ids.keys.Digest(digestConfirm, random),
	}

	id, status := c.program.sessions.SetClientID(&c.kv, &args)
	// NFS4ERR_DELAY means that the tables are full. Dropping a courtesy client may make room.
	for status == nfsstatus.ErrDelay {
		if evicted := c.evictCourtesyClient(); !evicted {
			break
		}
		id, status = c.program.sessions.SetClientID(&c.kv, &args)
	}

	switch status {
	case nfsstatus.OK:
		c.reply.Uint64(uint64(id))
		c.reply.Uint64(args.Confirm)
	case nfsstatus.ErrClientInUse: // the other client's address is withheld
		c.reply.String("") // r_netid
		c.reply.String("") // r_addr
		c.keepResult = true
	}
	return status
}

// opConfirmClientID is SETCLIENTID_CONFIRM (RFC 7530 section 16.34).
func opConfirmClientID(c *compound) nfsstatus.Status {
	id := locks.ClientID(c.args.clientID)
	confirm := binary.BigEndian.Uint64(c.args.verifier)
	if c.program.sessions.Client40(id) != nil {
		// The call only serves to reinstate or drop a courtesy client.
		_, _ = c.v40.useClient(id)
	}

	addr := c.req.Client.String()
	dropped, replaced, status := c.program.sessions.ConfirmClientID(&c.kv, id, confirm, c.principal(), addr)
	c.addDropResult(&dropped)
	if leader := c.program.leader.Load(); leader != nil && replaced.Owner != "" {
		leader.recordReplacement(&replaced, c.tx.Now())
	}
	return status
}

// opRenew is RENEW (RFC 7530 section 16.28). The Leader has renewed the lease.
func opRenew(c *compound) nfsstatus.Status {
	_, status := c.v40.useClient(locks.ClientID(c.args.clientID))
	return status
}

// useClient makes id the compound's client, as SEQUENCE does in later versions. In apply, it also
// reinstates a courtesy client, or drops the client if some of its state has been revoked.
func (v *compound40) useClient(id locks.ClientID) (*state.Client40, nfsstatus.Status) {
	c := v.c
	client := c.program.sessions.Client40(id)
	switch {
	case client == nil && v.ids().issued(id):
		return nil, nfsstatus.ErrExpired
	case client == nil:
		return nil, nfsstatus.ErrStaleClientID
	case client.LostState():
		// An NFSv4.0 client can be told that its lease has expired, but not that it has lost a part
		// of its state. It would go on trusting a lock under which it does no I/O.
		if !c.tx.ReadOnly() {
			dropped, _ := c.program.table.ExpireClient(&c.kv, id)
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
	// setClientIDs and clientsToConfirm hold the arguments of SETCLIENTID and SETCLIENTID_CONFIRM.
	setClientIDs     []exchangeArgs
	clientsToConfirm []locks.ClientID
}

// namesV40Client reports whether the compound names an NFSv4.0 client or stateid, or sets a client
// ID.
func (s *Summary) namesV40Client() bool { return s.v40 != nil }

// record40 keeps the client or the stateid that an NFSv4.0 operation names, if any.
func (s *Summary) record40(op uint32, info *opInfo, args *opArgs) {
	namesState := info.flags&opNamesState != 0 && !args.stateid.Special()
	namesClient := info.flags&opNamesClient != 0 || op == opnumSetClientID
	if !namesState && !namesClient {
		return
	}
	if s.v40 == nil {
		s.v40 = new(summary40)
	}

	summary := s.v40
	switch {
	case namesState:
		summary.stateids = append(summary.stateids, args.stateid)
	case op == opnumSetClientID:
		summary.setClientIDs = append(summary.setClientIDs, args.exchange)
	case op == opnumConfirmClientID:
		summary.clientsToConfirm = append(summary.clientsToConfirm, locks.ClientID(args.clientID))
		summary.clients = append(summary.clients, locks.ClientID(args.clientID))
	default:
		summary.clients = append(summary.clients, locks.ClientID(args.clientID))
	}
}

// clients40 returns the clients that a compound acts for. Some may no longer exist.
func (f *Leader) clients40(summary *summary40) []locks.ClientID {
	ids := ids40{keys: f.vol.Handles()}
	all := slices.DeleteFunc(slices.Clone(summary.clients), func(id locks.ClientID) bool { return !ids.issued(id) })
	for _, stateid := range summary.stateids {
		if id, _, ok := ids.unseal(stateid); ok {
			all = append(all, id)
		}
	}
	return all
}

// admit40 is Admit for NFSv4.0. If the result is not OK, it is that of the compound's first
// operation, so that no owner's sequence number advances.
func (f *Leader) admit40(req *volume.Request, summary *summary40, logged bool, nowNS int64) nfsstatus.Status {
	for i := range summary.setClientIDs {
		if status := f.admitOwner(req, &summary.setClientIDs[i], nowNS); status != nfsstatus.OK {
			return status
		}
	}
	for _, id := range summary.clientsToConfirm {
		if f.wouldReplaceLiveClient(id, req.Time, nowNS) {
			return nfsstatus.ErrDelay
		}
	}

	if logged {
		return nfsstatus.OK // prepare40 renews the leases.
	}
	if renewed := f.renew40(summary, nowNS, false /* logged */); !renewed {
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

// renew40 renews the leases of a compound's clients. It returns false if the expiry of one is on
// its way through the log.
func (f *Leader) renew40(summary *summary40, nowNS int64, logged bool) bool {
	for _, id := range f.clients40(summary) {
		if f.leases.Renew(id, nowNS, logged) != nfsstatus.OK {
			return false
		}
	}
	return true
}

// prepare40 renews the leases for a compound that is about to be proposed, or returns the channel
// on which it must wait. NFS4ERR_DELAY would make the client send the request under a new XID,
// although an earlier transmission may have been executed.
func (f *Leader) prepare40(summary *summary40, nowNS int64) (retry <-chan struct{}) {
	// The channel is taken before the attempt, so that a signal in between is not missed.
	retry = f.leasesEnded.Next()
	if renewed := f.renew40(summary, nowNS, true /* logged */); renewed {
		return nil
	}
	return retry
}
