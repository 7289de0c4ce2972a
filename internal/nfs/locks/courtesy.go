package locks

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
)

// A client whose lease has expired is kept as a courtesy client, so that a rebooting switch or a
// sleeping laptop does not lose locks. A conflicting request revokes only the stateids that it
// conflicts with (RFC 8881 section 8.4.3). The whole client is dropped when the tables are full, or
// after a day (which its protocol decides).
//
// Courtesy status is part of the replicated state, so that all replicas revoke the same state.
// Lapse sets it, and the client's next request that goes through the log clears it.

// Lapse makes a client whose lease has expired a courtesy client. now is the entry's Unix time in
// nanoseconds.
func (t *Table) Lapse(kv KV, id ClientID, now int64) {
	client := t.index.clients[id]
	if client == nil || client.Lapsed() {
		return
	}

	// A time of 0 would mean that the lease has not expired.
	t.setLapsed(client, max(now, 1))
	t.records.putClient(kv, client)
}

// Reinstate makes a courtesy client an ordinary client again, and reports whether it was a courtesy
// client.
func (t *Table) Reinstate(kv KV, id ClientID) bool {
	client := t.courtesy[id]
	if client == nil {
		return false
	}

	t.setLapsed(client, 0 /* since */)
	t.Delegations.renewRecalls(kv, client)
	t.records.putClient(kv, client)
	return true
}

// setLapsed records when a client's lease expired. If since is 0, the lease is valid.
func (t *Table) setLapsed(client *Client, since int64) {
	client.lapsedAt = since
	if since == 0 {
		delete(t.courtesy, client.id)
	} else {
		t.courtesy[client.id] = client
	}
}

// AnyCourtesy reports whether there are courtesy clients.
func (t *Table) AnyCourtesy() bool { return len(t.courtesy) > 0 }

// CourtesyClientIDs returns the IDs of the courtesy clients, in the order in which their leases
// expired.
func (t *Table) CourtesyClientIDs() []ClientID {
	var ids []ClientID
	for _, client := range t.courtesyClients() {
		ids = append(ids, client.id)
	}
	return ids
}

// courtesyClients returns the courtesy clients, in the order in which their leases expired.
func (t *Table) courtesyClients() []*Client {
	return slices.SortedFunc(maps.Values(t.courtesy), func(a, b *Client) int {
		if a.lapsedAt != b.lapsedAt {
			return cmp.Compare(a.lapsedAt, b.lapsedAt)
		}
		return compareClients(a, b)
	})
}

// opensOf returns a client's opens of a file, sorted by ID.
func (c *Client) opensOf(file *file) (opens []*open) {
	for _, open := range c.opens {
		if open.file == file {
			opens = append(opens, open)
		}
	}
	slices.SortFunc(opens, compareOpens)
	return opens
}

// courtesyOpens returns the opens that belong to courtesy clients and conflict with args. If
// args.Deny is 0, args may describe a plain access to the file instead of an OPEN.
func (t *Table) courtesyOpens(args *OpenArgs) (opens []*open) {
	file := t.index.files[args.Ino]
	if file == nil {
		return nil
	}

	for _, client := range t.courtesyClients() {
		hasOpen := t.index.openCounts[clientOnFile{file: file, client: client}] > 0
		if client.id == args.Client || !hasOpen {
			continue
		}
		for _, open := range client.opensOf(file) {
			if open.deny&args.Access != 0 || open.access&args.Deny != 0 {
				opens = append(opens, open)
			}
		}
	}
	return opens
}

// OnlyCourtesyConflicts reports whether all share reservations that denied a request belong to
// courtesy clients.
func (t *Table) OnlyCourtesyConflicts(args *OpenArgs) bool {
	opens := t.courtesyOpens(args)
	if len(opens) == 0 {
		return false
	}

	// The test is repeated on a copy of the file's counters from which those opens are subtracted.
	current := t.index.files[args.Ino]
	rest := file{accessCounts: current.accessCounts, denyCounts: current.denyCounts}
	for _, open := range opens {
		rest.adjustModeCounts(open.access, open.deny, -1)
	}
	return !rest.shareConflict(args.Access, args.Deny)
}

// RevokeOpens revokes the opens of courtesy clients that conflict with a request, along with their
// locks, unless the request would still be denied. It reports whether the request should be
// retried.
func (t *Table) RevokeOpens(kv KV, args *OpenArgs) (result DropResult, revoked bool) {
	if !t.OnlyCourtesyConflicts(args) {
		return result, false
	}

	file := t.index.files[args.Ino]
	for _, open := range t.courtesyOpens(args) {
		t.index.recordRevocation(open.client, file.ino, RevokedOpen)
		for _, state := range slices.SortedFunc(slices.Values(open.lockStates), compareLockStates) {
			t.Delegations.keepRevokedStateID(kv, open.client, state.id)
		}
		t.Delegations.keepRevokedStateID(kv, open.client, open.id)
		t.Opens.dropOpen(kv, open)
	}

	if !t.index.inUse(file.ino) {
		result.Closed = []schema.Ino{file.ino}
	}
	result.Notify = t.Queue.wake(kv, file)
	return result, true
}

