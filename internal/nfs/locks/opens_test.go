package locks

import (
	"strings"
	"testing"

	"holdfast/internal/wire/nfsstatus"
)

// RFC 8881 section 9.7: share reservations between owners, of one client or of two.
func TestShareReservations(t *testing.T) {
	const read, write, both = AccessRead, AccessWrite, AccessBoth
	tests := []struct {
		access, deny uint32 // held
		wantA, wantD uint32 // asked for
		st           nfsstatus.Status
	}{
		{read, 0, read, 0, nfsstatus.OK},
		{both, 0, both, 0, nfsstatus.OK},
		{read, DenyWrite, read, 0, nfsstatus.OK},
		{read, DenyWrite, write, 0, nfsstatus.ErrShareDenied},
		{read, DenyWrite, both, 0, nfsstatus.ErrShareDenied},
		{read, DenyRead, read, 0, nfsstatus.ErrShareDenied},
		{read, DenyRead, write, 0, nfsstatus.OK},
		{write, 0, read, DenyWrite, nfsstatus.ErrShareDenied},
		{write, 0, read, DenyRead, nfsstatus.OK},
		{both, 0, read, DenyBoth, nfsstatus.ErrShareDenied},
		{read, DenyBoth, read, 0, nfsstatus.ErrShareDenied},
		{read, DenyWrite, read, DenyWrite, nfsstatus.OK},
		{both, DenyBoth, both, DenyBoth, nfsstatus.ErrShareDenied},
	}

	for _, tt := range tests {
		w := newWorld(t)
		one := w.client("one")
		two := w.client("two")
		sid := w.open(one, "oo", 7, tt.access, tt.deny)

		args := &OpenArgs{Client: two, Owner: []byte("oo"), Ino: 7, Access: tt.wantA, Deny: tt.wantD}
		w.want("CheckOpen", w.Opens.CheckOpen(args), tt.st)
		_, st := w.Opens.Open(w.kv, args)
		if st != tt.st {
			t.Errorf("held %d/%d, asked %d/%d: %d, want %d", tt.access, tt.deny, tt.wantA, tt.wantD, st, tt.st)
		}

		if st != nfsstatus.OK {
			_, st = w.Opens.Close(w.kv, one, 7, sid)
			w.want("Close", st, nfsstatus.OK)
			_, st = w.Opens.Open(w.kv, args)
			w.want("Open after the other's close", st, nfsstatus.OK)
		}
		w.check()
	}
}

// TestOwnersDeny opens a file again for the same owner.
func TestOwnersDeny(t *testing.T) {
	for _, tt := range []struct {
		access, deny, wantA, wantD uint32
		st                         nfsstatus.Status
	}{
		{AccessBoth, DenyWrite, AccessWrite, 0, nfsstatus.ErrShareDenied},
		{AccessRead, DenyRead, AccessRead, 0, nfsstatus.ErrShareDenied},
		{AccessRead, 0, AccessRead, DenyRead, nfsstatus.ErrShareDenied},
		{AccessRead, DenyWrite, AccessRead, DenyWrite, nfsstatus.OK},
		{AccessRead, 0, AccessWrite, 0, nfsstatus.OK},
	} {
		w := newWorld(t)
		id := w.client("one")
		w.open(id, "oo", 7, tt.access, tt.deny)

		args := &OpenArgs{Client: id, Owner: []byte("oo"), Ino: 7, Access: tt.wantA, Deny: tt.wantD}
		w.want("the second OPEN", w.Opens.CheckOpen(args), tt.st)
	}
}

func TestOpenArguments(t *testing.T) {
	world := newWorld(t, func(l *Limits) { l.OpensPerClient = 2 })
	id := world.client("a")

	for _, tt := range []struct {
		name string
		args OpenArgs
		st   nfsstatus.Status
	}{
		{"no access", OpenArgs{Client: id, Ino: 7}, nfsstatus.ErrInval},
		{"access beyond", OpenArgs{Client: id, Ino: 7, Access: 4}, nfsstatus.ErrInval},
		{"deny beyond", OpenArgs{Client: id, Ino: 7, Access: 1, Deny: 4}, nfsstatus.ErrInval},
		{
			"long owner",
			OpenArgs{Client: id, Ino: 7, Access: 1, Owner: []byte(strings.Repeat("x", 1025))},
			nfsstatus.ErrInval,
		},
		{"no client", OpenArgs{Client: 1, Ino: 7, Access: 1}, nfsstatus.ErrStaleClientID},
		{"empty owner", OpenArgs{Client: id, Ino: 7, Access: 1}, nfsstatus.OK},
		{"the limit's last", OpenArgs{Client: id, Ino: 8, Access: 1}, nfsstatus.OK},
		{"beyond the limit", OpenArgs{Client: id, Ino: 9, Access: 1}, nfsstatus.ErrNoSpace},
		{"an upgrade at the limit", OpenArgs{Client: id, Ino: 8, Access: 2}, nfsstatus.OK},
	} {
		_, st := world.Opens.Open(world.kv, &tt.args)
		world.want(tt.name, st, tt.st)
	}

	if world.InUse(9) || !world.InUse(8) {
		t.Errorf("inodes 8 and 9 in use: got %v and %v, want true and false", world.InUse(8), world.InUse(9))
	}
	world.check()
}

