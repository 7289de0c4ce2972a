package state

import (
	"cmp"
	"net/netip"
	"slices"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume"
)

// A client whose lease has run out is kept as a courtesy client, so that a switch that reboots or a
// laptop that sleeps costs no locks. A conflicting request revokes only the stateids that are in
// its way (RFC 8881 section 8.4.3). The whole client goes when the tables are full, or after a day
// (Front).
//
// That a client is one is part of the replicated state, so that all replicas give way alike. Lapse
// makes it one; the next of its requests that goes through the log makes it an ordinary client
// again.

// Lapse makes a client whose lease has run out a courtesy client; now is the time of the entry, in
// nanoseconds since the epoch. A record that was never confirmed has nothing to keep and goes.
func (t *Tables) Lapse(kv KV, id ClientID, now int64) {
	switch c := t.clients[id]; {
	case c == nil || c.lapsed != 0:
	case !c.confirmed:
		t.drop(kv, c)
	default:
		t.setLapsed(c, max(now, 1))
		t.putClient(kv, c)
	}
}

// Return ends a client's being a courtesy client, and reports whether it was one: it is back.
func (t *Tables) Return(kv KV, id ClientID) bool {
	c := t.courtesy[id]
	if c == nil {
		return false
	}
	t.setLapsed(c, 0)
	t.renewRecalls(kv, c)
	t.putClient(kv, c)
	return true
}

func (t *Tables) setLapsed(c *client, since int64) {
	c.lapsed = since
	if since == 0 {
		delete(t.courtesy, c.id)
	} else {
		t.courtesy[c.id] = c
	}
}

// AnyCourtesy reports whether there are courtesy clients.
func (t *Tables) AnyCourtesy() bool { return len(t.courtesy) > 0 }

// Courtesy returns the courtesy clients, the longest silent first.
func (t *Tables) Courtesy() []ClientID {
	var out []ClientID
	for _, c := range t.courtesyClients() {
		out = append(out, c.id)
	}
	return out
}

// courtesyClients returns the courtesy clients, the longest silent first.
func (t *Tables) courtesyClients() []*client {
	out := make([]*client, 0, len(t.courtesy))
	for _, c := range t.courtesy {
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b *client) int { return cmp.Or(cmp.Compare(a.lapsed, b.lapsed), cmp.Compare(a.id, b.id)) })
	return out
}

// opensOf returns a client's opens of a file, by id.
func (c *client) opensOf(f *file) (all []*open) {
	for _, o := range c.opens {
		if o.file == f {
			all = append(all, o)
		}
	}
	slices.SortFunc(all, func(a, b *open) int { return cmp.Compare(a.id, b.id) })
	return all
}

