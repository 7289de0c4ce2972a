package locks

import (
	"encoding/binary"
	"fmt"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func stateCounter(s StateID) uint64 { return binary.BigEndian.Uint64(s.Other[4:]) }

func inoOf(n int) schema.Ino { return schema.Ino(n) }

// RFC 8881 section 18.10.
func TestLock(t *testing.T) {
	w := newWorld(t)
	a := w.client("a")
	b := w.client("b")
	oa := w.open(a, "oo", 7, 3, 0)
	ob := w.open(b, "oo", 7, 3, 0)
	ro := w.open(b, "ro", 7, 1, 0)
	wo := w.open(b, "wo", 7, 2, 0)
	la, st := w.lockNew(a, 7, oa, "lo", LockWrite, 100, 50)
	w.want("Lock", st, nfsstatus.OK)
	if la.StateID.Seqid != 1 || la.StateID.Other == oa.Other {
		t.Errorf("lock stateid %v", la.StateID)
	}
	for _, tt := range []struct {
		name        string
		typ         LockType
		off, length uint64
		st          nfsstatus.Status
	}{
		{"beside", LockWrite, 150, 10, nfsstatus.OK},
		{"overlap, write", LockWrite, 149, 1, nfsstatus.ErrDenied},
		{"overlap, read", LockRead, 0, 101, nfsstatus.ErrDenied},
		{"length 0", LockRead, 0, 0, nfsstatus.ErrInval},
		{"beyond 2^64", LockRead, 2, ^uint64(0) - 1, nfsstatus.ErrInval},
		{"type 0", 0, 0, 1, nfsstatus.ErrInval},
		{"type 5", 5, 0, 1, nfsstatus.ErrInval},
	} {
		r, st := w.lockNew(b, 7, ob, "lo", tt.typ, tt.off, tt.length)
		w.want(tt.name, st, tt.st)
		if want := (LockConflict{Offset: 100, Length: 50, Type: LockWrite, Client: a, Owner: "lo"}); st == nfsstatus.ErrDenied && r.LockConflict != want {
			t.Errorf("%s: denied by %+v, want %+v", tt.name, r.LockConflict, want)
		}
	}
	_, st = w.lockNew(b, 7, ro, "x", LockWrite, 500, 1)
	w.want("write lock on a read open", st, nfsstatus.ErrOpenMode)
	_, st = w.lockNew(b, 7, wo, "x", LockRead, 500, 1)
	w.want("read lock on a write open", st, nfsstatus.ErrOpenMode)
	_, st = w.lockNew(b, 7, la.StateID, "x", LockRead, 500, 1)
	w.want("another's stateid", st, nfsstatus.ErrBadStateID)
	_, st = w.lockNew(a, 7, la.StateID, "x", LockRead, 500, 1)
	w.want("a lock stateid as open stateid", st, nfsstatus.ErrBadStateID)
	_, st = w.lockOld(a, 7, oa, LockRead, 500, 1)
	w.want("an open stateid as lock stateid", st, nfsstatus.ErrBadStateID)
	w.check()
}

// A lock owner's own locks are replaced, and its stateid's seqid increases (RFC 8881 sections 9.3
// and 18.10.4).
func TestLockUpgradeDowngradeSplit(t *testing.T) {
	w := newWorld(t)
	a := w.client("a")
	b := w.client("b")
	oa := w.open(a, "oo", 7, 3, 0)
	ob := w.open(b, "oo", 7, 3, 0)
	la, st := w.lockNew(a, 7, oa, "lo", LockRead, 0, 100)
	w.want("Lock", st, nfsstatus.OK)
	lb, st := w.lockNew(b, 7, ob, "lo", LockRead, 90, 100)
	w.want("shared Lock", st, nfsstatus.OK)
	_, st = w.lockOld(a, 7, la.StateID, LockWrite, 0, 100)
	w.want("upgrade against a reader", st, nfsstatus.ErrDenied)
	up, st := w.lockOld(a, 7, la.StateID, LockWrite, 0, 50)
	w.want("upgrade of the free part", st, nfsstatus.OK)
	if up.StateID.Seqid != 2 || up.StateID.Other != la.StateID.Other {
		t.Errorf("stateid %v after %v", up.StateID, la.StateID)
	}
	_, st = w.lockOld(a, 7, la.StateID, LockWrite, 0, 50)
	w.want("the old seqid", st, nfsstatus.ErrOldStateID)
	// The same owner by open stateid again: the lock stateid is the same.
	again, st := w.lockNew(a, 7, oa, "lo", LockRead, 10, 10)
	w.want("Lock by open stateid again", st, nfsstatus.OK)
	if again.StateID.Other != la.StateID.Other || again.StateID.Seqid != 3 {
		t.Errorf("stateid %v", again.StateID)
	}
	if got := ranges(w); got != "a:0-9w a:10-19r a:20-49w a:50-99r b:90-189r" {
		t.Errorf("ranges %s", got)
	}
	sid, _, st := w.Opens.Unlock(w.kv, b, 7, lb.StateID, 100, 10)
	w.want("Unlock in the middle", st, nfsstatus.OK)
	_, _, st = w.Opens.Unlock(w.kv, b, 7, sid, 1000, 10)
	w.want("Unlock of nothing", st, nfsstatus.OK)
	if got := ranges(w); got != "a:0-9w a:10-19r a:20-49w a:50-99r b:90-99r b:110-189r" {
		t.Errorf("ranges %s", got)
	}
	_, _, st = w.Opens.Unlock(w.kv, b, 7, ob, 0, 1)
	w.want("Unlock by open stateid", st, nfsstatus.ErrBadStateID)
	_, _, st = w.Opens.Unlock(w.kv, b, 7, lb.StateID, 0, 0)
	w.want("Unlock of length 0", st, nfsstatus.ErrInval)
	w.check()
}

// ranges shows the locks of all files by client owner.
func ranges(w *world) string {
	s := ""
	for _, l := range w.Locks() {
		kind := "r"
		if l.Type == LockWrite {
			kind = "w"
		}
		if s != "" {
			s += " "
		}
		s += fmt.Sprintf("%s:%d-%d%s", w.index.clients[l.Client].owner, l.Offset, l.Offset+l.Length-1, kind)
	}
	return s
}

// RFC 8881 section 18.11.
func TestTestLock(t *testing.T) {
	w := newWorld(t)
	a := w.client("a")
	b := w.client("b")
	_, st := w.lockNew(a, 7, w.open(a, "oo", 7, 3, 0), "lo", LockRead, 10, toEOF)
	w.want("Lock", st, nfsstatus.OK)
	for _, tt := range []struct {
		name        string
		client      ClientID
		ino         int
		typ         LockType
		off, length uint64
		owner       string
		st          nfsstatus.Status
	}{
		{"own", a, 7, LockWrite, 0, toEOF, "lo", nfsstatus.OK},
		{"own client, another owner", a, 7, LockWrite, 0, toEOF, "lo2", nfsstatus.ErrDenied},
		{"the same owner name of another client", b, 7, LockWriteW, 1 << 40, 1, "lo", nfsstatus.ErrDenied},
		{"shared", b, 7, LockReadW, 0, toEOF, "lo", nfsstatus.OK},
		{"before", b, 7, LockWrite, 0, 10, "lo", nfsstatus.OK},
		{"not open", b, 8, LockWrite, 0, 10, "lo", nfsstatus.OK},
		{"bad range", b, 8, LockWrite, 0, 0, "lo", nfsstatus.ErrInval},
		{"bad type", b, 8, 9, 0, 1, "lo", nfsstatus.ErrInval},
		{"unknown client", 5, 8, LockRead, 0, 1, "lo", nfsstatus.ErrStaleClientID},
	} {
		d, st := w.Opens.TestLock(tt.client, inoOf(tt.ino), tt.typ, tt.off, tt.length, []byte(tt.owner))
		w.want(tt.name, st, tt.st)
		if want := (LockConflict{Offset: 10, Length: toEOF, Type: LockRead, Client: a, Owner: "lo"}); st == nfsstatus.ErrDenied && d != want {
			t.Errorf("%s: %+v, want %+v", tt.name, d, want)
		}
	}
	if len(w.Opens.lockStates) != 1 {
		t.Error("TestLock left state behind")
	}
}

// A waiter is notified when, and only when, the lock is available (RFC 8881 sections 9.6 and
// 20.11).
func TestWaiters(t *testing.T) {
	w := newWorld(t, func(l *Limits) { l.WaitersPerFile = 3 })
	a := w.client("a")
	b := w.client("b")
	oa := w.open(a, "oo", 7, 3, 0)
	ob := w.open(b, "oo", 7, 3, 0)
	la, st := w.lockNew(a, 7, oa, "holder", LockWrite, 0, 100)
	w.want("Lock", st, nfsstatus.OK)
	ask := func(owner string, typ LockType, off, length uint64) {
		t.Helper()
		_, st := w.lockNew(b, 7, ob, owner, typ, off, length)
		w.want("Lock by "+owner, st, nfsstatus.ErrDenied)
	}
	names := func(ws []Waiter) string {
		s := ""
		for _, x := range ws {
			s += x.Owner + " "
		}
		return s
	}
	ask("no wait", LockWrite, 0, 1)
	ask("low", LockReadW, 0, 10)
	ask("high", LockWriteW, 50, 10)
	ask("low", LockReadW, 0, 20) // a different range, so it gets a new position
	ask("all", LockWriteW, 0, 100)
	ask("high", LockWriteW, 50, 10) // the same request, so it keeps its position
	ask("one too many", LockWriteW, 0, 100)

	sid, woken, st := w.Opens.Unlock(w.kv, a, 7, la.StateID, 0, 15)
	w.want("Unlock", st, nfsstatus.OK)
	if len(woken) != 0 {
		t.Errorf("woken %s, though all still conflict", names(woken))
	}
	r, st := w.lockOld(a, 7, sid, LockRead, 15, 10)
	w.want("downgrade", st, nfsstatus.OK)
	if names(r.Notify) != "low " {
		t.Errorf("woken %q by the downgrade, want low", names(r.Notify))
	}
	_, woken, st = w.Opens.Unlock(w.kv, a, 7, r.StateID, 0, toEOF)
	w.want("Unlock", st, nfsstatus.OK)
	if names(woken) != "high " || woken[0].Type != LockWriteW || woken[0].Ino != 7 || woken[0].Client != b {
		t.Errorf("woken %+v, want high", woken)
	}
	w.check()
	// The last waiter gets an offer after the others, whether or not they claim theirs.
	l, st := w.lockNew(b, 7, ob, "high", LockWriteW, 50, 10)
	w.want("Lock in its turn", st, nfsstatus.OK)
	if len(l.Notify) != 0 {
		t.Errorf("woken %q before its turn", names(l.Notify))
	}
	_, woken, st = w.Opens.Unlock(w.kv, b, 7, l.StateID, 50, 10)
	w.want("Unlock", st, nfsstatus.OK)
	if offers := w.Queue.Offers(); len(woken) != 0 || names(offers) != "low " {
		t.Errorf("woken %q, it is the turn of %q", names(woken), names(offers))
	}
	if d := w.Queue.SkipWaiter(w.kv, w.Queue.Offers()[0].ID, true); names(d.Notify) != "all " {
		t.Errorf("woken %q, want all", names(d.Notify))
	}
	w.Queue.SkipWaiter(w.kv, w.Queue.Offers()[0].ID, true)
	// A waiter that gets the lock by retrying leaves the queue.
	_, st = w.lockNew(a, 7, oa, "holder", LockWrite, 0, 10)
	w.want("Lock", st, nfsstatus.OK)
	ask("asks twice", LockWriteW, 0, 5)
	if len(w.index.files[7].v4Waiters) != 1 {
		t.Errorf("%d waiters, want 1", len(w.index.files[7].v4Waiters))
	}
	_, st = w.lockNew(b, 7, ob, "asks twice", LockWriteW, 60, 5)
	w.want("Lock elsewhere", st, nfsstatus.OK)
	if len(w.index.files[7].v4Waiters) != 0 {
		t.Errorf("%d waiters, want none", len(w.index.files[7].v4Waiters))
	}
	w.check()
	// A waiter whose client closes the file leaves the queue.
	_, st = w.lockNew(a, 7, oa, "holder", LockWrite, 0, 20)
	w.want("Lock", st, nfsstatus.OK)
	ask("gone", LockWriteW, 0, 1)
	_, st = w.Opens.Close(w.kv, b, 7, ob)
	w.want("Close", st, nfsstatus.OK)
	if n := len(w.index.files[7].v4Waiters); n != 0 {
		t.Errorf("%d waiters left", n)
	}
	w.check()
}

// If one lock owner uses two opens of a file, its locks last until both are closed.
func TestLockOwnerThroughTwoOpens(t *testing.T) {
	w := newWorld(t)
	a := w.client("a")
	one := w.open(a, "one", 7, 3, 0)
	two := w.open(a, "two", 7, 3, 0)
	l1, st := w.lockNew(a, 7, one, "lo", LockWrite, 0, 10)
	w.want("Lock", st, nfsstatus.OK)
	l2, st := w.lockNew(a, 7, two, "lo", LockWrite, 5, 10)
	w.want("Lock through the other", st, nfsstatus.OK)
	if l1.StateID.Other == l2.StateID.Other {
		t.Error("two opens share a lock stateid")
	}
	w.Table = checkLoad(t, w.Table, w.kv)
	_, st = w.Opens.Close(w.kv, a, 7, one)
	w.want("Close", st, nfsstatus.OK)
	if got := ranges(w); got != "a:0-14w" {
		t.Errorf("ranges %s", got)
	}
	w.check()
	_, st = w.Opens.Close(w.kv, a, 7, two)
	w.want("Close", st, nfsstatus.OK)
	if got := ranges(w); got != "" || len(w.index.clients[a].lockOwners) != 0 {
		t.Errorf("ranges %s, %d owners", got, len(w.index.clients[a].lockOwners))
	}
	w.check()
}

func TestLockLimits(t *testing.T) {
	w := newWorld(t, func(l *Limits) { l.LocksPerClient = 4 })
	a := w.client("a")
	o := w.open(a, "oo", 7, 3, 0)
	l, st := w.lockNew(a, 7, o, "lo", LockWrite, 0, 100)
	w.want("Lock", st, nfsstatus.OK)
	sid := l.StateID
	for i := range 3 {
		sid, _, st = w.Opens.Unlock(w.kv, a, 7, sid, uint64(10+20*i), 5)
		w.want("Unlock", st, nfsstatus.OK)
	}
	_, _, st = w.Opens.Unlock(w.kv, a, 7, sid, 90, 5)
	w.want("a split beyond the limit", st, nfsstatus.ErrDelay)
	_, st = w.lockOld(a, 7, sid, LockWrite, 200, 5)
	w.want("a lock beyond the limit", st, nfsstatus.ErrDelay)
	sid, _, st = w.Opens.Unlock(w.kv, a, 7, sid, 0, 80)
	w.want("an unlock at the limit", st, nfsstatus.OK)
	_, st = w.lockOld(a, 7, sid, LockWrite, 200, 5)
	w.want("a lock after it", st, nfsstatus.OK)
	for i := range 3 {
		_, st = w.lockNew(a, 7, o, fmt.Sprint(i), LockRead, 1000, 5)
		want := nfsstatus.OK
		if i > 0 {
			want = nfsstatus.ErrDelay
		}
		w.want("another owner", st, want)
	}
	w.check()
}