// RFC 8881 sections 9.8 and 18.18.3: opens of one owner merge, and a downgrade must name a union of
// some of them.
func TestUpgradeAndDowngrade(t *testing.T) {
	type share struct{ access, deny uint32 }
	tests := []struct {
		name  string
		opens []share
		to    share
		st    nfsstatus.Status
		then  share // another downgrade after a good one
		st2   nfsstatus.Status
	}{
		{"back to read", []share{{1, 0}, {2, 0}}, share{1, 0}, nfsstatus.OK, share{2, 0}, nfsstatus.ErrInval},
		{"to the same", []share{{1, 0}}, share{1, 0}, nfsstatus.OK, share{1, 0}, nfsstatus.OK},
		{"part of BOTH", []share{{3, 0}}, share{1, 0}, nfsstatus.ErrInval, share{}, 0},
		{"read beside BOTH", []share{{1, 0}, {3, 0}}, share{1, 0}, nfsstatus.OK, share{3, 0}, nfsstatus.ErrInval},
		{"union of two", []share{{1, 0}, {2, 0}, {3, 0}}, share{3, 0}, nfsstatus.OK, share{1, 0}, nfsstatus.OK},
		{"deny that was never there", []share{{1, 0}, {2, 0}}, share{1, 2}, nfsstatus.ErrInval, share{}, 0},
		{"access without its deny", []share{{1, 1}, {2, 0}}, share{1, 0}, nfsstatus.ErrInval, share{}, 0},
		{"no access", []share{{1, 0}}, share{0, 0}, nfsstatus.ErrInval, share{}, 0},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			world := newWorld(t)
			id := world.client("a")

			var sid StateID
			var access uint32
			for i, s := range tt.opens {
				sid = world.open(id, "oo", 7, s.access, s.deny)
				access |= s.access
				if sid.Seqid != uint32(i+1) {
					t.Errorf("open %d has seqid %d, want %d", i, sid.Seqid, i+1)
				}
			}
			if got, st := world.OpenAccess(id, 7, sid); got != access || st != nfsstatus.OK {
				t.Errorf("access %d, %d, want %d", got, st, access)
			}

			next, st := world.Opens.Downgrade(world.kv, id, 7, sid, tt.to.access, tt.to.deny)
			world.want("Downgrade", st, tt.st)
			world.check()
			if st != nfsstatus.OK {
				return
			}

			if next.Seqid != sid.Seqid+1 || next.Other != sid.Other {
				t.Errorf("got the stateid %v, want %v with the next seqid", next, sid)
			}
			if got, _ := world.OpenAccess(id, 7, next); got != tt.to.access {
				t.Errorf("access %d, want %d", got, tt.to.access)
			}

			_, st = world.Opens.Downgrade(world.kv, id, 7, next, tt.then.access, tt.then.deny)
			world.want("second Downgrade", st, tt.st2)
			world.check()
		})
	}
}

// A downgrade releases the deny modes that it drops.
func TestDowngradeAllowsOtherOpens(t *testing.T) {
	w := newWorld(t)
	a := w.client("a")
	b := w.client("b")
	w.open(a, "oo", 7, 1, 0)
	sid := w.open(a, "oo", 7, 3, 2)

	args := &OpenArgs{Client: b, Ino: 7, Access: 2}
	w.want("before", w.Opens.CheckOpen(args), nfsstatus.ErrShareDenied)

	_, st := w.Opens.Downgrade(w.kv, a, 7, sid, 1, 0)
	w.want("Downgrade", st, nfsstatus.OK)
	w.want("after", w.Opens.CheckOpen(args), nfsstatus.OK)
}

