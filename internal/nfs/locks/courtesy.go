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
	if c := t.index.clients[id]; c != nil && c.lapsedAt == 0 {
		t.setLapsed(c, max(now, 1))
		t.mirror.putClient(kv, c)
	}
}

// Reinstate makes a courtesy client an ordinary client again, and reports whether it was a courtesy
// client.
func (t *Table) Reinstate(kv KV, id ClientID) bool {
	c := t.courtesy[id]
	if c == nil {
		return false
	}
	t.setLapsed(c, 0)
	t.Delegations.renewRecalls(kv, c)
	t.mirror.putClient(kv, c)
	return true
}

func (t *Table) setLapsed(c *Client, since int64) {
	c.lapsedAt = since
	if since == 0 {
		delete(t.courtesy, c.id)
	} else {
		t.courtesy[c.id] = c
	}
}

// AnyCourtesy reports whether there are courtesy clients.
func (t *Table) AnyCourtesy() bool { return len(t.courtesy) > 0 }

// CourtesyClientIDs returns the IDs of the courtesy clients, in the order in which their leases
// expired.
func (t *Table) CourtesyClientIDs() []ClientID {
	var out []ClientID
	for _, c := range t.courtesyClients() {
		out = append(out, c.id)
	}
	return out
}

// courtesyClients returns the courtesy clients, in the order in which their leases expired.
func (t *Table) courtesyClients() []*Client {
	return slices.SortedFunc(maps.Values(t.courtesy), func(a, b *Client) int { return cmp.Or(cmp.Compare(a.lapsedAt, b.lapsedAt), cmp.Compare(a.id, b.id)) })
}

// opensOf returns a client's opens of a file, sorted by ID.
func (c *Client) opensOf(f *file) (all []*open) {
	for _, o := range c.opens {
		if o.file == f {
			all = append(all, o)
		}
	}
	slices.SortFunc(all, func(a, b *open) int { return cmp.Compare(a.id, b.id) })
	return all
}

// courtesyOpens returns the opens that belong to courtesy clients and conflict with a. If a.Deny is
// 0, a may describe a plain access to the file instead of an OPEN.
func (t *Table) courtesyOpens(a *OpenArgs) (all []*open) {
	f := t.index.files[a.Ino]
	if f == nil {
		return nil
	}
	for _, c := range t.courtesyClients() {
		if c.id == a.Client || t.index.users[clientOnFile{f, c}] == 0 {
			continue
		}
		for _, o := range c.opensOf(f) {
			if o.deny&a.Access != 0 || o.access&a.Deny != 0 {
				all = append(all, o)
			}
		}
	}
	return all
}

// OnlyCourtesyConflicts reports whether all share reservations that denied a request belong to
// courtesy clients.
func (t *Table) OnlyCourtesyConflicts(a *OpenArgs) bool {
	opens := t.courtesyOpens(a)
	if len(opens) == 0 {
		return false
	}
	f := t.index.files[a.Ino]
	rest := file{access: f.access, deny: f.deny}
	for _, o := range opens {
		rest.count(o.access, o.deny, -1)
	}
	return !rest.denies(a.Access) && !rest.hasAccess(a.Deny)
}

// RevokeOpens revokes the opens of courtesy clients that conflict with a request, along with their
// locks, unless the request would still be denied. It reports whether the request should be
// retried.
func (t *Table) RevokeOpens(kv KV, a *OpenArgs) (d DropResult, revoked bool) {
	if !t.OnlyCourtesyConflicts(a) {
		return d, false
	}
	f := t.index.files[a.Ino]
	for _, o := range t.courtesyOpens(a) {
		t.index.recordRevocation(o.client, f.ino, RevokedOpen)
		for _, l := range slices.SortedFunc(slices.Values(o.locks), func(a, b *lockState) int { return cmp.Compare(a.id, b.id) }) {
			t.Delegations.expire(kv, o.client, l.id)
		}
		t.Delegations.expire(kv, o.client, o.id)
		t.Opens.dropOpen(kv, o)
	}
	if !t.index.inUse(f.ino) {
		d.Closed = []schema.Ino{f.ino}
	}
	d.Notify = t.Queue.wake(kv, f)
	return d, true
}

