package locks

import (
	"slices"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func v3Lock(host string, svid int32, write bool, offset, length uint64) V3Lock {
	return V3Lock{V3Owner: V3Owner{Addr: "10.0.0.7", Name: host, Svid: svid}, Ino: 7, Write: write, Offset: offset, Length: length}
}

// lockV3 asks for a lock and waits for it if it must.
func (w *world) lockV3(l V3Lock) nfsstatus.Status {
	w.t.Helper()
	_, _, st := w.V3.LockV3(w.kv, &V3Request{V3Lock: l, State: 3, Wait: true, Handle: []byte("fh"), OH: []byte(l.Name)})
	return st
}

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
		t.Fatalf("close: %+v, %d, granted %v", c, st, w.granted())
	}
	l := v3Lock("a", 1, true, 0, 0)
	d, st := w.V3.UnlockV3(w.kv, &l)
	if st != nfsstatus.OK || !slices.Equal(d.Closed, []schema.Ino{7}) || w.InUse(7) || len(w.V3.clients) > 0 {
		t.Errorf("the last unlock: %+v, %d; %d clients left", d, st, len(w.V3.clients))
	}
	w.check()
}

// Waiters get the lock in order. Polling keeps a waiter's position, and a waiter that cancels holds
// nothing.
func TestV3Queue(t *testing.T) {
	w := newWorld(t)
	lock := func(host string) V3Lock { return v3Lock(host, 1, true, 0, 0) }
	w.want("first", w.lockV3(lock("a")), nfsstatus.OK)
	for _, host := range []string{"b", "c", "d", "b"} {
		w.want(host, w.lockV3(lock(host)), nfsstatus.ErrDenied)
	}
	c := lock("c")
	a := lock("a")
	b := lock("b")
	d := lock("d")
	_, st := w.V3.CancelV3(w.kv, &c)
	w.want("cancel a wait", st, nfsstatus.OK)
	_, st = w.V3.CancelV3(w.kv, &a)
	w.want("cancel what is had", st, nfsstatus.ErrDenied)
	_, _ = w.V3.UnlockV3(w.kv, &a)
	if !slices.Equal(w.granted(), []string{"b"}) {
		t.Fatalf("granted %v, want b's", w.granted())
	}
	w.want("poll by the lock holder", w.lockV3(b), nfsstatus.OK)
	if len(w.Queue.Grants()) > 0 {
		t.Error("b has asked and is to be told all the same")
	}
	_, _ = w.V3.UnlockV3(w.kv, &b)
	_, st = w.V3.CancelV3(w.kv, &d) // races with the grant
	w.want("cancel what is not known to be had", st, nfsstatus.OK)
	w.want("after all", w.lockV3(c), nfsstatus.OK)
	w.check()
}

// A client that restarts loses its earlier locks and keeps those acquired since. Other clients with
// the same name or address are unaffected.
func TestV3Restart(t *testing.T) {
	w := newWorld(t)
	lock := func(addr, host string, svid, state int32) {
		t.Helper()
		l := v3Lock(host, svid, true, uint64(w.index.ranges)*10, 5)
		l.Addr = addr
		_, _, st := w.V3.LockV3(w.kv, &V3Request{V3Lock: l, State: state})
		w.want("lock", st, nfsstatus.OK)
	}
	lock("10.0.0.7", "ws1", 1, 3)
	lock("10.0.0.7", "ws1", 2, 5)
	lock("10.0.0.7", "ws2", 1, 3)
	lock("10.0.0.8", "ws1", 1, 3)
	for range 2 { // the notification is sent twice
		w.V3.RestartedV3(w.kv, "10.0.0.7", "WS1.example.org", 5)
		if w.index.ranges != 3 {
			t.Fatalf("%d locks are left, want 3", w.index.ranges)
		}
	}
	w.V3.RestartedV3(w.kv, "10.0.0.7", "ws1", 0)
	if w.index.ranges != 2 {
		t.Errorf("%d locks are left after all were freed, want 2", w.index.ranges)
	}
	for _, c := range w.Clients() {
		if _, ok := w.ExpireClient(w.kv, c.ID); !ok || !c.V3 {
			t.Errorf("client %+v cannot be released", c)
		}
	}
	if w.index.ranges != 0 || w.Budget.bytes != 0 || len(w.kv.m) != 1 {
		t.Errorf("%d ranges, %d bytes, %d records are left", w.index.ranges, w.Budget.bytes, len(w.kv.m))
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
			_, _, st := w.V3.LockV3(w.kv, &V3Request{V3Lock: l, State: state, Wait: true, Handle: []byte("fh")})
			return st
		}
		w.want("before", lock(7, "ws", 0, 3), nfsstatus.OK)
		w.want("another waits", lock(7, "other", 0, 3), nfsstatus.ErrDenied)
		w.want("after", lock(8, "ws", 0, 5), nfsstatus.OK)
		if notice {
			w.V3.RestartedV3(w.kv, "10.0.0.7", "ws", 5)
		}
		if !slices.Equal(w.granted(), []string{"other"}) {
			t.Errorf("noticed %v: the lock from before the restart is not free", notice)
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
		return w.V3.ShareV3(w.kv, &V3Share{Addr: "10.0.0.7", Name: "dos", Ino: 7, OH: []byte(oh), Access: access, Deny: deny})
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
		t.Error("a reservation is left over")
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
		t.Errorf("met limit %q", l)
	}
	w.want("by a second machine at the address", w.lockV3(v3Lock("b", 1, true, 90, 5)), nfsstatus.OK)
	w.want("by a third", w.lockV3(v3Lock("c", 1, true, 100, 5)), nfsstatus.ErrDelay)
	if l := w.Budget.TakeLimit(); l != LimitClients {
		t.Errorf("met limit %q", l)
	}
	w.Budget.Set(w.kv, uint64(w.Budget.bytes)*hostShare)
	w.want("beyond the budget", w.lockV3(v3Lock("b", 1, true, 100, 5)), nfsstatus.ErrDelay)
	if l := w.Budget.TakeLimit(); l != LimitHostBytes {
		t.Errorf("met limit %q", l)
	}
	w.check()
}

