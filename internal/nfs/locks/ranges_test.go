package locks

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func stateCounter(s StateID) uint64 { return binary.BigEndian.Uint64(s.Other[4:]) }

func inoOf(n int) schema.Ino { return schema.Ino(n) }

// RFC 8881 section 18.10.
func TestLock(t *testing.T) {
	world := newWorld(t)
	holder := world.client("a")
	other := world.client("b")
	holderOpen := world.open(holder, "oo", 7, 3, 0)
	otherOpen := world.open(other, "oo", 7, 3, 0)
	readOnly := world.open(other, "ro", 7, 1, 0)
	writeOnly := world.open(other, "wo", 7, 2, 0)

	lock, status := world.lockNew(holder, 7, holderOpen, "lo", LockWrite, 100, 50)
	world.want("Lock", status, nfsstatus.OK)
	if lock.StateID.Seqid != 1 || lock.StateID.Other == holderOpen.Other {
		t.Errorf("got the lock stateid %v, want a new one with seqid 1", lock.StateID)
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
		r, status := world.lockNew(other, 7, otherOpen, "lo", tt.typ, tt.off, tt.length)
		world.want(tt.name, status, tt.st)
		want := LockConflict{Offset: 100, Length: 50, Type: LockWrite, Client: holder, Owner: "lo"}
		if status == nfsstatus.ErrDenied && r.LockConflict != want {
			t.Errorf("%s: denied by %+v, want %+v", tt.name, r.LockConflict, want)
		}
	}

	_, status = world.lockNew(other, 7, readOnly, "x", LockWrite, 500, 1)
	world.want("write lock on a read open", status, nfsstatus.ErrOpenMode)
	_, status = world.lockNew(other, 7, writeOnly, "x", LockRead, 500, 1)
	world.want("read lock on a write open", status, nfsstatus.ErrOpenMode)

	_, status = world.lockNew(other, 7, lock.StateID, "x", LockRead, 500, 1)
	world.want("another's stateid", status, nfsstatus.ErrBadStateID)
	_, status = world.lockNew(holder, 7, lock.StateID, "x", LockRead, 500, 1)
	world.want("a lock stateid as open stateid", status, nfsstatus.ErrBadStateID)
	_, status = world.lockOld(holder, 7, holderOpen, LockRead, 500, 1)
	world.want("an open stateid as lock stateid", status, nfsstatus.ErrBadStateID)
	world.check()
}

// A lock owner's own locks are replaced, and its stateid's seqid increases (RFC 8881 sections 9.3
// and 18.10.4).
func TestLockUpgradeDowngradeSplit(t *testing.T) {
	world := newWorld(t)
	clientA := world.client("a")
	clientB := world.client("b")
	openA := world.open(clientA, "oo", 7, 3, 0)
	openB := world.open(clientB, "oo", 7, 3, 0)

	lockA, status := world.lockNew(clientA, 7, openA, "lo", LockRead, 0, 100)
	world.want("Lock", status, nfsstatus.OK)
	lockB, status := world.lockNew(clientB, 7, openB, "lo", LockRead, 90, 100)
	world.want("shared Lock", status, nfsstatus.OK)

	_, status = world.lockOld(clientA, 7, lockA.StateID, LockWrite, 0, 100)
	world.want("upgrade against a reader", status, nfsstatus.ErrDenied)
	upgraded, status := world.lockOld(clientA, 7, lockA.StateID, LockWrite, 0, 50)
	world.want("upgrade of the free part", status, nfsstatus.OK)
	if upgraded.StateID.Seqid != 2 || upgraded.StateID.Other != lockA.StateID.Other {
		t.Errorf("got the stateid %v, want %v with seqid 2", upgraded.StateID, lockA.StateID)
	}
	_, status = world.lockOld(clientA, 7, lockA.StateID, LockWrite, 0, 50)
	world.want("the old seqid", status, nfsstatus.ErrOldStateID)

	// The same owner by open stateid again: the lock stateid is the same.
	again, status := world.lockNew(clientA, 7, openA, "lo", LockRead, 10, 10)
	world.want("Lock by open stateid again", status, nfsstatus.OK)
	if again.StateID.Other != lockA.StateID.Other || again.StateID.Seqid != 3 {
		t.Errorf("got the stateid %v, want %v with seqid 3", again.StateID, lockA.StateID)
	}
	want := "a:0-9w a:10-19r a:20-49w a:50-99r b:90-189r"
	if got := ranges(world); got != want {
		t.Errorf("ranges after locking: got %s, want %s", got, want)
	}

	sid, _, status := world.Opens.Unlock(world.kv, clientB, 7, lockB.StateID, 100, 10)
	world.want("Unlock in the middle", status, nfsstatus.OK)
	_, _, status = world.Opens.Unlock(world.kv, clientB, 7, sid, 1000, 10)
	world.want("Unlock of nothing", status, nfsstatus.OK)
	want = "a:0-9w a:10-19r a:20-49w a:50-99r b:90-99r b:110-189r"
	if got := ranges(world); got != want {
		t.Errorf("ranges after unlocking: got %s, want %s", got, want)
	}

	_, _, status = world.Opens.Unlock(world.kv, clientB, 7, openB, 0, 1)
	world.want("Unlock by open stateid", status, nfsstatus.ErrBadStateID)
	_, _, status = world.Opens.Unlock(world.kv, clientB, 7, lockB.StateID, 0, 0)
	world.want("Unlock of length 0", status, nfsstatus.ErrInval)
	world.check()
}

