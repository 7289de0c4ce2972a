package state

import (
	"slices"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// Display strings are truncated to these lengths.
const (
	maxAddrBytes = 64
	maxImplBytes = 128
)

func truncate(s string, n int) string { return s[:min(len(s), n)] }

// ExchangeID creates, finds or updates a client record. The numbers in the comments refer to the
// cases of RFC 8881 section 18.35.4.
func (t *Tables) ExchangeID(kv locks.KV, a *ExchangeArgs) (ExchangeResult, nfsstatus.Status) {
	if len(a.Owner) == 0 || len(a.Owner) > t.limits.OwnerBytes {
		return ExchangeResult{}, nfsstatus.ErrInval
	}
	var dropped locks.DropResult
	recs := t.owners[string(a.Owner)]
	conf := recs.confirmed
	if a.Update {
		if conf != nil && conf.v40 != nil {
			conf = nil
		}
		return t.updateClient(kv, conf, a)
	}
	if conf != nil {
		switch {
		case conf.principal != a.Principal:
			if conf.busy() && !conf.Lapsed() {
				return ExchangeResult{}, nfsstatus.ErrClientInUse // 3. collision
			}
			dropped = t.drop(kv, conf) // 3. collision with a stateless or courtesy client: treated as case 1
		case conf.verifier == a.Verifier && conf.v40 == nil:
			return conf.exchangeResult(), nfsstatus.OK // 2. not an update: a retry, or trunking
		}
		// 5. the client restarted: the confirmed record stays until the new one is confirmed.
	}
	if recs.unconfirmed != nil {
		t.drop(kv, recs.unconfirmed) // 4. replacement of an unconfirmed record
	}
	if st := t.evictForNewClient(kv, a); st != nfsstatus.OK {
		return ExchangeResult{Dropped: dropped}, st
	}
	res := t.newClient(kv, a).exchangeResult() // 1. new owner
	res.Dropped = dropped
	return res, nfsstatus.OK
}

// updateClient is EXCHANGE_ID with EXCHGID4_FLAG_UPD_CONFIRMED_REC_A: cases 6 to 9 of RFC 8881
// section 18.35.4.
func (t *Tables) updateClient(kv locks.KV, conf *client, a *ExchangeArgs) (ExchangeResult, nfsstatus.Status) {
	switch {
	case conf == nil:
		return ExchangeResult{}, nfsstatus.ErrNoEnt // 7
	case conf.verifier != a.Verifier:
		return ExchangeResult{}, nfsstatus.ErrNotSame // 8
	case conf.principal != a.Principal:
		return ExchangeResult{}, nfsstatus.ErrPerm // 9
	}
	conf.impl = truncate(a.Impl, maxImplBytes) // 6
	t.locks.SetAddr(kv, conf.Client, truncate(a.Addr, maxAddrBytes))
	t.putClient(kv, conf)
	return conf.exchangeResult(), nfsstatus.OK
}

func (c *client) exchangeResult() ExchangeResult {
	return ExchangeResult{Client: c.ID(), Sequence: c.createSeq + 1, Confirmed: c.confirmed, Protected: c.protected}
}

// ConflictingClient returns the client that would be replaced if a machine presented the given
// owner and verifier (case 5 of RFC 8881 section 18.35.4). ok is false if there is no such client,
// or if the client holds no state, is a courtesy client or is the same machine.
func (t *Tables) ConflictingClient(owner string, verifier [8]byte) (id locks.ClientID, m Machine, ok bool) {
	c := t.owners[owner].confirmed
	if c == nil || !c.busy() || c.Lapsed() || c.verifier == verifier {
		return 0, Machine{}, false
	}
	return c.ID(), Machine{c.verifier, c.Addr()}, true
}

// MachineCredential returns the principal of a client that has state protection (SP4_MACH_CRED).
func (t *Tables) MachineCredential(id locks.ClientID) (p Principal, protected bool) {
	if c := t.clients[id]; c != nil && c.protected {
		return c.principal, true
	}
	return Principal{}, false
}

// Unconfirmed returns the owner and machine of a client that has not created a session yet.
func (t *Tables) Unconfirmed(id locks.ClientID) (owner string, m Machine, ok bool) {
	c := t.clients[id]
	if c == nil || c.confirmed {
		return "", Machine{}, false
	}
	return c.Owner(), Machine{c.verifier, c.Addr()}, true
}

// confirm makes an unconfirmed record the owner's confirmed record. The caller has already dropped
// the previous one.
func (t *Tables) confirm(kv locks.KV, c *client) {
	c.confirmed = true
	t.owners[c.Owner()] = records{confirmed: c}
	t.putClient(kv, c)
}

// DestroyClientID implements RFC 8881 section 18.50. It returns NFS4ERR_CLIENTID_BUSY while the
// client has sessions, opens or locks.
func (t *Tables) DestroyClientID(kv locks.KV, id locks.ClientID) (locks.DropResult, nfsstatus.Status) {
	c := t.clients[id]
	if c == nil || c.v40 != nil {
		return locks.DropResult{}, nfsstatus.ErrStaleClientID
	}
	if c.busy() {
		return locks.DropResult{}, nfsstatus.ErrClientIDBusy
	}
	return t.drop(kv, c), nfsstatus.OK
}

// busy reports whether the client has state in the sense of NFS4ERR_CLID_INUSE and
// NFS4ERR_CLIENTID_BUSY.
func (c *client) busy() bool { return len(c.sessions) > 0 || c.HoldsFiles() }

// evictForNewClient drops an unconfirmed record if that is needed to stay within the limits. The
// evicted client can recreate its record with one EXCHANGE_ID. An address that has used up its
// share of the records can evict only its own records.
func (t *Tables) evictForNewClient(kv locks.KV, a *ExchangeArgs) nfsstatus.Status {
	addr := truncate(a.Addr, maxAddrBytes)
	limit, helps := t.locks.LimitForNewClient(addr, len(a.Owner))
	if limit == "" {
		return nfsstatus.OK
	}
	var victim *client
	for _, c := range t.clients {
		if !c.confirmed && helps(c.Client) && (victim == nil || c.ID() < victim.ID()) {
			victim = c
		}
	}
	if victim == nil {
		t.locks.Budget.RecordLimit(limit)
		return nfsstatus.ErrDelay
	}
	t.drop(kv, victim)
	return nfsstatus.OK
}

func (t *Tables) newClient(kv locks.KV, a *ExchangeArgs) *client {
	id := locks.ClientID(a.Random)
	for id == 0 || t.clients[id] != nil {
		id++
	}
	return t.newClientWithID(kv, id, a)
}

func (t *Tables) newClientWithID(kv locks.KV, id locks.ClientID, a *ExchangeArgs) *client {
	c := &client{verifier: a.Verifier, principal: a.Principal, protected: a.Protected, impl: truncate(a.Impl, maxImplBytes)}
	c.Client = t.locks.AddClient(kv, id, string(a.Owner), truncate(a.Addr, maxAddrBytes), t)
	t.addClient(c)
	t.putClient(kv, c)
	return c
}

// addClient adds a client to the indexes.
func (t *Tables) addClient(c *client) {
	t.clients[c.ID()] = c
	recs := t.owners[c.Owner()]
	if c.confirmed {
		recs.confirmed = c
	} else {
		recs.unconfirmed = c
	}
	t.owners[c.Owner()] = recs
}

// drop removes a client record with its sessions, opens and locks.
func (t *Tables) drop(kv locks.KV, c *client) locks.DropResult {
	d, _ := t.locks.ExpireClient(kv, c.ID())
	return d
}

// Forget implements locks.Protocol. It deletes a client's record and sessions.
func (t *Tables) Forget(kv locks.KV, id locks.ClientID) {
	c := t.clients[id]
	for _, s := range slices.Clone(c.sessions) {
		t.dropSession(kv, s)
	}
	if c.v40 != nil {
		c.v40.forget(kv)
	}
	recs := t.owners[c.Owner()]
	if recs.confirmed == c {
		recs.confirmed = nil
	}
	if recs.unconfirmed == c {
		recs.unconfirmed = nil
	}
	if recs == (records{}) {
		delete(t.owners, c.Owner())
	} else {
		t.owners[c.Owner()] = recs
	}
	delete(t.clients, id)
	kv.Del(t.clientKey(id))
}

// CountsToward implements locks.Protocol.
func (t *Tables) CountsToward(id locks.ClientID, l locks.Limit) bool {
	return l == LimitSessions && len(t.sessions) >= t.limits.Sessions && len(t.clients[id].sessions) > 0
}

// Reclaimer returns the client owner of a client, and whether it has sent RECLAIM_COMPLETE.
func (t *Tables) Reclaimer(id locks.ClientID) (owner string, ready bool) {
	if c := t.clients[id]; c != nil {
		return c.Owner(), c.Ready()
	}
	return "", true
}

// ReclaimComplete implements RFC 8881 section 18.51 with rca_one_fs false.
func (t *Tables) ReclaimComplete(kv locks.KV, id locks.ClientID) nfsstatus.Status {
	c := t.clients[id]
	if c == nil {
		return nfsstatus.ErrStaleClientID
	}
	if !t.locks.SetReady(kv, c.Client) {
		return nfsstatus.ErrCompleteAlready
	}
	return nfsstatus.OK
}

// Lapse handles the expiry of a client's lease at the Unix time now, in nanoseconds. The client
// becomes a courtesy client. An unconfirmed record has no state to keep and is dropped. So is an
// NFSv4.0 client without open files, which has no way to say that it has unmounted.
func (t *Tables) Lapse(kv locks.KV, id locks.ClientID, now int64) {
	if c := t.clients[id]; c != nil && (!c.confirmed || (c.v40 != nil && !c.busy())) {
		t.drop(kv, c)
		return
	}
	t.locks.Lapse(kv, id, now)
}
