package locks

import (
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// v3Lock describes a lock on inode 7 by process svid of a host. Length 0 is to the end of the file.
func v3Lock(host string, svid int32, write bool, offset, length uint64) V3Lock {
	return V3Lock{
		V3Owner: V3Owner{Addr: "10.0.0.7", Name: host, Svid: svid},
		Ino:     7,
		Write:   write,
		Offset:  offset,
		Length:  length,
	}
}

// lockV3 sends a blocking request, which is queued if it is denied.
func (w *world) lockV3(l V3Lock) nfsstatus.Status {
	w.t.Helper()
	_, _, st := w.V3.LockV3(w.kv, &V3Request{
		V3Lock:   l,
		NSMState: 3,
		Wait:     true,
		Handle:   []byte("fh"),
		OH:       []byte(l.Name),
	})
	return st
}

// granted returns the hosts that are yet to be told of a granted lock.
func (w *world) granted() (names []string) {
	for _, g := range w.Queue.Grants() {
		names = append(names, g.Name)
	}
	return names
}

// NFSv3 and NFSv4 locks exclude each other, and an NFSv3 waiter gets its lock as soon as the NFSv4
// lock is released.
func TestV3AndV4Exclude(t *testing.T) {
	w := newWorld(t)
	id := w.client("four")
	sid := w.open(id, "o", 7, AccessBoth, 0)
	l, st := w.lockNew(id, 7, sid, "p", LockWrite, 0, 10)
	w.want("lock by v4", st, nfsstatus.OK)

	w.want("by v3, in the way", w.lockV3(v3Lock("a", 1, true, 5, 10)), nfsstatus.ErrDenied)
	w.want("by v3, beside it", w.lockV3(v3Lock("b", 1, true, 20, 0)), nfsstatus.OK)
	_, st = w.lockOld(id, 7, l.StateID, LockRead, 30, 1)
	w.want("by v4, in the way of v3", st, nfsstatus.ErrDenied)
	if w.Queue.TakeGranted() {
		t.Error("a lock was granted while it is held")
	}

	_, _, st = w.Opens.Unlock(w.kv, id, 7, l.StateID, 0, 10)
	w.want("unlock by v4", st, nfsstatus.OK)
	if !w.Queue.TakeGranted() || !slices.Equal(w.granted(), []string{"a"}) {
		t.Fatalf("granted %v, want a's", w.granted())
	}
	_, st = w.lockNew(id, 7, sid, "p", LockWrite, 5, 1)
	w.want("by v4, after the grant", st, nfsstatus.ErrDenied)
	w.check()
}

// An unlinked file with only NFSv3 locks keeps its content, and the last unlock reports that it can
// be deleted.
func TestV3KeepsFiles(t *testing.T) {
	w := newWorld(t)
	id := w.client("four")
	sid := w.open(id, "o", 7, AccessBoth, 0)
	_, st := w.lockNew(id, 7, sid, "p", LockWrite, 0, 10)
	w.want("lock by v4", st, nfsstatus.OK)
	w.want("wait by v3", w.lockV3(v3Lock("a", 1, true, 0, 0)), nfsstatus.ErrDenied)

	c, st := w.Opens.Close(w.kv, id, 7, sid)
	if st != nfsstatus.OK || c.LastClose || !slices.Equal(w.granted(), []string{"a"}) {
		t.Fatalf("Close: got %+v, %v, grants to %v; want no LastClose, OK, a grant to a", c, st, w.granted())
	}

	l := v3Lock("a", 1, true, 0, 0)
	d, st := w.V3.UnlockV3(w.kv, &l)
	if st != nfsstatus.OK || !slices.Equal(d.Closed, []schema.Ino{7}) || w.InUse(7) || len(w.V3.clients) > 0 {
		t.Errorf("the last unlock: got %+v, %v, in use %v, %d clients; want inode 7 closed, OK, false, 0",
			d, st, w.InUse(7), len(w.V3.clients))
	}
	w.check()
}

// Waiters get the lock in order. Polling keeps a waiter's position, and a waiter that cancels holds
// nothing.
func TestV3Queue(t *testing.T) {
	world := newWorld(t)
	lock := func(host string) V3Lock { return v3Lock(host, 1, true, 0, 0) }
	world.want("first", world.lockV3(lock("a")), nfsstatus.OK)
	for _, host := range []string{"b", "c", "d", "b"} {
		world.want(host, world.lockV3(lock(host)), nfsstatus.ErrDenied)
	}

	c := lock("c")
	a := lock("a")
	b := lock("b")
	d := lock("d")
	_, st := world.V3.CancelV3(world.kv, &c)
	world.want("cancel a wait", st, nfsstatus.OK)
	_, st = world.V3.CancelV3(world.kv, &a)
	world.want("cancel what is had", st, nfsstatus.ErrDenied)

	_, _ = world.V3.UnlockV3(world.kv, &a)
	if !slices.Equal(world.granted(), []string{"b"}) {
		t.Fatalf("granted %v, want b's", world.granted())
	}

	world.want("poll by the lock holder", world.lockV3(b), nfsstatus.OK)
	if len(world.Queue.Grants()) > 0 {
		t.Errorf("after b's poll: got pending grants to %v, want none", world.granted())
	}

	_, _ = world.V3.UnlockV3(world.kv, &b)
	_, st = world.V3.CancelV3(world.kv, &d) // races with the grant
	world.want("cancel what is not known to be had", st, nfsstatus.OK)
	world.want("after all", world.lockV3(c), nfsstatus.OK)
	world.check()
}

// A client that restarts loses its earlier locks and keeps those acquired since. Other clients with
// the same name or address are unaffected.
func TestV3Restart(t *testing.T) {
	world := newWorld(t)
	lock := func(addr, host string, svid, state int32) {
		t.Helper()
		l := v3Lock(host, svid, true, uint64(world.index.rangeCount)*10, 5)
		l.Addr = addr
		_, _, st := world.V3.LockV3(world.kv, &V3Request{V3Lock: l, NSMState: state})
		world.want("lock", st, nfsstatus.OK)
	}

	lock("10.0.0.7", "ws1", 1, 3)
	lock("10.0.0.7", "ws1", 2, 5)
	lock("10.0.0.7", "ws2", 1, 3)
	lock("10.0.0.8", "ws1", 1, 3)

	for range 2 { // the notification is sent twice
		world.V3.RestartedV3(world.kv, "10.0.0.7", "WS1.example.org", 5)
		if world.index.rangeCount != 3 {
			t.Fatalf("%d locks are left, want 3", world.index.rangeCount)
		}
	}

	world.V3.RestartedV3(world.kv, "10.0.0.7", "ws1", 0)
	if world.index.rangeCount != 2 {
		t.Errorf("%d locks are left after all were freed, want 2", world.index.rangeCount)
	}

	for _, c := range world.Clients() {
		if _, ok := world.ExpireClient(world.kv, c.ID); !ok || !c.V3 {
			t.Errorf("ExpireClient of %+v: got %v, want true for an NFSv3 client", c, ok)
		}
	}
	if world.index.rangeCount != 0 || world.Budget.usedBytes != 0 || len(world.kv.m) != 1 {
		t.Errorf("%d ranges, %d bytes, %d records are left; want 0, 0, 1",
			world.index.rangeCount, world.Budget.usedBytes, len(world.kv.m))
	}
}

// After a restart, clients number their processes from the start again, and their lock requests may
// arrive before the restart notification. A new process must not inherit the locks of the old
// process with the same number.
func TestV3RestartNoticedLate(t *testing.T) {
	for _, notice := range []bool{false, true} {
		w := newWorld(t)
		lock := func(ino schema.Ino, host string, svid, state int32) nfsstatus.Status {
			l := v3Lock(host, svid, true, 0, 0)
			l.Ino = ino
			_, _, st := w.V3.LockV3(w.kv, &V3Request{V3Lock: l, NSMState: state, Wait: true, Handle: []byte("fh")})
			return st
		}

		w.want("before", lock(7, "ws", 0, 3), nfsstatus.OK)
		w.want("another waits", lock(7, "other", 0, 3), nfsstatus.ErrDenied)
		w.want("after", lock(8, "ws", 0, 5), nfsstatus.OK)
		if notice {
			w.V3.RestartedV3(w.kv, "10.0.0.7", "ws", 5)
		}

		if !slices.Equal(w.granted(), []string{"other"}) {
			t.Errorf("noticed %v: the lock from before the restart is granted to %q, want other", notice, w.granted())
		}
		w.want("what was locked since", lock(8, "other", 1, 3), nfsstatus.ErrDenied)
		w.check()
	}
}

// Share reservations exclude opens, and vice versa.
func TestV3Shares(t *testing.T) {
	w := newWorld(t)
	id := w.client("four")
	share := func(oh string, access, deny uint32) nfsstatus.Status {
		return w.V3.ShareV3(w.kv, &V3Share{
			Addr:   "10.0.0.7",
			Name:   "dos",
			Ino:    7,
			OH:     []byte(oh),
			Access: access,
			Deny:   deny,
		})
	}

	w.want("share", share("p", AccessRead, DenyWrite), nfsstatus.OK)
	_, st := w.Opens.Open(w.kv, &OpenArgs{Client: id, Owner: []byte("o"), Ino: 7, Access: AccessWrite})
	w.want("open for write", st, nfsstatus.ErrShareDenied)

	w.want("again, without the denial", share("p", AccessRead, 0), nfsstatus.OK)
	w.open(id, "o", 7, AccessWrite, 0)
	w.want("deny what is open", share("q", AccessRead, DenyWrite), nfsstatus.ErrShareDenied)
	w.check()

	w.V3.UnshareV3(w.kv, &V3Share{Addr: "10.0.0.7", Name: "dos", Ino: 7, OH: []byte("p")})
	if len(w.V3.clients) > 0 || w.index.files[7].v3Refs > 0 {
		t.Error("the client or its reference to the file remains after UnshareV3, want neither")
	}
}

// NFSv3 state counts toward the limits.
func TestV3Limits(t *testing.T) {
	w := newWorld(t, func(l *Limits) {
		l.LocksPerClient = 4
		l.Clients = 8
	})

	for i := range uint64(3) {
		w.want("lock", w.lockV3(v3Lock("a", 1, true, i*10, 5)), nfsstatus.OK)
	}
	w.want("one more", w.lockV3(v3Lock("a", 1, true, 90, 5)), nfsstatus.ErrDelay)
	if l := w.Budget.TakeLimit(); l != LimitLocks {
		t.Errorf("met limit %q, want %q", l, LimitLocks)
	}

	w.want("by a second machine at the address", w.lockV3(v3Lock("b", 1, true, 90, 5)), nfsstatus.OK)
	w.want("by a third", w.lockV3(v3Lock("c", 1, true, 100, 5)), nfsstatus.ErrDelay)
	if l := w.Budget.TakeLimit(); l != LimitClients {
		t.Errorf("met limit %q, want %q", l, LimitClients)
	}

	w.Budget.Set(w.kv, uint64(w.Budget.usedBytes)*hostShare)
	w.want("beyond the budget", w.lockV3(v3Lock("b", 1, true, 100, 5)), nfsstatus.ErrDelay)
	if l := w.Budget.TakeLimit(); l != LimitHostBytes {
		t.Errorf("met limit %q, want %q", l, LimitHostBytes)
	}
	w.check()
}

// The number of waiters is limited. A queued waiter keeps its slot, and frees it when it leaves.
func TestV3WaitLimits(t *testing.T) {
	world := newWorld(t, func(l *Limits) {
		l.V3Waits = 3
		l.V3WaitsPerHost = 2
	})
	at := func(addr string, svid int32) V3Lock {
		l := v3Lock("a", svid, true, 0, 0)
		l.Addr = addr
		return l
	}

	first := at("10.0.0.1", 1)
	world.want("first", world.lockV3(first), nfsstatus.OK)
	world.want("a wait", world.lockV3(at("10.0.0.1", 2)), nfsstatus.ErrDenied)
	world.want("a second one", world.lockV3(at("10.0.0.1", 3)), nfsstatus.ErrDenied)
	world.want("the second one again", world.lockV3(at("10.0.0.1", 3)), nfsstatus.ErrDenied)
	world.want("one too many for the address", world.lockV3(at("10.0.0.1", 4)), nfsstatus.ErrNoSpace)
	world.want("from another address", world.lockV3(at("10.0.0.2", 1)), nfsstatus.ErrDenied)
	world.want("one too many for the volume", world.lockV3(at("10.0.0.3", 1)), nfsstatus.ErrNoSpace)
	if l := world.Budget.TakeLimit(); l != LimitWaits {
		t.Errorf("met limit %q, want %q", l, LimitWaits)
	}

	world.Table = checkLoad(t, world.Table, world.kv)
	world.want("after a restart", world.lockV3(at("10.0.0.3", 1)), nfsstatus.ErrNoSpace)

	second := at("10.0.0.1", 2)
	_, _ = world.V3.CancelV3(world.kv, &second)
	world.want("after one has left", world.lockV3(at("10.0.0.3", 1)), nfsstatus.ErrDenied)
	world.check()
}

// Between a grant and its notification, another thread of the process may use the same bytes. That
// thread's locks survive when the wait is canceled, and no notification is sent for a lock that has
// been reduced.
func TestV3GrantOvertaken(t *testing.T) {
	part := func(host string, write bool) V3Lock { return v3Lock(host, 1, write, 0, 5) }
	whole := v3Lock("b", 1, true, 0, 10)
	for name, test := range map[string]struct {
		change   func(w *world)
		other    nfsstatus.Status // the result of another client's request for a read lock on the part
		notified bool
	}{
		"lock a part": {
			func(w *world) { w.want("lock", w.lockV3(part("b", true)), nfsstatus.OK) }, nfsstatus.ErrDenied, true,
		},
		"read a part": {
			func(w *world) { w.want("lock", w.lockV3(part("b", false)), nfsstatus.OK) }, nfsstatus.OK, false,
		},
		"unlock a part": {func(w *world) {
			l := part("b", true)
			_, st := w.V3.UnlockV3(w.kv, &l)
			w.want("unlock", st, nfsstatus.OK)
		}, nfsstatus.OK, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			a := v3Lock("a", 1, true, 0, 10)
			w.want("a", w.lockV3(a), nfsstatus.OK)
			w.want("b waits", w.lockV3(whole), nfsstatus.ErrDenied)

			_, _ = w.V3.UnlockV3(w.kv, &a)
			test.change(w)
			if told := len(w.Queue.Grants()) > 0; told != test.notified {
				t.Errorf("b is notified of the whole lock: got %v, want %v", told, test.notified)
			}

			if test.notified {
				_, st := w.V3.CancelV3(w.kv, &whole)
				w.want("cancel", st, nfsstatus.OK)
			}
			w.want("another", w.lockV3(part("c", false)), test.other)
			w.check()
		})
	}
}