func TestClose(t *testing.T) {
	world := newWorld(t)
	clientA := world.client("a")
	clientB := world.client("b")
	openA := world.open(clientA, "oo", 7, 3, 0)
	openB := world.open(clientB, "oo", 7, 3, 0)

	lock, st := world.lockNew(clientA, 7, openA, "lo", LockWrite, 0, 10)
	world.want("Lock", st, nfsstatus.OK)
	_, st = world.lockNew(clientB, 7, openB, "wants", LockReadW, 0, 5)
	world.want("Lock by b", st, nfsstatus.ErrDenied)

	_, st = world.Opens.Close(world.kv, clientA, 7, lock.StateID)
	world.want("Close of a lock stateid", st, nfsstatus.ErrBadStateID)
	_, st = world.Opens.Close(world.kv, clientB, 7, openA)
	world.want("Close by another client", st, nfsstatus.ErrBadStateID)
	_, st = world.Opens.Close(world.kv, clientA, 8, openA)
	world.want("Close of another file", st, nfsstatus.ErrBadStateID)

	closed, st := world.Opens.Close(world.kv, clientA, 7, openA)
	world.want("Close", st, nfsstatus.OK)
	notifiesB := len(closed.Notify) == 1 && closed.Notify[0].Client == clientB && closed.Notify[0].Owner == "wants"
	if closed.StateID != InvalidStateID || closed.LastClose || !notifiesB {
		t.Errorf("Close = %+v, want the invalid stateid, no LastClose, and b's waiter notified", closed)
	}

	world.want("the lock stateid after its open",
		world.Opens.TestStateID(clientA, lock.StateID), nfsstatus.ErrBadStateID)
	_, st = world.Opens.Close(world.kv, clientA, 7, openA)
	world.want("Close again", st, nfsstatus.ErrBadStateID)

	if closed, _ := world.Opens.Close(world.kv, clientB, 7, openB); !closed.LastClose || world.InUse(7) {
		t.Errorf("the last close: got LastClose %v, InUse %v; want true, false", closed.LastClose, world.InUse(7))
	}
	world.check()
}

// RFC 8881 section 8.2.2.
func TestCompareSeqid(t *testing.T) {
	for _, tt := range []struct {
		presented, current uint32
		want               nfsstatus.Status
	}{
		{0, 1, nfsstatus.OK},
		{0, ^uint32(0), nfsstatus.OK},
		{5, 5, nfsstatus.OK},
		{4, 5, nfsstatus.ErrOldStateID},
		{6, 5, nfsstatus.ErrBadStateID},
		{^uint32(0), 1, nfsstatus.ErrOldStateID},
		{1, ^uint32(0), nfsstatus.ErrBadStateID},
		{2, ^uint32(0) - 3, nfsstatus.ErrBadStateID},
		{^uint32(0) - 3, 2, nfsstatus.ErrOldStateID},
	} {
		if got := compareSeqid(tt.presented, tt.current); got != tt.want {
			t.Errorf("compareSeqid(%d, %d) = %d, want %d", tt.presented, tt.current, got, tt.want)
		}
	}

	if nextSeqid(^uint32(0)) != 1 || nextSeqid(1) != 2 {
		t.Errorf("nextSeqid of 2^32-1 and 1: got %d and %d, want 1 and 2", nextSeqid(^uint32(0)), nextSeqid(1))
	}
}

func TestStateIDWraparound(t *testing.T) {
	w := newWorld(t)
	id := w.client("a")
	old := w.open(id, "oo", 7, 1, 0)

	w.Opens.byID[stateCounter(old)].seqid = ^uint32(0)
	last := w.open(id, "oo", 7, 1, 0)
	if last.Seqid != 1 {
		t.Fatalf("seqid after 2^32-1: got %d, want 1", last.Seqid)
	}

	before := last
	before.Seqid = ^uint32(0)
	w.want("the one before", w.Opens.CheckIO(id, 7, before, AccessRead), nfsstatus.ErrOldStateID)
	w.want("the last", w.Opens.CheckIO(id, 7, last, AccessRead), nfsstatus.OK)
}

