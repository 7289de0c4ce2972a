package state

import (
	"slices"
	"strings"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// TestExchangeID goes through the cases of RFC 8881 section 18.35.4, numbered as there.
func TestExchangeID(t *testing.T) {
	other := Principal{Flavor: 1, UID: 1000}
	otherPrincipal := func(a *ExchangeArgs) { a.Principal = other }
	otherVerifier := func(a *ExchangeArgs) { a.Verifier[0] = 9 }
	newerImpl := func(a *ExchangeArgs) { a.Impl = "newer" }
	update := func(a *ExchangeArgs) { a.Update = true }
	with := func(changes ...func(*ExchangeArgs)) *ExchangeArgs {
		args := exchange("owner", 1)
		for _, change := range changes {
			change(args)
		}
		return args
	}

	// These prepare the records that the request finds.
	none := func(*world) locks.ClientID { return 0 }
	unconfirmed := func(w *world) locks.ClientID { return w.unconfirmed("owner", 1) }
	confirmed := func(w *world) locks.ClientID {
		id := w.unconfirmed("owner", 1)
		w.session(id)
		return id
	}
	idle := func(w *world) locks.ClientID { // confirmed, but without state
		id := confirmed(w)
		w.want("DestroySession", w.DestroySession(w.kv, w.clients[id].sessions[0].id), nfsstatus.OK)
		return id
	}
	restarting := func(w *world) locks.ClientID {
		confirmed(w)
		return w.unconfirmed("owner", 2)
	}

	tests := []struct {
		name   string
		before func(w *world) locks.ClientID
		args   *ExchangeArgs
		st     nfsstatus.Status
		same   bool // the previous client ID is returned
		conf   bool // CONFIRMED_R
		left   int  // records afterwards
	}{
		{"1 new owner", none, exchange("owner", 1), nfsstatus.OK, false, false, 1},
		{"2 not an update", confirmed, exchange("owner", 1), nfsstatus.OK, true, true, 1},
		{"3 collision, state", confirmed, with(otherPrincipal), nfsstatus.ErrClientInUse, false, false, 1},
		{
			"3 collision, another verifier too", confirmed, with(otherPrincipal, otherVerifier),
			nfsstatus.ErrClientInUse, false, false, 1,
		},
		{"3 collision, no state", idle, with(otherPrincipal), nfsstatus.OK, false, false, 1},
		{"4 replace unconfirmed", unconfirmed, exchange("owner", 1), nfsstatus.OK, false, false, 1},
		{
			"4 replace unconfirmed, other principal and verifier", unconfirmed, with(otherPrincipal, otherVerifier),
			nfsstatus.OK, false, false, 1,
		},
		{
			"4 replace unconfirmed beside a confirmed one", restarting, exchange("owner", 3), nfsstatus.OK, false,
			false, 2,
		},
		{"5 client restart", confirmed, exchange("owner", 2), nfsstatus.OK, false, false, 2},
		{"6 update", confirmed, with(update, newerImpl), nfsstatus.OK, true, true, 1},
		{"7 update, nothing there", none, with(update), nfsstatus.ErrNoEnt, false, false, 0},
		{"7 update, unconfirmed only", unconfirmed, with(update), nfsstatus.ErrNoEnt, false, false, 1},
		{"8 update, wrong verifier", confirmed, with(update, otherVerifier), nfsstatus.ErrNotSame, false, false, 1},
		{
			"8 comes before 9", confirmed, with(update, otherVerifier, otherPrincipal), nfsstatus.ErrNotSame, false,
			false, 1,
		},
		{"9 update, wrong principal", confirmed, with(update, otherPrincipal), nfsstatus.ErrPerm, false, false, 1},
		{"owner too long", none, exchange(strings.Repeat("x", 1025), 1), nfsstatus.ErrInval, false, false, 0},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t)
			before := tt.before(w)

			r, st := w.ExchangeID(w.kv, tt.args)
			w.want("ExchangeID", st, tt.st)
			if len(w.clients) != tt.left {
				t.Errorf("%d records, want %d", len(w.clients), tt.left)
			}

			if st == nfsstatus.OK {
				if (r.Client == before) != tt.same || r.Confirmed != tt.conf {
					t.Errorf("got %+v after client %d; want the same ID: %v, confirmed: %v",
						r, before, tt.same, tt.conf)
				}
				if c := w.clients[r.Client]; c == nil || r.Sequence != c.createSeq+1 {
					t.Errorf("got the sequence number %d, want one more than createSeq of the record %+v",
						r.Sequence, c)
				}
			}
			w.check()
		})
	}
}