// conflict returns a lock that conflicts with the request. It prefers a lock whose client has a
// valid lease, so that a courtesy client does not lose its lock to a request that would be denied
// anyway.
func (f *file) conflict(owner *lockOwner, r rangelock.Range, write bool) (rangelock.Lock[*lockOwner], bool) {
	first, ok := f.locks.Conflict(orNoOwner(owner), r, write)
	if ok && first.Owner.client.lapsedAt != 0 {
		for l := range f.locks.Conflicts(orNoOwner(owner), r, write) {
			if l.Owner.client.lapsedAt == 0 {
				return l, true
			}
		}
	}
	return first, ok
}

// RevokeLock revokes the lock stateid that caused a denial if it belongs to a courtesy client. It
// reports whether the request should be retried.
func (t *Table) RevokeLock(kv KV, ino schema.Ino, by *LockConflict) (d DropResult, revoked bool) {
	c := t.courtesy[by.Client]
	f := t.index.files[ino]
	if c == nil || f == nil || by.offered {
		return d, false
	}
	owner := c.lockOwners[by.Owner]
	for _, o := range c.opensOf(f) {
		if l := t.Opens.lockOf[ownerOnOpen{o, owner}]; l != nil {
			t.Delegations.expire(kv, c, l.id)
			t.Opens.dropLockState(kv, l)
			revoked = true
		}
	}
	if revoked {
		t.index.recordRevocation(c, ino, RevokedLock)
		d.Notify = t.Queue.wake(kv, f)
	}
	return d, revoked
}

// expire keeps the stateid of a revoked open or lock until the client has learned of the loss (RFC
// 8881 section 8.5). Revoked delegations work the same way, so the same record type is used.
func (t *Delegations) expire(kv KV, c *Client, id uint64) {
	d := &delegation{id: id, client: c, phase: expired}
	t.addDelegation(d)
	t.mirror.putDelegation(kv, d)
}

// mayHoldLocks reports whether a client holds locks, or holds delegations under which it may have
// locked files locally.
func (c *Client) mayHoldLocks() bool { return c.ranges > 0 || c.delegationCount() > 0 }

// EvictCourtesyClient drops a courtesy client to free capacity after a request from addr has hit a
// limit. It does nothing if that would not help, as with per-client limits. It prefers clients
// without locks, and then the client whose lease expired first. It reports whether the request
// should be retried.
func (t *Table) EvictCourtesyClient(kv KV, addr netip.Addr) (d DropResult, dropped bool) {
	var victim *Client
	for _, c := range t.courtesyClients() {
		if t.countsTowardLimit(c, addr.String()) && (victim == nil || (victim.mayHoldLocks() && !c.mayHoldLocks())) {
			victim = c
		}
	}
	if victim == nil {
		return d, false
	}
	return t.drop(kv, victim), true
}

// countsTowardLimit reports whether a client counts toward the limit that a request from addr has
// just hit.
func (t *Table) countsTowardLimit(c *Client, addr string) bool {
	switch t.Budget.limitHit {
	case LimitBytes:
		return true
	case LimitHostBytes:
		return c.host.addr == addr
	case LimitClients:
		h := t.Budget.hosts[addr]
		if h != nil && h.clients >= t.limits.Clients/hostShare {
			return c.host == h
		}
		return len(t.index.clients) >= t.limits.Clients
	case LimitOpens:
		return len(t.Opens.byID) >= t.limits.Opens && len(c.opens) > 0
	case LimitLocks:
		return (len(t.Opens.lockStates) >= t.limits.Locks || t.index.ranges+2 > t.limits.Locks) && c.lockStates > 0
	}
	return c.protocol != nil && c.protocol.CountsToward(c.id, t.Budget.limitHit)
}

// Revoked is the kind of state that the server took from a client.
type Revoked string

// The values of Revoked.
const (
	RevokedDelegation Revoked = "delegation"
	RevokedLock       Revoked = "lock"
	RevokedOpen       Revoked = "open"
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

func (t *index) recordRevocation(c *Client, ino schema.Ino, what Revoked) {
	t.revocations = append(t.revocations, Revocation{Owner: c.owner, Addr: c.addr, Kind: what, Ino: ino})
}

// TakeRevocations returns the revocations since it was last called.
func (t *Table) TakeRevocations() []Revocation {
	all := t.index.revocations
	t.index.revocations = nil
	return all
}
