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
func (t *Tables) ExchangeID(kv locks.KV, args *ExchangeArgs) (ExchangeResult, nfsstatus.Status) {
	if len(args.Owner) == 0 || len(args.Owner) > t.limits.OwnerBytes {
		return ExchangeResult{}, nfsstatus.ErrInval
	}

	ownerRecords := t.owners[string(args.Owner)]
	confirmed := ownerRecords.confirmed
	if args.Update {
		return t.updateClient(kv, confirmed, args)
	}

	var dropped locks.DropResult
	if confirmed != nil {
		switch {
		case confirmed.principal != args.Principal:
			// Case 3: a collision. A stateless or courtesy client gives way, which leads to case 1.
			if confirmed.active() {
				return ExchangeResult{}, nfsstatus.ErrClientInUse
			}
			dropped = t.drop(kv, confirmed)
		case confirmed.verifier == args.Verifier && !confirmed.isV40():
			// Case 2: a retry, or trunking.
			return confirmed.exchangeResult(), nfsstatus.OK
		default:
			// Case 5: the client restarted. The confirmed record stays until the new one is
			// confirmed.
		}
	}

	// Case 4: the new record replaces an unconfirmed one.
	if ownerRecords.unconfirmed != nil {
		t.drop(kv, ownerRecords.unconfirmed)
	}

	// Case 1: a new owner.
	if status := t.evictForNewClient(kv, args); status != nfsstatus.OK {
		return ExchangeResult{Dropped: dropped}, status
	}
	client := t.newClient(kv, args)
	result := client.exchangeResult()
	result.Dropped = dropped
	return result, nfsstatus.OK
}

// updateClient is EXCHANGE_ID with EXCHGID4_FLAG_UPD_CONFIRMED_REC_A: cases 6 to 9 of RFC 8881
// section 18.35.4.
func (t *Tables) updateClient(kv locks.KV, confirmed *client, args *ExchangeArgs) (ExchangeResult, nfsstatus.Status) {
	switch {
	case confirmed == nil || confirmed.isV40():
		return ExchangeResult{}, nfsstatus.ErrNoEnt // case 7
	case confirmed.verifier != args.Verifier:
		return ExchangeResult{}, nfsstatus.ErrNotSame // case 8
	case confirmed.principal != args.Principal:
		return ExchangeResult{}, nfsstatus.ErrPerm // case 9
	}

	// Case 6: a valid update.
	confirmed.impl = truncate(args.Impl, maxImplBytes)
	t.locks.SetAddr(kv, confirmed.Client, truncate(args.Addr, maxAddrBytes))
	t.putClient(kv, confirmed)
	return confirmed.exchangeResult(), nfsstatus.OK
}

// exchangeResult returns the answer to an EXCHANGE_ID, with the sequence number that the client's
// next CREATE_SESSION must have.
func (c *client) exchangeResult() ExchangeResult {
	return ExchangeResult{Client: c.ID(), Sequence: c.createSeq + 1, Confirmed: c.confirmed, Protected: c.protected}
}

func (c *client) machine() Machine { return Machine{Verifier: c.verifier, Addr: c.Addr()} }

// ConflictingClient returns the client that would be replaced if a machine presented the given
// owner and verifier (case 5 of RFC 8881 section 18.35.4). ok is false if there is no such client,
// or if the client holds no state, is a courtesy client or is the same machine.
func (t *Tables) ConflictingClient(owner string, verifier [8]byte) (id locks.ClientID, machine Machine, ok bool) {
	client := t.owners[owner].confirmed
	if client == nil || !client.active() || client.verifier == verifier {
		return 0, Machine{}, false
	}
	return client.ID(), client.machine(), true
}

// MachineCredential returns the principal of a client that has state protection (SP4_MACH_CRED).
func (t *Tables) MachineCredential(id locks.ClientID) (principal Principal, protected bool) {
	if client := t.clients[id]; client != nil && client.protected {
		return client.principal, true
	}
	return Principal{}, false
}

// Unconfirmed returns the owner and machine of a client that has not created a session yet.
func (t *Tables) Unconfirmed(id locks.ClientID) (owner string, machine Machine, ok bool) {
	client := t.clients[id]
	if client == nil || client.confirmed {
		return "", Machine{}, false
	}
	return client.Owner(), client.machine(), true
}

// confirm makes an unconfirmed record the owner's confirmed record. The caller has already dropped
// the previous one.
func (t *Tables) confirm(kv locks.KV, client *client) {
	client.confirmed = true
	t.owners[client.Owner()] = records{confirmed: client}
	t.putClient(kv, client)
}

// DestroyClientID implements RFC 8881 section 18.50. It returns NFS4ERR_CLIENTID_BUSY while the
// client has sessions, opens or locks.
func (t *Tables) DestroyClientID(kv locks.KV, id locks.ClientID) (locks.DropResult, nfsstatus.Status) {
	client := t.clients[id]
	if client == nil || client.isV40() {
		return locks.DropResult{}, nfsstatus.ErrStaleClientID
	}
	if client.hasState() {
		return locks.DropResult{}, nfsstatus.ErrClientIDBusy
	}
	return t.drop(kv, client), nfsstatus.OK
}

// hasState reports whether the client has state in the sense of NFS4ERR_CLID_INUSE and
// NFS4ERR_CLIENTID_BUSY.
func (c *client) hasState() bool { return len(c.sessions) > 0 || c.HoldsFiles() }