func TestUpdateDescribes(t *testing.T) {
	w := newWorld(t)
	id, _ := w.client("owner")

	args := exchange("owner", 1)
	args.Update = true
	args.Impl = strings.Repeat("i", 500)
	args.Addr = "[::1]:1"
	_, st := w.ExchangeID(w.kv, args)
	w.want("ExchangeID", st, nfsstatus.OK)

	if c := w.clients[id]; c.Addr() != "[::1]:1" || len(c.impl) != maxImplBytes {
		t.Errorf("got address %q and an impl of %d bytes, want [::1]:1 and %d", c.Addr(), len(c.impl), maxImplBytes)
	}
	w.check()
}

// A restarted client's old state is dropped when, and only when, the new record is confirmed (RFC
// 8881 sections 18.35.4 item 5 and 18.36.4).
func TestClientRestart(t *testing.T) {
	world := newWorld(t)
	old, oldSession := world.client("owner")
	stay, _ := world.client("another")
	sid := world.open(old, "oo", 7, locks.AccessBoth, 0)
	world.open(old, "oo", 8, locks.AccessRead, 0)
	keep := world.open(stay, "oo", 8, locks.AccessBoth, 0)

	_, status := world.lockNew(old, 8, world.open(old, "oo", 8, locks.AccessRead, 0), "lo", locks.LockRead, 0, 10)
	world.want("Lock", status, nfsstatus.OK)
	_, status = world.lockNew(stay, 8, keep, "waiter", locks.LockWriteW, 5, 10)
	world.want("Lock of the waiter", status, nfsstatus.ErrDenied)

	id := world.unconfirmed("owner", 2)
	world.want("I/O before the confirmation", world.locks.Opens.CheckIO(old, 7, sid, locks.AccessWrite), nfsstatus.OK)
	if _, st := world.Slot(oldSession, 0); st != nfsstatus.OK {
		t.Fatalf("the old session before the confirmation: got %v, want OK", st)
	}

	// A failing CREATE_SESSION changes no record.
	_, status = world.CreateSession(world.kv, &CreateSessionArgs{
		Client:    id,
		Principal: root,
		Fore:      ChannelAttrs{MaxRequest: 1},
	})
	world.want("CreateSession too small", status, nfsstatus.ErrTooSmall)
	world.want("I/O after the failure", world.locks.Opens.CheckIO(old, 7, sid, locks.AccessWrite), nfsstatus.OK)

	r := world.session(id)
	if !slices.Equal(r.Dropped.Closed, []schema.Ino{7}) {
		t.Errorf("closed %v, want inode 7 only", r.Dropped.Closed)
	}
	if len(r.Dropped.Notify) != 1 || r.Dropped.Notify[0].Owner != "waiter" || r.Dropped.Notify[0].Handle != "fh" {
		t.Errorf("notify %v, want the waiter", r.Dropped.Notify)
	}

	if _, st := world.Slot(oldSession, 0); st != nfsstatus.ErrBadSession {
		t.Errorf("the old session after the confirmation: got %v, want BADSESSION", st)
	}
	world.want("I/O by the old client id",
		world.locks.Opens.CheckIO(old, 7, sid, locks.AccessWrite), nfsstatus.ErrBadStateID)
	_, _, status = world.BeginCreateSession(old, 2)
	world.want("CREATE_SESSION by the old client id", status, nfsstatus.ErrStaleClientID)
	if world.locks.InUse(7) || !world.locks.InUse(8) {
		t.Errorf("inodes 7 and 8 in use: got %v and %v, want false and true",
			world.locks.InUse(7), world.locks.InUse(8))
	}
	world.check()
}

func (w *world) destroyClient(id locks.ClientID) nfsstatus.Status {
	_, st := w.DestroyClientID(w.kv, id)
	return st
}

// RFC 8881 section 18.50.3.
func TestDestroyClientID(t *testing.T) {
	w := newWorld(t)
	id, s := w.client("owner")
	w.want("with a session", w.destroyClient(id), nfsstatus.ErrClientIDBusy)

	sid := w.open(id, "oo", 7, locks.AccessRead, 0)
	w.want("DestroySession", w.DestroySession(w.kv, s), nfsstatus.OK)
	w.want("DestroySession again", w.DestroySession(w.kv, s), nfsstatus.ErrBadSession)
	w.want("with an open", w.destroyClient(id), nfsstatus.ErrClientIDBusy)

	_, st := w.locks.Opens.Close(w.kv, id, 7, sid)
	w.want("Close", st, nfsstatus.OK)
	w.want("idle", w.destroyClient(id), nfsstatus.OK)
	w.want("gone", w.destroyClient(id), nfsstatus.ErrStaleClientID)

	w.want("unconfirmed", w.destroyClient(w.unconfirmed("x", 1)), nfsstatus.OK)
	if len(w.kv.m) != 2 {
		t.Errorf("%d keys left, want only the two counters", len(w.kv.m))
	}
	w.check()
}