// ranges shows the locks of all files by client owner.
func ranges(w *world) string {
	var parts []string
	for _, l := range w.Locks() {
		kind := "r"
		if l.Type == LockWrite {
			kind = "w"
		}
		owner := w.index.clients[l.Client].owner
		parts = append(parts, fmt.Sprintf("%s:%d-%d%s", owner, l.Offset, l.Offset+l.Length-1, kind))
	}
	return strings.Join(parts, " ")
}

// RFC 8881 section 18.11.
func TestTestLock(t *testing.T) {
	world := newWorld(t)
	holder := world.client("a")
	other := world.client("b")
	_, status := world.lockNew(holder, 7, world.open(holder, "oo", 7, 3, 0), "lo", LockRead, 10, toEOF)
	world.want("Lock", status, nfsstatus.OK)

	for _, tt := range []struct {
		name        string
		client      ClientID
		ino         int
		typ         LockType
		off, length uint64
		owner       string
		st          nfsstatus.Status
	}{
		{"own", holder, 7, LockWrite, 0, toEOF, "lo", nfsstatus.OK},
		{"own client, another owner", holder, 7, LockWrite, 0, toEOF, "lo2", nfsstatus.ErrDenied},
		{"the same owner name of another client", other, 7, LockWriteW, 1 << 40, 1, "lo", nfsstatus.ErrDenied},
		{"shared", other, 7, LockReadW, 0, toEOF, "lo", nfsstatus.OK},
		{"before", other, 7, LockWrite, 0, 10, "lo", nfsstatus.OK},
		{"not open", other, 8, LockWrite, 0, 10, "lo", nfsstatus.OK},
		{"bad range", other, 8, LockWrite, 0, 0, "lo", nfsstatus.ErrInval},
		{"bad type", other, 8, 9, 0, 1, "lo", nfsstatus.ErrInval},
		{"unknown client", 5, 8, LockRead, 0, 1, "lo", nfsstatus.ErrStaleClientID},
	} {
		conflict, status := world.Opens.TestLock(tt.client, inoOf(tt.ino), tt.typ, tt.off, tt.length, []byte(tt.owner))
		world.want(tt.name, status, tt.st)
		want := LockConflict{Offset: 10, Length: toEOF, Type: LockRead, Client: holder, Owner: "lo"}
		if status == nfsstatus.ErrDenied && conflict != want {
			t.Errorf("%s: %+v, want %+v", tt.name, conflict, want)
		}
	}

	if len(world.Opens.lockStates) != 1 {
		t.Errorf("got %d lock states after TestLock, want only the holder's", len(world.Opens.lockStates))
	}
}