// RFC 8881 sections 8.2.3, 9.1.2 and 9.7.
func TestCheckIO(t *testing.T) {
	world := newWorld(t)
	owner := world.client("a")
	other := world.client("b")
	readOnly := world.open(owner, "ro", 7, AccessRead, 0)
	writeOnly := world.open(owner, "wo", 7, AccessWrite, 0)
	readWrite := world.open(owner, "rw", 7, AccessBoth, 0)
	lock, st := world.lockNew(owner, 7, writeOnly, "lo", LockWrite, 0, 1)
	world.want("Lock", st, nfsstatus.OK)
	denyW := world.open(other, "dw", 8, AccessRead, DenyWrite)
	world.open(other, "dr", 9, AccessWrite, DenyRead)

	zero := func(s StateID) StateID { return StateID{Seqid: 0, Other: s.Other} }
	ahead := func(s StateID) StateID { return StateID{Seqid: s.Seqid + 1, Other: s.Other} }
	forged := readWrite
	forged.Other[11] ^= 0x40

	const read, write = AccessRead, AccessWrite
	tests := []struct {
		name   string
		client ClientID
		ino    int
		sid    StateID
		access uint32
		st     nfsstatus.Status
	}{
		{"read by reader", owner, 7, readOnly, read, nfsstatus.OK},
		{"write by reader", owner, 7, readOnly, write, nfsstatus.ErrOpenMode},
		{"read by writer", owner, 7, writeOnly, read, nfsstatus.ErrOpenMode},
		{"write by writer", owner, 7, writeOnly, write, nfsstatus.OK},
		{"both", owner, 7, readWrite, read | write, nfsstatus.OK},
		{"seqid 0", owner, 7, zero(readWrite), write, nfsstatus.OK},
		{"seqid ahead", owner, 7, ahead(readWrite), write, nfsstatus.ErrBadStateID},
		{"lock stateid has the open's mode", owner, 7, lock.StateID, write, nfsstatus.OK},
		{"lock stateid beyond the open's mode", owner, 7, lock.StateID, read, nfsstatus.ErrOpenMode},
		{"another's stateid", other, 7, readWrite, read, nfsstatus.ErrBadStateID},
		{"another file's", other, 7, denyW, read, nfsstatus.ErrBadStateID},
		{"never given out", owner, 7, forged, read, nfsstatus.ErrBadStateID},
		{"anonymous", owner, 7, AnonymousStateID, read, nfsstatus.OK},
		{"anonymous write", owner, 7, AnonymousStateID, write, nfsstatus.OK},
		{"anonymous, file not open", owner, 70, AnonymousStateID, write, nfsstatus.OK},
		{"anonymous write where denied", owner, 8, AnonymousStateID, write, nfsstatus.ErrLocked},
		{"anonymous read where write is denied", owner, 8, AnonymousStateID, read, nfsstatus.OK},
		{"anonymous read where denied", owner, 9, AnonymousStateID, read, nfsstatus.ErrLocked},
		{"bypass read where denied", owner, 9, BypassStateID, read, nfsstatus.OK},
		{"bypass write where denied", owner, 8, BypassStateID, write, nfsstatus.ErrLocked},
		{"bypass write where read is denied", owner, 9, BypassStateID, write, nfsstatus.OK},
		{"current, unresolved", owner, 7, CurrentStateID, read, nfsstatus.ErrBadStateID},
		{"invalid", owner, 7, InvalidStateID, read, nfsstatus.ErrBadStateID},
	}

	for _, tt := range tests {
		if st := world.Opens.CheckIO(tt.client, inoOf(tt.ino), tt.sid, tt.access); st != tt.st {
			t.Errorf("%s: %d, want %d", tt.name, st, tt.st)
		}
	}

	newer := world.open(owner, "ro", 7, AccessRead, 0)
	world.want("an older seqid", world.Opens.CheckIO(owner, 7, readOnly, read), nfsstatus.ErrOldStateID)
	world.want("the newer", world.Opens.CheckIO(owner, 7, newer, read), nfsstatus.OK)
}

// RFC 8881 sections 18.48 and 18.38.
func TestTestAndFree(t *testing.T) {
	world := newWorld(t)
	owner := world.client("a")
	other := world.client("b")
	open := world.open(owner, "oo", 7, 3, 0)
	lock, st := world.lockNew(owner, 7, open, "lo", LockWrite, 0, 10)
	world.want("Lock", st, nfsstatus.OK)

	for _, tt := range []struct {
		name       string
		client     ClientID
		sid        StateID
		test, free nfsstatus.Status
	}{
		{"open", owner, open, nfsstatus.OK, nfsstatus.ErrLocksHeld},
		{"lock with locks", owner, lock.StateID, nfsstatus.OK, nfsstatus.ErrLocksHeld},
		{"another client's", other, open, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
		{"anonymous", owner, AnonymousStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
		{"bypass", owner, BypassStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
		{"invalid", owner, InvalidStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
	} {
		world.want("TEST "+tt.name, world.Opens.TestStateID(tt.client, tt.sid), tt.test)
		world.want("FREE "+tt.name, world.Opens.FreeStateID(world.kv, tt.client, tt.sid), tt.free)
	}

	sid, _, st := world.Opens.Unlock(world.kv, owner, 7, lock.StateID, 0, toEOF)
	world.want("Unlock", st, nfsstatus.OK)
	world.want("TEST the old seqid", world.Opens.TestStateID(owner, lock.StateID), nfsstatus.ErrOldStateID)
	world.want("FREE the old seqid", world.Opens.FreeStateID(world.kv, owner, lock.StateID), nfsstatus.ErrOldStateID)
	world.want("FREE", world.Opens.FreeStateID(world.kv, owner, sid), nfsstatus.OK)
	world.want("FREE again", world.Opens.FreeStateID(world.kv, owner, sid), nfsstatus.ErrBadStateID)
	world.check()
}