func TestExpireClient(t *testing.T) {
	world := newWorld(t)
	expiring, _ := world.client("a")
	other, sessionB := world.client("b")
	world.open(expiring, "1", 10, locks.AccessBoth, 0)
	world.open(expiring, "2", 10, locks.AccessBoth, 0)
	world.open(expiring, "1", 5, locks.AccessBoth, locks.DenyBoth)
	openB := world.open(other, "1", 10, locks.AccessBoth, 0)

	lock, st := world.lockNew(expiring, 10, world.open(expiring, "1", 10, locks.AccessRead, 0), "lo", locks.LockWrite,
		0, toEOF)
	world.want("Lock", st, nfsstatus.OK)
	for _, owner := range []string{"x", "y"} {
		_, st = world.lockNew(other, 10, openB, owner, locks.LockWriteW, 0, 1)
		world.want("Lock by "+owner, st, nfsstatus.ErrDenied)
	}
	_, st = world.lockNew(expiring, 10, world.open(expiring, "2", 10, locks.AccessRead, 0), "own waiter",
		locks.LockWriteW, 0, 1)
	world.want("Lock of the client's own waiter", st, nfsstatus.ErrDenied)
	world.Record(world.kv, sessionB, 0, 1, 0, []byte("reply"))

	dropped, ok := world.locks.ExpireClient(world.kv, expiring)
	if !ok || !slices.Equal(dropped.Closed, []schema.Ino{5}) {
		t.Errorf("ExpireClient = %+v, %v; want only inode 5 closed, true", dropped, ok)
	}
	if len(dropped.Notify) != 1 || dropped.Notify[0].Owner != "x" {
		t.Errorf("notify %+v, want x, the first waiter", dropped.Notify)
	}
	world.want("its lock stateid", world.locks.Opens.TestStateID(expiring, lock.StateID), nfsstatus.ErrBadStateID)

	if _, ok := world.locks.ExpireClient(world.kv, expiring); ok {
		t.Error("the second ExpireClient: got true, want false")
	}
	world.check()
}

func TestClientLimit(t *testing.T) {
	w := newWorld(t, func(l *Limits) { l.Clients = 12 })
	a, _ := w.client("a")
	first := w.unconfirmed("b", 1)
	second := w.unconfirmed("c", 1)
	third := w.unconfirmed("d", 1)

	othersKept := w.clients[second] != nil && w.clients[third] != nil && w.clients[a] != nil
	if w.clients[first] != nil || !othersKept {
		t.Errorf("got the clients %+v, want a, c and d: the oldest unconfirmed record makes room", w.Clients())
	}

	w.session(second)
	w.session(third)
	_, st := w.ExchangeID(w.kv, exchange("e", 1))
	w.want("all confirmed", st, nfsstatus.ErrDelay)
	w.check()
}

func TestViews(t *testing.T) {
	w := newWorld(t)
	a, s := w.client("a")
	b, _ := w.client("b")
	ob := w.open(b, "oo", 7, locks.AccessBoth, 0)
	w.open(a, "oo", 9, locks.AccessRead, locks.DenyWrite)
	_, st := w.lockNew(b, 7, ob, "lo", locks.LockWrite, 100, toEOF)
	w.want("Lock", st, nfsstatus.OK)
	_, st = w.lockNew(b, 7, ob, "lo2", locks.LockRead, 10, 20)
	w.want("Lock", st, nfsstatus.OK)
	w.Record(w.kv, s, 3, 1, 0, []byte("0123456789"))

	got := w.Clients()
	if len(got) != 2 || got[0].ID != a || got[0].Sessions[0].ReplyBytes != 10 || got[1].Locks != 2 ||
		!got[1].Confirmed {
		t.Errorf("Clients = %+v, want a with 10 bytes of replies, then b, confirmed, with 2 locks", got)
	}

	want := []locks.LockView{
		{Client: b, Owner: "lo2", Ino: 7, Type: locks.LockRead, Offset: 10, Length: 20},
		{Client: b, Owner: "lo", Ino: 7, Type: locks.LockWrite, Offset: 100, Length: toEOF},
	}
	if got := w.locks.Locks(); !slices.Equal(got, want) {
		t.Errorf("Locks = %+v, want %+v", got, want)
	}
}

// toEOF is the length of a lock to the end of file.
const toEOF = ^uint64(0)