// courtesyOpens returns the opens of courtesy clients that refuse an OPEN or, with Deny 0, an
// access to the file.
func (t *Tables) courtesyOpens(a *OpenArgs) (all []*open) {
	f := t.files[a.Ino]
	if f == nil {
		return nil
	}
	for _, c := range t.courtesyClients() {
		if c.id == a.Client || t.users[clientOnFile{f, c}] == 0 {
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

// OnlyCourtesyRefuses reports whether courtesy clients are all that stands against a request that
// was refused because of share reservations.
func (t *Tables) OnlyCourtesyRefuses(a *OpenArgs) bool {
	opens := t.courtesyOpens(a)
	if len(opens) == 0 {
		return false
	}
	f := t.files[a.Ino]
	rest := file{access: f.access, deny: f.deny}
	for _, o := range opens {
		rest.count(o.access, o.deny, -1)
	}
	return !rest.denies(a.Access) && !rest.accessed(a.Deny)
}

// RevokeOpens revokes the opens of courtesy clients that refuse a request, with the locks under
// them, unless the request would still be refused. It reports whether the request is worth another
// try.
func (t *Tables) RevokeOpens(kv KV, a *OpenArgs) (d Dropped, revoked bool) {
	if !t.OnlyCourtesyRefuses(a) {
		return d, false
	}
	f := t.files[a.Ino]
	for _, o := range t.courtesyOpens(a) {
		t.noteRevoked(o.client, f.ino, RevokedOpen)
		for _, l := range slices.SortedFunc(slices.Values(o.locks), func(a, b *lockState) int { return cmp.Compare(a.id, b.id) }) {
			t.expire(kv, o.client, l.id)
		}
		t.expire(kv, o.client, o.id)
		t.dropOpen(kv, o)
	}
	if !t.InUse(f.ino) {
		d.Closed = []volume.Ino{f.ino}
	}
	d.Notify = t.wake(kv, f)
	return d, true
}

// conflict returns a lock that stands against another, one of a client with a lease if there is
// one: a courtesy client keeps its lock while the request would be denied anyway.
func (f *file) conflict(owner *lockOwner, r rangelock.Range, write bool) (rangelock.Lock[*lockOwner], bool) {
	first, ok := f.locks.Conflict(orNobody(owner), r, write)
	if ok && first.Owner.client.lapsed != 0 {
		for l := range f.locks.Conflicts(orNobody(owner), r, write) {
			if l.Owner.client.lapsed == 0 {
				return l, true
			}
		}
	}
	return first, ok
}

// RevokeLock revokes the lock stateid behind a denial if it belongs to a courtesy client. It
// reports whether the request is worth another try.
func (t *Tables) RevokeLock(kv KV, ino volume.Ino, by *Denied) (d Dropped, revoked bool) {
	c, f := t.courtesy[by.Client], t.files[ino]
	if c == nil || f == nil || by.turn {
		return d, false
	}
	owner := c.lockOwners[by.Owner]
	for _, o := range c.opensOf(f) {
		if l := t.lockOf[ownerOnOpen{o, owner}]; l != nil {
			t.expire(kv, c, l.id)
			t.dropLockState(kv, l)
			revoked = true
		}
	}
	if revoked {
		t.noteRevoked(c, ino, RevokedLock)
		d.Notify = t.wake(kv, f)
	}
	return d, revoked
}

// expire keeps the stateid of a revoked open or lock until the client has learned of the loss (RFC
// 8881 section 8.5). That works as for a revoked delegation, so it is the same kind of record.
func (t *Tables) expire(kv KV, c *client, id uint64) {
	d := &delegation{id: id, client: c, phase: expired}
	t.addDelegation(d)
	t.putDelegation(kv, d)
}

// excludes reports whether a client holds locks, or delegations that may hide locks.
func (c *client) excludes() bool { return c.ranges > 0 || c.delegated() > 0 }

// MakeRoom drops a courtesy client for a request from addr that has just met a limit, if that can
// help: a client that has reached its own limit gains nothing from the loss of another. Clients
// without locks go first, then those silent for longest. It reports whether the request is worth
// another try.
func (t *Tables) MakeRoom(kv KV, addr netip.Addr) (d Dropped, dropped bool) {
	var victim *client
	for _, c := range t.courtesyClients() {
		if t.crowds(c, addr.String()) && (victim == nil || victim.excludes() && !c.excludes()) {
			victim = c
		}
	}
	if victim == nil {
		return d, false
	}
	return t.drop(kv, victim), true
}

// crowds reports whether a client counts towards the limit that a request from addr has just met.
func (t *Tables) crowds(c *client, addr string) bool {
	switch t.met {
	case LimitBytes:
		return true
	case LimitHostBytes:
		return c.host.addr == addr
	case LimitClients:
		h := t.hosts[addr]
		if h != nil && h.clients >= t.limits.Clients/hostShare {
			return c.host == h
		}
		return len(t.clients) >= t.limits.Clients
	case LimitSessions:
		return len(t.sessions) >= t.limits.Sessions && len(c.sessions) > 0
	case LimitOpens:
		return len(t.opens) >= t.limits.Opens && len(c.opens) > 0
	case LimitLocks:
		return (len(t.locks) >= t.limits.Locks || t.ranges+2 > t.limits.Locks) && c.lockStates > 0
	}
	return false
}

// Revoked is the kind of state that the server took from a client.
type Revoked string

// The values of Revoked.
const (
	RevokedDelegation Revoked = "delegation"
	RevokedLock       Revoked = "lock"
	RevokedOpen       Revoked = "open"
	// RevokedAll is everything that a courtesy client with locks or delegations held.
	RevokedAll Revoked = "all"
)

// Revocation is one loss of state, for the cluster's events.
type Revocation struct {
	// Owner and Addr identify the client.
	Owner, Addr string
	What        Revoked
	// Ino is the file; 0 with RevokedAll.
	Ino volume.Ino
}

func (t *Tables) noteRevoked(c *client, ino volume.Ino, what Revoked) {
	t.revocations = append(t.revocations, Revocation{Owner: c.owner, Addr: c.addr, What: what, Ino: ino})
}

// TakeRevocations returns the revocations since it was last called.
func (t *Tables) TakeRevocations() []Revocation {
	all := t.revocations
	t.revocations = nil
	return all
}