// conflict returns a lock that conflicts with the request. It prefers a lock whose client has a
// valid lease, so that a courtesy client does not lose its lock to a request that would be denied
// anyway. owner is the requester, or nil if the requester has no record yet.
func (f *file) conflict(owner *lockOwner, byteRange rangelock.Range, write bool) (rangelock.Lock[*lockOwner], bool) {
	first, ok := f.locks.Conflict(orNoOwner(owner), byteRange, write)
	if !ok || !first.Owner.client.Lapsed() {
		return first, ok
	}

	for lock := range f.locks.Conflicts(orNoOwner(owner), byteRange, write) {
		if !lock.Owner.client.Lapsed() {
			return lock, true
		}
	}
	return first, true
}

// RevokeLock revokes the lock stateid that caused a denial if it belongs to a courtesy client. It
// reports whether the request should be retried.
func (t *Table) RevokeLock(kv KV, ino schema.Ino, conflict *LockConflict) (result DropResult, revoked bool) {
	client := t.courtesy[conflict.Client]
	file := t.index.files[ino]

	// A conflict with an offer to a waiter involves no lock that could be revoked.
	if client == nil || file == nil || conflict.offered {
		return result, false
	}

	owner := client.lockOwners[conflict.Owner]
	for _, open := range client.opensOf(file) {
		if state := t.Opens.lockOf[ownerOnOpen{open: open, owner: owner}]; state != nil {
			t.Delegations.keepRevokedStateID(kv, client, state.id)
			t.Opens.dropLockState(kv, state)
			revoked = true
		}
	}

	if revoked {
		t.index.recordRevocation(client, ino, RevokedLock)
		result.Notify = t.Queue.wake(kv, file)
	}
	return result, revoked
}

// keepRevokedStateID keeps the stateid of a revoked open or lock until the client has learned of
// the loss (RFC 8881 section 8.5). Revoked delegations work the same way, so the same record type
// is used. id is the StateID.Counter of the revoked stateid.
func (t *Delegations) keepRevokedStateID(kv KV, client *Client, id uint64) {
	record := &delegation{id: id, client: client, phase: expired}
	t.addDelegation(record)
	t.records.putDelegation(kv, record)
}

// mayHoldLocks reports whether a client holds locks, or holds delegations under which it may have
// locked files locally.
func (c *Client) mayHoldLocks() bool { return c.rangeCount > 0 || c.delegationCount() > 0 }

// EvictCourtesyClient drops a courtesy client after a request from addr has hit the limit that
// Budget.RecordLimit recorded. It does nothing if no courtesy client counts toward that limit, as
// with per-client limits. It prefers clients without locks or delegations, and then the client
// whose lease expired first. It reports whether the request should be retried.
func (t *Table) EvictCourtesyClient(kv KV, addr netip.Addr) (result DropResult, dropped bool) {
	var victim *Client
	for _, client := range t.courtesyClients() {
		if !t.countsTowardLimit(client, addr.String()) {
			continue
		}
		losesLess := victim != nil && victim.mayHoldLocks() && !client.mayHoldLocks()
		if victim == nil || losesLess {
			victim = client
		}
	}
	if victim == nil {
		return result, false
	}

	return t.drop(kv, victim), true
}

// countsTowardLimit reports whether a client counts toward the limit that a request from addr has
// just hit.
func (t *Table) countsTowardLimit(client *Client, addr string) bool {
	// LimitClients, LimitOpens and LimitLocks each stand for a limit of the volume and a narrower
	// one, of an address or a client. The counts tell which of the two was hit.
	switch t.Budget.limitHit {
	case LimitBytes:
		return true
	case LimitHostBytes:
		return client.host.addr == addr
	case LimitClients:
		host := t.Budget.hosts[addr]
		if host != nil && host.clientCount >= t.limits.Clients/hostShare {
			return client.host == host
		}
		return len(t.index.clients) >= t.limits.Clients
	case LimitOpens:
		return len(t.Opens.byID) >= t.limits.Opens && len(client.opens) > 0
	case LimitLocks:
		statesFull := len(t.Opens.lockStates) >= t.limits.Locks
		rangesFull := t.index.rangeCount+maxRangesPerLock > t.limits.Locks
		volumeFull := statesFull || rangesFull
		return volumeFull && client.lockStateCount > 0
	}
	return client.protocol != nil && client.protocol.CountsToward(client.id, t.Budget.limitHit)
}

// Revoked is the kind of state that the server took from a client.
type Revoked string

// The values of Revoked.
const (
	RevokedDelegation Revoked = "delegation"
	RevokedLock       Revoked = "lock"
	RevokedOpen       Revoked = "open"
	// RevokedUnreturnable is a delegation whose holder was refused an open that it had to report.
	RevokedUnreturnable Revoked = "unreturnable"
	// RevokedAll means that a courtesy client with locks or delegations lost all of its state.
	RevokedAll Revoked = "all"
)

// Revocation records that a client lost state, so that it can be reported as a cluster event.
type Revocation struct {
	// Owner and Addr identify the client.
	Owner, Addr string
	Kind        Revoked
	// Ino is the file; 0 with RevokedAll.
	Ino schema.Ino
}

func (t *index) recordRevocation(client *Client, ino schema.Ino, kind Revoked) {
	t.revocations = append(t.revocations, Revocation{Owner: client.owner, Addr: client.addr, Kind: kind, Ino: ino})
}

// TakeRevocations returns the revocations since it was last called.
func (t *Table) TakeRevocations() []Revocation {
	all := t.index.revocations
	t.index.revocations = nil
	return all
}
