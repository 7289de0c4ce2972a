package locks

import (
	"strings"
	"testing"

	"holdfast/internal/wire/nfsstatus"
)

// RFC 8881 section 9.7: share reservations between owners, of one client or of two.
func TestShareReservations(t *testing.T) {
	const r, w, b = AccessRead, AccessWrite, AccessBoth
	tests := []struct {
		access, deny uint32 // held
		wantA, wantD uint32 // asked for
		st           nfsstatus.Status
	}{
		{r, 0, r, 0, nfsstatus.OK},
		{b, 0, b, 0, nfsstatus.OK},
		{r, DenyWrite, r, 0, nfsstatus.OK},
		{r, DenyWrite, w, 0, nfsstatus.ErrShareDenied},
		{r, DenyWrite, b, 0, nfsstatus.ErrShareDenied},
		{r, DenyRead, r, 0, nfsstatus.ErrShareDenied},
		{r, DenyRead, w, 0, nfsstatus.OK},
		{w, 0, r, DenyWrite, nfsstatus.ErrShareDenied},
		{w, 0, r, DenyRead, nfsstatus.OK},
		{b, 0, r, DenyBoth, nfsstatus.ErrShareDenied},
		{r, DenyBoth, r, 0, nfsstatus.ErrShareDenied},
		{r, DenyWrite, r, DenyWrite, nfsstatus.OK},
		{b, DenyBoth, b, DenyBoth, nfsstatus.ErrShareDenied},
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
	w := newWorld(t, func(l *Limits) { l.OpensPerClient = 2 })
	id := w.client("a")
	for _, tt := range []struct {
		name string
		args OpenArgs
		st   nfsstatus.Status
	}{
		{"no access", OpenArgs{Client: id, Ino: 7}, nfsstatus.ErrInval},
		{"access beyond", OpenArgs{Client: id, Ino: 7, Access: 4}, nfsstatus.ErrInval},
		{"deny beyond", OpenArgs{Client: id, Ino: 7, Access: 1, Deny: 4}, nfsstatus.ErrInval},
		{"long owner", OpenArgs{Client: id, Ino: 7, Access: 1, Owner: []byte(strings.Repeat("x", 1025))}, nfsstatus.ErrInval},
		{"no client", OpenArgs{Client: 1, Ino: 7, Access: 1}, nfsstatus.ErrStaleClientID},
		{"empty owner", OpenArgs{Client: id, Ino: 7, Access: 1}, nfsstatus.OK},
		{"the limit's last", OpenArgs{Client: id, Ino: 8, Access: 1}, nfsstatus.OK},
		{"beyond the limit", OpenArgs{Client: id, Ino: 9, Access: 1}, nfsstatus.ErrNoSpace},
		{"an upgrade at the limit", OpenArgs{Client: id, Ino: 8, Access: 2}, nfsstatus.OK},
	} {
		_, st := w.Opens.Open(w.kv, &tt.args)
		w.want(tt.name, st, tt.st)
	}
	if w.InUse(9) || !w.InUse(8) {
		t.Error("InUse is wrong")
	}
	w.check()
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
			w := newWorld(t)
			id := w.client("a")
			var sid StateID
			var access uint32
			for i, s := range tt.opens {
				sid = w.open(id, "oo", 7, s.access, s.deny)
				access |= s.access
				if sid.Seqid != uint32(i+1) {
					t.Errorf("open %d has seqid %d", i, sid.Seqid)
				}
			}
			if got, st := w.OpenAccess(id, 7, sid); got != access || st != nfsstatus.OK {
				t.Errorf("access %d, %d, want %d", got, st, access)
			}
			next, st := w.Opens.Downgrade(w.kv, id, 7, sid, tt.to.access, tt.to.deny)
			w.want("Downgrade", st, tt.st)
			w.check()
			if st != nfsstatus.OK {
				return
			}
			if next.Seqid != sid.Seqid+1 || next.Other != sid.Other {
				t.Errorf("stateid %v after %v", next, sid)
			}
			if got, _ := w.OpenAccess(id, 7, next); got != tt.to.access {
				t.Errorf("access %d, want %d", got, tt.to.access)
			}
			_, st = w.Opens.Downgrade(w.kv, id, 7, next, tt.then.access, tt.then.deny)
			w.want("second Downgrade", st, tt.st2)
			w.check()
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
	w := newWorld(t)
	a := w.client("a")
	b := w.client("b")
	sa := w.open(a, "oo", 7, 3, 0)
	sb := w.open(b, "oo", 7, 3, 0)
	lock, st := w.lockNew(a, 7, sa, "lo", LockWrite, 0, 10)
	w.want("Lock", st, nfsstatus.OK)
	_, st = w.lockNew(b, 7, sb, "wants", LockReadW, 0, 5)
	w.want("Lock by b", st, nfsstatus.ErrDenied)
	_, st = w.Opens.Close(w.kv, a, 7, lock.StateID)
	w.want("Close of a lock stateid", st, nfsstatus.ErrBadStateID)
	_, st = w.Opens.Close(w.kv, b, 7, sa)
	w.want("Close by another client", st, nfsstatus.ErrBadStateID)
	_, st = w.Opens.Close(w.kv, a, 8, sa)
	w.want("Close of another file", st, nfsstatus.ErrBadStateID)
	r, st := w.Opens.Close(w.kv, a, 7, sa)
	w.want("Close", st, nfsstatus.OK)
	if r.StateID != InvalidStateID || r.LastClose || len(r.Notify) != 1 || r.Notify[0].Client != b || r.Notify[0].Owner != "wants" {
		t.Errorf("Close = %+v", r)
	}
	w.want("the lock stateid after its open", w.Opens.TestStateID(a, lock.StateID), nfsstatus.ErrBadStateID)
	_, st = w.Opens.Close(w.kv, a, 7, sa)
	w.want("Close again", st, nfsstatus.ErrBadStateID)
	if r, _ := w.Opens.Close(w.kv, b, 7, sb); !r.LastClose || w.InUse(7) {
		t.Error("the last close was not noticed")
	}
	w.check()
}

// RFC 8881 section 8.2.2.
func TestCompareSeqid(t *testing.T) {
	for _, tt := range []struct {
		presented, current uint32
		want               nfsstatus.Status
	}{
		{0, 1, nfsstatus.OK}, {0, ^uint32(0), nfsstatus.OK}, {5, 5, nfsstatus.OK}, {4, 5, nfsstatus.ErrOldStateID}, {6, 5, nfsstatus.ErrBadStateID},
		{^uint32(0), 1, nfsstatus.ErrOldStateID}, {1, ^uint32(0), nfsstatus.ErrBadStateID}, {2, ^uint32(0) - 3, nfsstatus.ErrBadStateID}, {^uint32(0) - 3, 2, nfsstatus.ErrOldStateID},
	} {
		if got := compareSeqid(tt.presented, tt.current); got != tt.want {
			t.Errorf("compareSeqid(%d, %d) = %d, want %d", tt.presented, tt.current, got, tt.want)
		}
	}
	if nextSeqid(^uint32(0)) != 1 || nextSeqid(1) != 2 {
		t.Error("nextSeqid does not skip zero")
	}
}

func TestStateIDWraparound(t *testing.T) {
	w := newWorld(t)
	id := w.client("a")
	old := w.open(id, "oo", 7, 1, 0)
	w.Opens.byID[stateCounter(old)].seqid = ^uint32(0)
	last := w.open(id, "oo", 7, 1, 0)
	if last.Seqid != 1 {
		t.Fatalf("seqid %d after 2^32-1", last.Seqid)
	}
	before := last
	before.Seqid = ^uint32(0)
	w.want("the one before", w.Opens.CheckIO(id, 7, before, AccessRead), nfsstatus.ErrOldStateID)
	w.want("the last", w.Opens.CheckIO(id, 7, last, AccessRead), nfsstatus.OK)
}

// RFC 8881 sections 8.2.3, 9.1.2 and 9.7.
func TestCheckIO(t *testing.T) {
	w := newWorld(t)
	a := w.client("a")
	b := w.client("b")
	ro := w.open(a, "ro", 7, AccessRead, 0)
	wo := w.open(a, "wo", 7, AccessWrite, 0)
	rw := w.open(a, "rw", 7, AccessBoth, 0)
	lock, st := w.lockNew(a, 7, wo, "lo", LockWrite, 0, 1)
	w.want("Lock", st, nfsstatus.OK)
	denyW := w.open(b, "dw", 8, AccessRead, DenyWrite)
	w.open(b, "dr", 9, AccessWrite, DenyRead)
	zero := func(s StateID) StateID { s.Seqid = 0; return s }
	ahead := func(s StateID) StateID { s.Seqid++; return s }
	forged := rw
	forged.Other[11] ^= 0x40
	const r, wr = AccessRead, AccessWrite
	tests := []struct {
		name   string
		client ClientID
		ino    int
		sid    StateID
		access uint32
		st     nfsstatus.Status
	}{
		{"read by reader", a, 7, ro, r, nfsstatus.OK},
		{"write by reader", a, 7, ro, wr, nfsstatus.ErrOpenMode},
		{"read by writer", a, 7, wo, r, nfsstatus.ErrOpenMode},
		{"write by writer", a, 7, wo, wr, nfsstatus.OK},
		{"both", a, 7, rw, r | wr, nfsstatus.OK},
		{"seqid 0", a, 7, zero(rw), wr, nfsstatus.OK},
		{"seqid ahead", a, 7, ahead(rw), wr, nfsstatus.ErrBadStateID},
		{"lock stateid has the open's mode", a, 7, lock.StateID, wr, nfsstatus.OK},
		{"lock stateid beyond the open's mode", a, 7, lock.StateID, r, nfsstatus.ErrOpenMode},
		{"another's stateid", b, 7, rw, r, nfsstatus.ErrBadStateID},
		{"another file's", b, 7, denyW, r, nfsstatus.ErrBadStateID},
		{"never given out", a, 7, forged, r, nfsstatus.ErrBadStateID},
		{"anonymous", a, 7, AnonymousStateID, r, nfsstatus.OK},
		{"anonymous write", a, 7, AnonymousStateID, wr, nfsstatus.OK},
		{"anonymous, file not open", a, 70, AnonymousStateID, wr, nfsstatus.OK},
		{"anonymous write where denied", a, 8, AnonymousStateID, wr, nfsstatus.ErrLocked},
		{"anonymous read where write is denied", a, 8, AnonymousStateID, r, nfsstatus.OK},
		{"anonymous read where denied", a, 9, AnonymousStateID, r, nfsstatus.ErrLocked},
		{"bypass read where denied", a, 9, BypassStateID, r, nfsstatus.OK},
		{"bypass write where denied", a, 8, BypassStateID, wr, nfsstatus.ErrLocked},
		{"bypass write where read is denied", a, 9, BypassStateID, wr, nfsstatus.OK},
		{"current, unresolved", a, 7, CurrentStateID, r, nfsstatus.ErrBadStateID},
		{"invalid", a, 7, InvalidStateID, r, nfsstatus.ErrBadStateID},
	}
	for _, tt := range tests {
		if st := w.Opens.CheckIO(tt.client, inoOf(tt.ino), tt.sid, tt.access); st != tt.st {
			t.Errorf("%s: %d, want %d", tt.name, st, tt.st)
		}
	}
	newer := w.open(a, "ro", 7, AccessRead, 0)
	w.want("an older seqid", w.Opens.CheckIO(a, 7, ro, r), nfsstatus.ErrOldStateID)
	w.want("the newer", w.Opens.CheckIO(a, 7, newer, r), nfsstatus.OK)
}

// RFC 8881 sections 18.48 and 18.38.
func TestTestAndFree(t *testing.T) {
	w := newWorld(t)
	a := w.client("a")
	b := w.client("b")
	o := w.open(a, "oo", 7, 3, 0)
	l, st := w.lockNew(a, 7, o, "lo", LockWrite, 0, 10)
	w.want("Lock", st, nfsstatus.OK)
	for _, tt := range []struct {
		name       string
		client     ClientID
		sid        StateID
		test, free nfsstatus.Status
	}{
		{"open", a, o, nfsstatus.OK, nfsstatus.ErrLocksHeld},
		{"lock with locks", a, l.StateID, nfsstatus.OK, nfsstatus.ErrLocksHeld},
		{"another client's", b, o, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
		{"anonymous", a, AnonymousStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
		{"bypass", a, BypassStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
		{"invalid", a, InvalidStateID, nfsstatus.ErrBadStateID, nfsstatus.ErrBadStateID},
	} {
		w.want("TEST "+tt.name, w.Opens.TestStateID(tt.client, tt.sid), tt.test)
		w.want("FREE "+tt.name, w.Opens.FreeStateID(w.kv, tt.client, tt.sid), tt.free)
	}
	sid, _, st := w.Opens.Unlock(w.kv, a, 7, l.StateID, 0, toEOF)
	w.want("Unlock", st, nfsstatus.OK)
	w.want("TEST the old seqid", w.Opens.TestStateID(a, l.StateID), nfsstatus.ErrOldStateID)
	w.want("FREE the old seqid", w.Opens.FreeStateID(w.kv, a, l.StateID), nfsstatus.ErrOldStateID)
	w.want("FREE", w.Opens.FreeStateID(w.kv, a, sid), nfsstatus.OK)
	w.want("FREE again", w.Opens.FreeStateID(w.kv, a, sid), nfsstatus.ErrBadStateID)
	w.check()
}
