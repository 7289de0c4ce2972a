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
	views := make([]ClientView, 0, len(t.index.clients))
	for _, client := range t.index.sortedClients() {
		views = append(views, ClientView{
			ID:          client.id,
			Owner:       client.owner,
			Addr:        client.addr,
			Opens:       len(client.opens),
			Locks:       client.rangeCount,
			Delegations: client.knownDelegations(),
			Lapsed:      client.lapsedAt,
		})
	}

	for _, client := range t.V3.sortedV3() {
		views = append(views, ClientView{
			ID:    client.id,
			Owner: client.owner,
			Addr:  client.addr,
			Opens: len(client.v3.shares),
			Locks: client.rangeCount,
			V3:    true,
		})
	}
	return views
}

// ClientCount returns the number of Clients, without listing them.
func (t *Table) ClientCount() int { return len(t.index.clients) + len(t.V3.clients) }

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
	// Waits is true if the client is waiting for the lock. In that case, the field BlockedBy
	// identifies the client that holds the lock or has been offered it.
	Waits     bool
	BlockedBy ClientID
	// Omitted is the number of the client's further entries that Table.Overview has left out.
	Omitted int
}

func (t *index) sortedFiles() []*file {
	return slices.SortedFunc(maps.Values(t.files), compareFiles)
}

// Locks returns all locks, sorted by inode and offset. Each file's locks are followed by its
// waiters in arrival order.
func (t *Table) Locks() []LockView { return t.selectLocks(everyView) }

func everyView(LockView) bool { return true }

// selectLocks returns the entries of Locks for which keep returns true.
func (t *Table) selectLocks(keep func(LockView) bool) []LockView {
	var views []LockView
	add := func(view LockView) {
		if keep(view) {
			views = append(views, view)
		}
	}

	for _, file := range t.index.sortedFiles() {
		first := len(views)
		for held := range file.locks.All() {
			lock := conflictFrom(held)
			add(LockView{
				Client: lock.Client,
				Owner:  lock.Owner,
				Ino:    file.ino,
				Type:   lock.Type,
				Offset: lock.Offset,
				Length: lock.Length,
			})
		}
		slices.SortStableFunc(views[first:], func(a, b LockView) int { return cmp.Compare(a.Offset, b.Offset) })

		for _, wait := range t.Queue.waitsFor(file) {
			add(wait)
		}
	}
	return views
}

// Overview returns Reservations and then Locks. If there are more than limit entries, it omits
// entries of the clients that have the most, so that no client can hide the locks of another. Every
// client that holds something, and every client that waits, keeps an entry that shows it, even
// beyond the limit.
func (t *Table) Overview(limit int) []LockView {
	type party struct {
		client ClientID
		waits  bool
		// idle separates the delegations that are in nobody's way. A client may have thousands,
		// which must not hide its locks.
		idle bool
	}
	partyOf := func(view LockView) party {
		return party{client: view.Client, waits: view.Waits, idle: view.Kind == KindDelegation && !view.Recalled}
	}
	selectAll := func(keep func(LockView) bool) []LockView {
		return append(t.selectReservations(keep), t.selectLocks(keep)...)
	}

	// A client is one party as a holder and another as a waiter. The first pass only counts the
	// entries of each party, to find how many of them each may keep.
	total := map[party]int{}
	selectAll(func(view LockView) bool {
		total[partyOf(view)]++
		return false
	})
	share := fairShare(slices.Sorted(maps.Values(total)), limit)

	seen := map[party]int{}
	views := selectAll(func(view LockView) bool {
		key := partyOf(view)
		seen[key]++
		return seen[key] <= share
	})

	// The last entry of each party reports how many were left out. Deleting the party's total makes
	// Omitted 0 in its earlier entries.
	for i, view := range slices.Backward(views) {
		key := partyOf(view)
		views[i].Omitted = max(total[key]-share, 0)
		delete(total, key)
	}
	return views
}

// fairShare returns the largest cap on each demand that keeps their sum within limit, but at least
// 1. demands must be in ascending order, so that what a small one leaves unused goes to the rest.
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

// selectReservations returns the entries of Reservations for which keep returns true.
func (t *Table) selectReservations(keep func(LockView) bool) []LockView {
	byID := make(map[uint64]LockView)
	add := func(id uint64, view LockView) {
		if keep(view) {
			byID[id] = view
		}
	}

	for _, open := range t.Opens.byID {
		if open.deny != 0 {
			add(open.id, LockView{
				Kind:   KindShare,
				Client: open.client.id,
				Ino:    open.file.ino,
				Access: open.access,
				Deny:   open.deny,
			})
		}
	}
	for _, client := range t.V3.clients {
		for _, share := range client.v3.shares {
			add(share.id, LockView{
				Kind:   KindShare,
				Client: client.id,
				Ino:    share.file.ino,
				Access: share.access,
				Deny:   share.deny,
			})
		}
	}
	for _, delegation := range t.Delegations.byID {
		// A revoked delegation has no file, and an offer is shown only once it is recalled, because
		// its client may never have received it.
		onlyOffered := delegation.offered && delegation.phase == held
		if delegation.file == nil || onlyOffered {
			continue
		}
		add(delegation.id, LockView{
			Kind:     KindDelegation,
			Client:   delegation.client.id,
			Ino:      delegation.file.ino,
			Type:     LockRead,
			Recalled: delegation.phase == recalled,
		})
	}

	var views []LockView
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		views = append(views, byID[id])
	}
	slices.SortStableFunc(views, func(a, b LockView) int { return cmp.Compare(a.Ino, b.Ino) })
	return views
}

// waitsFor returns a file's waiters, each with the client that blocks it.
func (t *Queue) waitsFor(file *file) []LockView {
	type wait struct {
		id uint64
		LockView
	}
	var all []wait
	add := func(id uint64, client *Client, name string, owner *lockOwner, byteRange rangelock.Range, write bool) {
		view := LockView{
			Client: client.id,
			Owner:  name,
			Ino:    file.ino,
			Type:   LockRead,
			Offset: byteRange.Start,
			Length: byteRange.Length(),
			Waits:  true,
		}
		if write {
			view.Type = LockWrite
		}
		if held, ok := file.locks.Conflict(orNoOwner(owner), byteRange, write); ok {
			view.BlockedBy = held.Owner.client.id
		} else if offer, ok := t.conflictingOffer(file, client.id, name, byteRange, write); ok {
			view.BlockedBy = offer.Client
		}
		all = append(all, wait{id: id, LockView: view})
	}

	for _, waiter := range file.v3Waiters {
		if !waiter.granted {
			add(waiter.id, waiter.owner.client, waiter.owner.name, waiter.owner, waiter.span(), waiter.write)
		}
	}
	for _, waiter := range file.v4Waiters {
		client := t.index.clients[waiter.Client]
		add(waiter.ID, client, waiter.Owner, client.lockOwners[waiter.Owner], waiter.byteRange, waiter.Type.write())
	}

	// The IDs of both protocols come from one counter, so they give the order of arrival.
	slices.SortFunc(all, func(a, b wait) int { return cmp.Compare(a.id, b.id) })
	var views []LockView
	for _, w := range all {
		views = append(views, w.LockView)
	}
	return views
}
