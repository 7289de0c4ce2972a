package locks

import (
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// lockClients is a set of clients of both protocols that lock a whole file or byte ranges of it.
type lockClients struct {
	*world
	ids   map[string]ClientID
	opens map[string]StateID
}

// newLockClients creates an NFSv4 client for each name, with inode 7 open.
func newLockClients(t *testing.T, names ...string) *lockClients {
	p := &lockClients{world: newWorld(t), ids: map[string]ClientID{}, opens: map[string]StateID{}}
	for _, name := range names {
		p.ids[name] = p.client(name)
		p.opens[name] = p.open(p.ids[name], "o", 7, 3, 0)
	}
	return p
}

// lock sends a blocking NFSv4 request and returns the waiters that are notified.
func (p *lockClients) lock(name string, at uint64, want nfsstatus.Status) (told []string) {
	p.t.Helper()
	r, st := p.lockNew(p.ids[name], 7, p.opens[name], name, LockWriteW, at, 1)
	p.want("lock by "+name, st, want)
	return owners(r.Notify)
}

func owners(waiters []Waiter) (names []string) {
	for _, w := range waiters {
		names = append(names, w.Owner)
	}
	return names
}

// unlock releases one byte that the named client has locked, and returns the waiters that are
// notified.
func (p *lockClients) unlock(name string, at uint64) (told []string) {
	p.t.Helper()
	client := p.index.clients[p.ids[name]]
	for _, state := range p.Opens.lockStates {
		if state.owner == client.lockOwners[name] {
			_, woken, st := p.Opens.Unlock(p.kv, client.id, 7, state.stateID(), at, 1)
			p.want("unlock by "+name, st, nfsstatus.OK)
			return owners(woken)
		}
	}

	p.t.Fatalf("%s has no lock state, want one to unlock", name)
	return nil
}

// Both protocols share one queue. No blocking request overtakes another, whether it arrives before
// or after the lock is released.
func TestQueueIsFair(t *testing.T) {
	clients := newLockClients(t, "a", "b", "late")
	third := v3Lock("third", 1, true, 0, 1)
	clients.lock("a", 0, nfsstatus.OK)
	clients.lock("b", 0, nfsstatus.ErrDenied)
	clients.want("third", clients.lockV3(third), nfsstatus.ErrDenied)

	if told := clients.unlock("a", 0); !slices.Equal(told, []string{"b"}) || len(clients.granted()) > 0 {
		t.Fatalf("notified %q and granted %q, want b notified and nothing granted", told, clients.granted())
	}

	clients.lock("late", 0, nfsstatus.ErrDenied)
	clients.want("the late by v3", clients.lockV3(v3Lock("late by v3", 1, true, 0, 1)), nfsstatus.ErrDenied)
	var seen []string
	for _, l := range clients.Locks() {
		involvesB := l.BlockedBy == clients.ids["b"] || l.Client == clients.ids["b"]
		if !l.Waits || !involvesB {
			t.Errorf("got %+v, want a waiter that is b or waits for b", l)
		}
		seen = append(seen, l.Owner)
	}
	if want := []string{"b", "1", "late", "1"}; !slices.Equal(seen, want) {
		t.Errorf("listed the owners %q, want %q", seen, want)
	}
	clients.check()

	clients.lock("b", 0, nfsstatus.OK)
	clients.unlock("b", 0)
	if !slices.Equal(clients.granted(), []string{"third"}) {
		t.Fatalf(`after b's unlock: granted %q, want "third"`, clients.granted())
	}

	d, st := clients.V3.UnlockV3(clients.kv, &third)
	clients.want("unlock by third", st, nfsstatus.OK)
	if !slices.Equal(owners(d.Notify), []string{"late"}) {
		t.Fatalf(`after third's unlock: notified %q, want "late"`, owners(d.Notify))
	}

	// A non-blocking request is not denied a lock that no client holds.
	r, st := clients.lockNew(clients.ids["a"], 7, clients.opens["a"], "a", LockWrite, 0, 1)
	clients.want("non-blocking lock", st, nfsstatus.OK)
	if len(r.Notify) > 0 {
		t.Errorf("after the non-blocking lock: notified %q, want none", owners(r.Notify))
	}

	clients.lock("late", 0, nfsstatus.ErrDenied)
	if told := clients.unlock("a", 0); !slices.Equal(told, []string{"late"}) {
		t.Errorf(`notified %q, want "late": an overtaken waiter keeps its position`, told)
	}

	skipped := clients.Queue.SkipWaiter(clients.kv, clients.Queue.Offers()[0].ID, true)
	if len(skipped.Notify) > 0 || !slices.Equal(clients.granted(), []string{"late by v3"}) {
		t.Errorf(`after SkipWaiter: notified %q and granted %q, want none and "late by v3"`,
			owners(skipped.Notify), clients.granted())
	}
	clients.check()
}

// A request that finds the queue full may take a free lock, because it could otherwise starve.
func TestFullQueue(t *testing.T) {
	p := newLockClients(t, "a", "b", "c", "d")
	p.limits.WaitersPerFile = 2
	p.lock("a", 0, nfsstatus.OK)
	p.lock("b", 0, nfsstatus.ErrDenied)
	p.lock("c", 0, nfsstatus.ErrDenied)
	p.lock("d", 0, nfsstatus.ErrDenied)

	p.unlock("a", 0)
	p.lock("d", 0, nfsstatus.OK)
	p.check()
}

// A waiter that cannot be notified of its offer is skipped, and regains its position when it
// retries.
func TestUnreachableWaiter(t *testing.T) {
	p := newLockClients(t, "a", "away", "next")
	p.lock("a", 0, nfsstatus.OK)
	p.lock("away", 0, nfsstatus.ErrDenied)
	p.lock("next", 0, nfsstatus.ErrDenied)

	p.unlock("a", 0)
	if d := p.Queue.SkipWaiter(p.kv, p.Queue.Offers()[0].ID, false); !slices.Equal(owners(d.Notify), []string{"next"}) {
		t.Fatalf(`after SkipWaiter: notified %q, want "next"`, owners(d.Notify))
	}
	p.check()
	if offers := owners(p.Queue.Offers()); !slices.Equal(offers, []string{"away", "next"}) {
		t.Errorf(`got offers to %q, want "away" and "next"`, offers)
	}

	p.lock("next", 0, nfsstatus.OK)
	p.lock("a", 0, nfsstatus.ErrDenied)
	p.lock("away", 0, nfsstatus.ErrDenied)
	if told := p.unlock("next", 0); !slices.Equal(told, []string{"away"}) {
		t.Errorf(`after next's unlock: notified %q, want "away"`, told)
	}
	p.check()
}

// Applications that time out leave stale waiters behind. The next request gets a free lock after at
// most one offer timeout, and the remaining waiters are notified.
func TestAbandonedWaiters(t *testing.T) {
	for name, ask := range map[string]func(p *lockClients) nfsstatus.Status{
		"by NFSv4": func(p *lockClients) nfsstatus.Status {
			_, st := p.lockNew(p.ids["next"], 7, p.opens["next"], "next", LockWriteW, 0, 1)
			return st
		},
		"by NFSv3": func(p *lockClients) nfsstatus.Status { return p.lockV3(v3Lock("next", 1, true, 0, 1)) },
	} {
		t.Run(name, func(t *testing.T) {
			p := newLockClients(t, "a", "gone", "alive", "next")
			p.SetTime(1000 * second)
			p.lock("a", 0, nfsstatus.OK)
			for i := range 10 {
				_, st := p.lockNew(p.ids["gone"], 7, p.opens["gone"], string(rune('A'+i)), LockWriteW, 0, 1)
				p.want("lock by an owner that abandons its wait", st, nfsstatus.ErrDenied)
			}
			p.lock("alive", 0, nfsstatus.ErrDenied)

			if told := p.unlock("a", 0); !slices.Equal(told, []string{"A"}) {
				t.Fatalf(`after a's unlock: notified %q, want "A"`, told)
			}

			p.SetTime(1000*second + offerTimeout/2)
			p.want("at once", ask(p), nfsstatus.ErrDenied)

			p.SetTime(1000*second + offerTimeout)
			p.want("later", ask(p), nfsstatus.OK)
			if told := owners(p.Queue.Offers()); !slices.Contains(told, "alive") {
				t.Errorf(`notified %q, want "alive" among them`, told)
			}
			p.lock("alive", 0, nfsstatus.ErrDenied)
			p.check()
		})
	}
}

// The leader skips a waiter that does not claim its offer, even if no other request arrives. One
// stale waiter suggests that there are more, so all waiters are notified immediately.
func TestSkipWaiter(t *testing.T) {
	p := newLockClients(t, "a", "gone", "b", "c")
	for _, name := range []string{"a", "gone", "b", "c"} {
		want := nfsstatus.ErrDenied
		if name == "a" {
			want = nfsstatus.OK
		}
		p.lock(name, 0, want)
	}

	p.unlock("a", 0)
	skipped := p.Queue.SkipWaiter(p.kv, p.Queue.Offers()[0].ID, true)
	if !slices.Equal(owners(skipped.Notify), []string{"b", "c"}) {
		t.Fatalf(`after SkipWaiter: notified %q, want "b" and "c"`, owners(skipped.Notify))
	}
	p.check()

	p.lock("c", 0, nfsstatus.OK)
	p.lock("b", 0, nfsstatus.ErrDenied)
	p.lock("a", 0, nfsstatus.ErrDenied)
	if told := p.unlock("c", 0); !slices.Equal(told, []string{"b"}) {
		t.Errorf(`after c's unlock: notified %q, want "b"`, told)
	}
	p.check()
}

// The number of waits per process is limited, because each wait is found by a linear search among
// them.
func TestWaitsOfOneOwner(t *testing.T) {
	w := newWorld(t)
	holder := w.client("holder")
	waiter := w.client("waiter")

	for ino := range schema.Ino(2 * w.limits.WaitersPerOwner) {
		_, st := w.lockNew(holder, ino, w.open(holder, "o", ino, AccessBoth, 0), "h", LockWrite, 0, 1)
		w.want("lock", st, nfsstatus.OK)
		_, st = w.lockNew(waiter, ino, w.open(waiter, "o", ino, AccessBoth, 0), "w", LockWriteW, 0, 1)
		w.want("wait", st, nfsstatus.ErrDenied)
	}

	if w.Queue.v4Waits != w.limits.WaitersPerOwner {
		t.Errorf("%d waits are remembered, want %d", w.Queue.v4Waits, w.limits.WaitersPerOwner)
	}
	w.check()
}

func TestDeadlock(t *testing.T) {
	p := newLockClients(t, "a", "b", "c")
	p.lock("a", 0, nfsstatus.OK)
	p.lock("b", 1, nfsstatus.OK)
	p.lock("c", 2, nfsstatus.OK)

	p.lock("a", 1, nfsstatus.ErrDenied)
	p.lock("b", 2, nfsstatus.ErrDenied)
	if told := p.lock("c", 0, nfsstatus.ErrDenied); !slices.Contains(told, "a") || !slices.Contains(told, "b") {
		t.Fatalf(`notified %q, want "a" and "b", which have to confirm that they still wait`, told)
	}
	p.check()

	p.lock("b", 2, nfsstatus.ErrDenied) // a has not retried since
	p.lock("a", 1, nfsstatus.ErrDeadlock)
	if told := p.unlock("a", 0); !slices.Equal(told, []string{"c"}) {
		t.Errorf(`after a's unlock: notified %q, want "c"`, told)
	}
	p.check()
}

// Two of many readers want to upgrade to a write lock. They deadlock, regardless of the other
// readers.
func TestDeadlockOfReaders(t *testing.T) {
	for _, second := range []string{"a", "b", "c"} {
		w := newWorld(t)
		for _, name := range []string{"a", "b", "c", "d"} {
			w.want("read", w.lockV3(v3Lock(name, 1, false, 0, 10)), nfsstatus.OK)
		}

		w.want("write", w.lockV3(v3Lock("d", 1, true, 0, 10)), nfsstatus.ErrDenied)
		w.want("write by "+second, w.lockV3(v3Lock(second, 1, true, 0, 10)), nfsstatus.ErrDeadlock)
		w.check()
	}
}

// NFSv3 clients report when they stop waiting.
func TestDeadlockV3(t *testing.T) {
	p := newLockClients(t, "four")
	at := func(name string, offset uint64) V3Lock { return v3Lock(name, 1, true, offset, 1) }
	p.want("a", p.lockV3(at("a", 0)), nfsstatus.OK)
	p.want("b", p.lockV3(at("b", 1)), nfsstatus.OK)
	p.want("a waits", p.lockV3(at("a", 1)), nfsstatus.ErrDenied)
	p.want("b would for ever", p.lockV3(at("b", 0)), nfsstatus.ErrDeadlock)

	elsewhere := at("b", 0)
	elsewhere.Ino = 8
	p.want("b elsewhere", p.lockV3(elsewhere), nfsstatus.OK)

	wait := at("a", 1)
	_, st := p.V3.CancelV3(p.kv, &wait)
	p.want("a gives up", st, nfsstatus.OK)
	p.want("b waits", p.lockV3(at("b", 0)), nfsstatus.ErrDenied)

	p.lock("four", 2, nfsstatus.OK)
	p.want("a waits for four", p.lockV3(at("a", 2)), nfsstatus.ErrDenied)
	p.lock("four", 0, nfsstatus.ErrDeadlock)
	p.lock("four", 1, nfsstatus.ErrDeadlock) // b, a, four
	p.check()
}