// The number of waiters is limited. A queued waiter keeps its slot, and frees it when it leaves.
func TestV3WaitLimits(t *testing.T) {
	w := newWorld(t, func(l *Limits) {
		l.V3Waits = 3
		l.V3WaitsPerHost = 2
	})
	at := func(addr string, svid int32) V3Lock {
		l := v3Lock("a", svid, true, 0, 0)
		l.Addr = addr
		return l
	}
	first := at("10.0.0.1", 1)
	w.want("first", w.lockV3(first), nfsstatus.OK)
	w.want("a wait", w.lockV3(at("10.0.0.1", 2)), nfsstatus.ErrDenied)
	w.want("a second one", w.lockV3(at("10.0.0.1", 3)), nfsstatus.ErrDenied)
	w.want("the second one again", w.lockV3(at("10.0.0.1", 3)), nfsstatus.ErrDenied)
	w.want("one too many for the address", w.lockV3(at("10.0.0.1", 4)), nfsstatus.ErrNoSpace)
	w.want("from another address", w.lockV3(at("10.0.0.2", 1)), nfsstatus.ErrDenied)
	w.want("one too many for the volume", w.lockV3(at("10.0.0.3", 1)), nfsstatus.ErrNoSpace)
	if l := w.Budget.TakeLimit(); l != LimitWaits {
		t.Errorf("met limit %q", l)
	}
	w.Table = checkLoad(t, w.Table, w.kv)
	w.want("after a restart", w.lockV3(at("10.0.0.3", 1)), nfsstatus.ErrNoSpace)
	second := at("10.0.0.1", 2)
	_, _ = w.V3.CancelV3(w.kv, &second)
	w.want("after one has left", w.lockV3(at("10.0.0.3", 1)), nfsstatus.ErrDenied)
	w.check()
}

// Between a grant and its notification, another thread of the process may use the same bytes. That
// thread's locks survive when the wait is canceled, and no notification is sent for a lock that has
// been reduced.
func TestV3GrantOvertaken(t *testing.T) {
	part := func(host string, write bool) V3Lock { return v3Lock(host, 1, write, 0, 5) }
	whole := v3Lock("b", 1, true, 0, 10)
	for name, c := range map[string]struct {
		change   func(w *world)
		other    nfsstatus.Status // the result of another client's request for a read lock on the part
		notified bool
	}{
		"lock a part": {func(w *world) { w.want("lock", w.lockV3(part("b", true)), nfsstatus.OK) }, nfsstatus.ErrDenied, true},
		"read a part": {func(w *world) { w.want("lock", w.lockV3(part("b", false)), nfsstatus.OK) }, nfsstatus.OK, false},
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
			c.change(w)
			if told := len(w.Queue.Grants()) > 0; told != c.notified {
				t.Errorf("b is told that it has all: %v", told)
			}
			if c.notified {
				_, st := w.V3.CancelV3(w.kv, &whole)
				w.want("cancel", st, nfsstatus.OK)
			}
			w.want("another", w.lockV3(part("c", false)), c.other)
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
