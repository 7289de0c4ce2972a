package locks

import (
	"cmp"
	"maps"
	"slices"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
)

// ClientView describes a client for status output.
type ClientView struct {
	ID           ClientID
	Owner        string
	Addr         string
	Opens, Locks int
	Delegations  int
	// Lapsed is the Unix time in nanoseconds at which a courtesy client's lease expired. It is 0
	// for other clients.
	Lapsed int64
	// V3 is true for an NFSv3 client, which is known only by its locks. Owner is then its host
	// name.
	V3 bool
}

// Clients returns all clients sorted by ID, with NFSv3 clients last.
func (t *Table) Clients() []ClientView {
	out := make([]ClientView, 0, len(t.index.clients))
	for _, c := range t.index.sortedClients() {
		out = append(out, ClientView{ID: c.id, Owner: c.owner, Addr: c.addr, Opens: len(c.opens), Locks: c.ranges, Delegations: c.knownDelegations(), Lapsed: c.lapsedAt})
	}
	for _, c := range t.V3.sortedV3() {
		out = append(out, ClientView{ID: c.id, Owner: c.owner, Addr: c.addr, Opens: len(c.v3.shares), Locks: c.ranges, V3: true})
	}
	return out
}

// Kind is the type of state that a LockView describes.
type Kind uint8

// The values of Kind.
const (
	KindLock Kind = iota
	// KindShare is an NLM share reservation, or an NFSv4 open with a deny mode.
	KindShare
	// KindDelegation is a read delegation.
	KindDelegation
)

// LockView describes state that can block access to a file, or a wait for a lock. Length is all
// ones for a lock to the end of the file.
type LockView struct {
	Kind Kind
	// Access and Deny are the modes of a share reservation.
	Access, Deny uint32
	// Recalled is true if a delegation is being recalled.
	Recalled       bool
	Client         ClientID
	Owner          string
	Ino            schema.Ino
	Type           LockType
	Offset, Length uint64
	// Waits is true if the client is waiting for the lock. In that case, the field For identifies
	// the client that holds the lock or has been offered it.
	Waits bool
	For   ClientID
	// Omitted is the number of the client's further entries that Table.Overview has left out.
	Omitted int
}

func (t *index) sortedFiles() []*file {
	return slices.SortedFunc(maps.Values(t.files), func(a, b *file) int { return cmp.Compare(a.ino, b.ino) })
}

// Locks returns all locks, sorted by inode and offset. Each file's locks are followed by its
// waiters in arrival order.
func (t *Table) Locks() []LockView { return t.selectLocks(everyView) }

func everyView(LockView) bool { return true }

func (t *Table) selectLocks(keep func(LockView) bool) []LockView {
	var out []LockView
	add := func(v LockView) {
		if keep(v) {
			out = append(out, v)
		}
	}
	for _, f := range t.index.sortedFiles() {
		first := len(out)
		for l := range f.locks.All() {
			d := conflictFrom(l)
			add(LockView{Client: d.Client, Owner: d.Owner, Ino: f.ino, Type: d.Type, Offset: d.Offset, Length: d.Length})
		}
		slices.SortStableFunc(out[first:], func(a, b LockView) int { return cmp.Compare(a.Offset, b.Offset) })
		for _, wait := range t.Queue.waitsFor(f) {
			add(wait)
		}
	}
	return out
}

// Overview returns Reservations and then Locks. Beyond limit, it omits entries of the clients
// that have the most, so that no client can hide the locks of another. Every client that holds
// something, and every client that waits, keeps an entry that shows it, even beyond the limit.
func (t *Table) Overview(limit int) []LockView {
	type party struct {
		client ClientID
		waits  bool
	}
	selectAll := func(keep func(LockView) bool) []LockView {
		return append(t.selectReservations(keep), t.selectLocks(keep)...)
	}

	total := map[party]int{}
	selectAll(func(v LockView) bool {
		total[party{v.Client, v.Waits}]++
		return false
	})
	share := fairShare(slices.Sorted(maps.Values(total)), limit)

	seen := map[party]int{}
	views := selectAll(func(v LockView) bool {
		p := party{v.Client, v.Waits}
		seen[p]++
		return seen[p] <= share
	})

	// The last entry of each party counts the rest.
	for i, v := range slices.Backward(views) {
		p := party{v.Client, v.Waits}
		views[i].Omitted = max(total[p]-share, 0)
		delete(total, p)
	}
	return views
}

// fairShare returns the value to which ascending demands must be cut so that their sum is within
// limit, but at least 1.
func fairShare(demands []int, limit int) int {
	left := limit
	for i, demand := range demands {
		share := left / (len(demands) - i)
		if demand > share {
			return max(share, 1)
		}
		left -= demand
	}
	return limit
}

// Reservations returns the share reservations and delegations, sorted by inode and then oldest
// first.
func (t *Table) Reservations() []LockView { return t.selectReservations(everyView) }

func (t *Table) selectReservations(keep func(LockView) bool) []LockView {
	byID := make(map[uint64]LockView)
	add := func(id uint64, v LockView) {
		if keep(v) {
			byID[id] = v
		}
	}
	for _, o := range t.Opens.byID {
		if o.deny != 0 {
			add(o.id, LockView{Kind: KindShare, Client: o.client.id, Ino: o.file.ino, Access: o.access, Deny: o.deny})
		}
	}
	for _, c := range t.V3.clients {
		for _, s := range c.v3.shares {
			add(s.id, LockView{Kind: KindShare, Client: c.id, Ino: s.file.ino, Access: s.access, Deny: s.deny})
		}
	}
	for _, d := range t.Delegations.byID {
		if d.file == nil || (d.offered && d.phase == held) {
			continue
		}
		add(d.id, LockView{Kind: KindDelegation, Client: d.client.id, Ino: d.file.ino, Type: LockRead, Recalled: d.phase == recalled})
	}
	var out []LockView
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		out = append(out, byID[id])
	}
	slices.SortStableFunc(out, func(a, b LockView) int { return cmp.Compare(a.Ino, b.Ino) })
	return out
}

// waitsFor returns a file's waiters, each with the client that blocks it.
func (t *Queue) waitsFor(f *file) []LockView {
	type wait struct {
		id uint64
		LockView
	}
	var all []wait
	add := func(id uint64, c *Client, owner string, l *lockOwner, r rangelock.Range, write bool) {
		v := LockView{Client: c.id, Owner: owner, Ino: f.ino, Type: LockRead, Offset: r.Start, Length: r.Length(), Waits: true}
		if write {
			v.Type = LockWrite
		}
		if held, ok := f.locks.Conflict(orNoOwner(l), r, write); ok {
			v.For = held.Owner.client.id
		} else if d, ok := t.conflictingOffer(f, c.id, owner, r, write); ok {
			v.For = d.Client
		}
		all = append(all, wait{id, v})
	}
	for _, w := range f.queue {
		if !w.granted {
			add(w.id, w.owner.client, w.owner.owner, w.owner, span(w.offset, w.length), w.write)
		}
	}
	for _, w := range f.waiters {
		c := t.index.clients[w.Client]
		add(w.ID, c, w.Owner, c.lockOwners[w.Owner], w.byteRange, w.Type.write())
	}
	slices.SortFunc(all, func(a, b wait) int { return cmp.Compare(a.id, b.id) })
	var out []LockView
	for _, w := range all {
		out = append(out, w.LockView)
	}
	return out
}