// active reports whether the client has state and a valid lease.
func (c *client) active() bool { return c.hasState() && !c.Lapsed() }

// evictForNewClient drops an unconfirmed record if that is needed to stay within the limits. The
// evicted client can recreate its record with one EXCHANGE_ID. An address that has as many records
// as one address may have can evict only its own. The status is NFS4ERR_DELAY if room is needed and
// no record can be evicted.
func (t *Tables) evictForNewClient(kv locks.KV, args *ExchangeArgs) nfsstatus.Status {
	addr := truncate(args.Addr, maxAddrBytes)
	limit, helps := t.locks.LimitForNewClient(addr, len(args.Owner))
	if limit == "" {
		return nfsstatus.OK
	}

	// The lowest ID is chosen, so that the result does not depend on map order.
	var victim *client
	for _, candidate := range t.clients {
		if candidate.confirmed || !helps(candidate.Client) {
			continue
		}
		if victim == nil || candidate.ID() < victim.ID() {
			victim = candidate
		}
	}
	if victim == nil {
		t.locks.Budget.RecordLimit(limit)
		return nfsstatus.ErrDelay
	}

	// An unconfirmed client holds no files, so dropping it has no effects to pass on.
	t.drop(kv, victim)
	return nfsstatus.OK
}

// newClient creates an unconfirmed record under the first unused ID from args.Random on. It skips
// 0, which stands for no client.
func (t *Tables) newClient(kv locks.KV, args *ExchangeArgs) *client {
	id := locks.ClientID(args.Random)
	for id == 0 || t.clients[id] != nil {
		id++
	}
	return t.newClientWithID(kv, id, args)
}

func (t *Tables) newClientWithID(kv locks.KV, id locks.ClientID, args *ExchangeArgs) *client {
	client := &client{
		verifier:  args.Verifier,
		principal: args.Principal,
		protected: args.Protected,
		impl:      truncate(args.Impl, maxImplBytes),
	}
	client.Client = t.locks.AddClient(kv, id, string(args.Owner), truncate(args.Addr, maxAddrBytes), t)
	t.addClient(client)
	t.putClient(kv, client)
	return client
}

// addClient adds a client to the indexes.
func (t *Tables) addClient(client *client) {
	t.clients[client.ID()] = client

	ownerRecords := t.owners[client.Owner()]
	if client.confirmed {
		ownerRecords.confirmed = client
	} else {
		ownerRecords.unconfirmed = client
	}
	t.owners[client.Owner()] = ownerRecords
}

// drop removes a client record with its sessions, opens and locks. The lock table calls Forget for
// the part that these tables hold.
func (t *Tables) drop(kv locks.KV, client *client) locks.DropResult {
	result, _ := t.locks.ExpireClient(kv, client.ID())
	return result
}

// Forget implements locks.Protocol. It deletes a client's record and sessions.
func (t *Tables) Forget(kv locks.KV, id locks.ClientID) {
	client := t.clients[id]
	for _, session := range slices.Clone(client.sessions) {
		t.dropSession(kv, session)
	}
	if client.isV40() {
		client.v40.forget(kv)
	}

	ownerRecords := t.owners[client.Owner()]
	if ownerRecords.confirmed == client {
		ownerRecords.confirmed = nil
	}
	if ownerRecords.unconfirmed == client {
		ownerRecords.unconfirmed = nil
	}
	noneLeft := ownerRecords == records{}
	if noneLeft {
		delete(t.owners, client.Owner())
	} else {
		t.owners[client.Owner()] = ownerRecords
	}

	delete(t.clients, id)
	kv.Del(t.clientKey(id))
}

// CountsToward implements locks.Protocol. Dropping a client helps only if the volume's limit on
// sessions was hit, rather than another client's own.
func (t *Tables) CountsToward(id locks.ClientID, limit locks.Limit) bool {
	return limit == LimitSessions && len(t.sessions) >= t.limits.Sessions && len(t.clients[id].sessions) > 0
}

// ReclaimState returns the client owner of a client, and whether it has sent RECLAIM_COMPLETE. An
// unknown client counts as having sent it, and so does a confirmed NFSv4.0 client.
func (t *Tables) ReclaimState(id locks.ClientID) (owner string, ready bool) {
	if client := t.clients[id]; client != nil {
		return client.Owner(), client.Ready()
	}
	return "", true
}

// ReclaimComplete implements RFC 8881 section 18.51 with rca_one_fs false.
func (t *Tables) ReclaimComplete(kv locks.KV, id locks.ClientID) nfsstatus.Status {
	client := t.clients[id]
	if client == nil {
		return nfsstatus.ErrStaleClientID
	}
	if !t.locks.SetReady(kv, client.Client) {
		return nfsstatus.ErrCompleteAlready
	}
	return nfsstatus.OK
}

// Lapse handles the expiry of a client's lease at the Unix time now, in nanoseconds. The client
// becomes a courtesy client. An unconfirmed record has no state to keep and is dropped. So is an
// NFSv4.0 client without open files, which has no way to say that it has unmounted.
func (t *Tables) Lapse(kv locks.KV, id locks.ClientID, now int64) {
	if client := t.clients[id]; client != nil {
		idleV40 := client.isV40() && !client.hasState()
		if !client.confirmed || idleV40 {
			t.drop(kv, client)
			return
		}
	}
	t.locks.Lapse(kv, id, now)
}