// A waiter is notified when, and only when, the lock is available (RFC 8881 sections 9.6 and
// 20.11).
func TestWaiters(t *testing.T) {
	world := newWorld(t, func(l *Limits) { l.WaitersPerFile = 3 })
	holder := world.client("a")
	waiter := world.client("b")
	holderOpen := world.open(holder, "oo", 7, 3, 0)
	waiterOpen := world.open(waiter, "oo", 7, 3, 0)
	lock, status := world.lockNew(holder, 7, holderOpen, "holder", LockWrite, 0, 100)
	world.want("Lock", status, nfsstatus.OK)

	ask := func(owner string, typ LockType, off, length uint64) {
		t.Helper()
		_, status := world.lockNew(waiter, 7, waiterOpen, owner, typ, off, length)
		world.want("Lock by "+owner, status, nfsstatus.ErrDenied)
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

	sid, woken, status := world.Opens.Unlock(world.kv, holder, 7, lock.StateID, 0, 15)
	world.want("Unlock", status, nfsstatus.OK)
	if len(woken) != 0 {
		t.Errorf("woken %q, want none, because all still conflict", names(woken))
	}

	downgraded, status := world.lockOld(holder, 7, sid, LockRead, 15, 10)
	world.want("downgrade", status, nfsstatus.OK)
	if names(downgraded.Notify) != "low " {
		t.Errorf("woken %q by the downgrade, want low", names(downgraded.Notify))
	}

	_, woken, status = world.Opens.Unlock(world.kv, holder, 7, downgraded.StateID, 0, toEOF)
	world.want("Unlock", status, nfsstatus.OK)
	if names(woken) != "high " || woken[0].Type != LockWriteW || woken[0].Ino != 7 || woken[0].Client != waiter {
		t.Errorf("woken %+v, want only high, of client %d, for LockWriteW on inode 7", woken, waiter)
	}
	world.check()

	// The last waiter gets an offer after the others, whether or not they claim theirs.
	claimed, status := world.lockNew(waiter, 7, waiterOpen, "high", LockWriteW, 50, 10)
	world.want("Lock in its turn", status, nfsstatus.OK)
	if len(claimed.Notify) != 0 {
		t.Errorf("woken %q by the claim, want none", names(claimed.Notify))
	}

	_, woken, status = world.Opens.Unlock(world.kv, waiter, 7, claimed.StateID, 50, 10)
	world.want("Unlock", status, nfsstatus.OK)
	if offers := world.Queue.Offers(); len(woken) != 0 || names(offers) != "low " {
		t.Errorf("woken %q, with offers to %q; want none, with an offer to low", names(woken), names(offers))
	}

	if d := world.Queue.SkipWaiter(world.kv, world.Queue.Offers()[0].ID, true); names(d.Notify) != "all " {
		t.Errorf("woken %q, want all", names(d.Notify))
	}
	world.Queue.SkipWaiter(world.kv, world.Queue.Offers()[0].ID, true)

	// A waiter that gets the lock by retrying leaves the queue.
	_, status = world.lockNew(holder, 7, holderOpen, "holder", LockWrite, 0, 10)
	world.want("Lock", status, nfsstatus.OK)
	ask("asks twice", LockWriteW, 0, 5)
	if len(world.index.files[7].v4Waiters) != 1 {
		t.Errorf("%d waiters, want 1", len(world.index.files[7].v4Waiters))
	}

	_, status = world.lockNew(waiter, 7, waiterOpen, "asks twice", LockWriteW, 60, 5)
	world.want("Lock elsewhere", status, nfsstatus.OK)
	if len(world.index.files[7].v4Waiters) != 0 {
		t.Errorf("%d waiters, want none", len(world.index.files[7].v4Waiters))
	}
	world.check()

	// A waiter whose client closes the file leaves the queue.
	_, status = world.lockNew(holder, 7, holderOpen, "holder", LockWrite, 0, 20)
	world.want("Lock", status, nfsstatus.OK)
	ask("gone", LockWriteW, 0, 1)
	_, status = world.Opens.Close(world.kv, waiter, 7, waiterOpen)
	world.want("Close", status, nfsstatus.OK)
	if n := len(world.index.files[7].v4Waiters); n != 0 {
		t.Errorf("%d waiters left after Close, want none", n)
	}
	world.check()
}

// If one lock owner uses two opens of a file, its locks last until both are closed.
func TestLockOwnerThroughTwoOpens(t *testing.T) {
	world := newWorld(t)
	a := world.client("a")
	one := world.open(a, "one", 7, 3, 0)
	two := world.open(a, "two", 7, 3, 0)

	l1, status := world.lockNew(a, 7, one, "lo", LockWrite, 0, 10)
	world.want("Lock", status, nfsstatus.OK)
	l2, status := world.lockNew(a, 7, two, "lo", LockWrite, 5, 10)
	world.want("Lock through the other", status, nfsstatus.OK)
	if l1.StateID.Other == l2.StateID.Other {
		t.Error("two opens share a lock stateid")
	}

	world.Table = checkLoad(t, world.Table, world.kv)
	_, status = world.Opens.Close(world.kv, a, 7, one)
	world.want("Close", status, nfsstatus.OK)
	if got := ranges(world); got != "a:0-14w" {
		t.Errorf("ranges after the first Close: got %s, want a:0-14w", got)
	}
	world.check()

	_, status = world.Opens.Close(world.kv, a, 7, two)
	world.want("Close", status, nfsstatus.OK)
	if got := ranges(world); got != "" || len(world.index.clients[a].lockOwners) != 0 {
		t.Errorf("after the second Close: got the ranges %q and %d owners, want none",
			got, len(world.index.clients[a].lockOwners))
	}
	world.check()
}

func TestLockLimits(t *testing.T) {
	world := newWorld(t, func(l *Limits) { l.LocksPerClient = 4 })
	a := world.client("a")
	open := world.open(a, "oo", 7, 3, 0)
	l, status := world.lockNew(a, 7, open, "lo", LockWrite, 0, 100)
	world.want("Lock", status, nfsstatus.OK)

	sid := l.StateID
	for i := range 3 {
		sid, _, status = world.Opens.Unlock(world.kv, a, 7, sid, uint64(10+20*i), 5)
		world.want("Unlock", status, nfsstatus.OK)
	}

	_, _, status = world.Opens.Unlock(world.kv, a, 7, sid, 90, 5)
	world.want("a split beyond the limit", status, nfsstatus.ErrDelay)
	_, status = world.lockOld(a, 7, sid, LockWrite, 200, 5)
	world.want("a lock beyond the limit", status, nfsstatus.ErrDelay)

	sid, _, status = world.Opens.Unlock(world.kv, a, 7, sid, 0, 80)
	world.want("an unlock at the limit", status, nfsstatus.OK)
	_, status = world.lockOld(a, 7, sid, LockWrite, 200, 5)
	world.want("a lock after it", status, nfsstatus.OK)

	for i := range 3 {
		_, status = world.lockNew(a, 7, open, fmt.Sprint(i), LockRead, 1000, 5)
		want := nfsstatus.OK
		if i > 0 {
			want = nfsstatus.ErrDelay
		}
		world.want("another owner", status, want)
	}
	world.check()
}