// If two waits of one process were both granted and one is canceled, the other's lock remains.
func TestV3GrantsOverlap(t *testing.T) {
	w := newWorld(t)
	a := v3Lock("a", 1, true, 0, 0)
	b := v3Lock("b", 1, true, 0, 10)
	c := v3Lock("b", 1, true, 5, 10)

	w.want("a", w.lockV3(a), nfsstatus.OK)
	w.want("b waits", w.lockV3(b), nfsstatus.ErrDenied)
	w.want("and once more", w.lockV3(c), nfsstatus.ErrDenied)

	_, _ = w.V3.UnlockV3(w.kv, &a)
	_, st := w.V3.CancelV3(w.kv, &b)
	w.want("cancel the first", st, nfsstatus.OK)
	w.want("the second's bytes, by another", w.lockV3(v3Lock("d", 1, true, 5, 2)), nfsstatus.ErrDenied)
	w.check()
}

// TestFreeAllFindsUnmonitoredLocks uses a client without a status monitor, which locks with the
// same state number 0 that stands for NLM_FREE_ALL.
func TestFreeAllFindsUnmonitoredLocks(t *testing.T) {
	world := newWorld(t)
	lock := v3Lock("ws", 1, true, 0, 5)
	_, _, status := world.V3.LockV3(world.kv, &V3Request{V3Lock: lock, NSMState: 0})
	world.want("lock", status, nfsstatus.OK)

	if found, _ := world.V3.RestartReleasesV3(lock.Addr, "ws", 0); !found {
		t.Error("RestartReleasesV3 finds no locks, want the one that RestartedV3 would release")
	}
}
