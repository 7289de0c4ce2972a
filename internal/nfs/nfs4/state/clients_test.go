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
	with := func(change func(*ExchangeArgs)) *ExchangeArgs {
		a := exchange("owner", 1)
		change(a)
		return a
	}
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
	tests := []struct {
		name   string
		before func(w *world) locks.ClientID
		args   *ExchangeArgs
		st     nfsstatus.Status
		same   bool // the previous client ID is returned
		conf   bool // CONFIRMED_R
		left   int  // records afterwards
	}{
		{"1 new owner", func(*world) locks.ClientID { return 0 }, exchange("owner", 1), nfsstatus.OK, false, false, 1},
		{"2 not an update", confirmed, exchange("owner", 1), nfsstatus.OK, true, true, 1},
		{"3 collision, state", confirmed, with(func(a *ExchangeArgs) { a.Principal = other }), nfsstatus.ErrClientInUse, false, false, 1},
		{"3 collision, another verifier too", confirmed, with(func(a *ExchangeArgs) { a.Principal = other; a.Verifier[0] = 9 }), nfsstatus.ErrClientInUse, false, false, 1},
		{"3 collision, no state", idle, with(func(a *ExchangeArgs) { a.Principal = other }), nfsstatus.OK, false, false, 1},
		{"4 replace unconfirmed", func(w *world) locks.ClientID { return w.unconfirmed("owner", 1) }, exchange("owner", 1), nfsstatus.OK, false, false, 1},
		{"4 replace unconfirmed, other principal and verifier", func(w *world) locks.ClientID { return w.unconfirmed("owner", 1) },
			with(func(a *ExchangeArgs) { a.Principal = other; a.Verifier[0] = 9 }), nfsstatus.OK, false, false, 1},
		{"4 replace unconfirmed beside a confirmed one", func(w *world) locks.ClientID { confirmed(w); return w.unconfirmed("owner", 2) },
			exchange("owner", 3), nfsstatus.OK, false, false, 2},
		{"5 client restart", confirmed, exchange("owner", 2), nfsstatus.OK, false, false, 2},
		{"6 update", confirmed, with(func(a *ExchangeArgs) { a.Update = true; a.Impl = "newer" }), nfsstatus.OK, true, true, 1},
		{"7 update, nothing there", func(*world) locks.ClientID { return 0 }, with(func(a *ExchangeArgs) { a.Update = true }), nfsstatus.ErrNoEnt, false, false, 0},
		{"7 update, unconfirmed only", func(w *world) locks.ClientID { return w.unconfirmed("owner", 1) },
			with(func(a *ExchangeArgs) { a.Update = true }), nfsstatus.ErrNoEnt, false, false, 1},
		{"8 update, wrong verifier", confirmed, with(func(a *ExchangeArgs) { a.Update = true; a.Verifier[0] = 9 }), nfsstatus.ErrNotSame, false, false, 1},
		{"8 comes before 9", confirmed, with(func(a *ExchangeArgs) { a.Update = true; a.Verifier[0] = 9; a.Principal = other }), nfsstatus.ErrNotSame, false, false, 1},
		{"9 update, wrong principal", confirmed, with(func(a *ExchangeArgs) { a.Update = true; a.Principal = other }), nfsstatus.ErrPerm, false, false, 1},
		{"owner too long", func(*world) locks.ClientID { return 0 }, exchange(strings.Repeat("x", 1025), 1), nfsstatus.ErrInval, false, false, 0},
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
					t.Errorf("got %+v, before %x", r, before)
				}
				if c := w.clients[r.Client]; c == nil || r.Sequence != c.createSeq+1 {
					t.Errorf("sequence %d does not continue the record's", r.Sequence)
				}
			}
			w.check()
		})
	}
}

func TestUpdateDescribes(t *testing.T) {
	w := newWorld(t)
	id, _ := w.client("owner")
	a := exchange("owner", 1)
	a.Update, a.Impl, a.Addr = true, strings.Repeat("i", 500), "[::1]:1"
	_, st := w.ExchangeID(w.kv, a)
	w.want("ExchangeID", st, nfsstatus.OK)
	if c := w.clients[id]; c.Addr() != "[::1]:1" || len(c.impl) != maxImplBytes {
		t.Errorf("addr %q, impl of %d bytes", c.Addr(), len(c.impl))
	}
	w.check()
}

// A restarted client's old state is dropped when, and only when, the new record is confirmed (RFC
// 8881 sections 18.35.4 item 5 and 18.36.4).
func TestClientRestart(t *testing.T) {
	w := newWorld(t)
	old, oldSession := w.client("owner")
	stay, _ := w.client("another")
	sid := w.open(old, "oo", 7, locks.AccessBoth, 0)
	w.open(old, "oo", 8, locks.AccessRead, 0)
	keep := w.open(stay, "oo", 8, locks.AccessBoth, 0)
	_, st := w.lockNew(old, 8, w.open(old, "oo", 8, locks.AccessRead, 0), "lo", locks.LockRead, 0, 10)
	w.want("Lock", st, nfsstatus.OK)
	_, st = w.lockNew(stay, 8, keep, "waiter", locks.LockWriteW, 5, 10)
	w.want("Lock of the waiter", st, nfsstatus.ErrDenied)

	id := w.unconfirmed("owner", 2)
	w.want("I/O before the confirmation", w.locks.Opens.CheckIO(old, 7, sid, locks.AccessWrite), nfsstatus.OK)
	if _, st := w.Slot(oldSession, 0); st != nfsstatus.OK {
		t.Fatalf("the old session is gone too early: %d", st)
	}
	// A failing CREATE_SESSION changes no record.
	_, st = w.CreateSession(w.kv, &CreateSessionArgs{Client: id, Principal: root, Fore: ChannelAttrs{MaxRequest: 1}})
	w.want("CreateSession too small", st, nfsstatus.ErrTooSmall)
	w.want("I/O after the failure", w.locks.Opens.CheckIO(old, 7, sid, locks.AccessWrite), nfsstatus.OK)

	r := w.session(id)
	if !slices.Equal(r.Dropped.Closed, []schema.Ino{7}) {
		t.Errorf("closed %v, want inode 7 only", r.Dropped.Closed)
	}
	if len(r.Dropped.Notify) != 1 || r.Dropped.Notify[0].Owner != "waiter" || r.Dropped.Notify[0].Handle != "fh" {
		t.Errorf("notify %v, want the waiter", r.Dropped.Notify)
	}
	if _, st := w.Slot(oldSession, 0); st != nfsstatus.ErrBadSession {
		t.Errorf("the old session is still there: %d", st)
	}
	w.want("I/O by the old client id", w.locks.Opens.CheckIO(old, 7, sid, locks.AccessWrite), nfsstatus.ErrBadStateID)
	_, _, st = w.BeginCreateSession(old, 2)
	w.want("CREATE_SESSION by the old client id", st, nfsstatus.ErrStaleClientID)
	if w.locks.InUse(7) || !w.locks.InUse(8) {
		t.Error("inode 7 should be free and 8 in use")
	}
	w.check()
}

// RFC 8881 section 18.50.3.
func (w *world) destroyClient(id locks.ClientID) nfsstatus.Status {
	_, st := w.DestroyClientID(w.kv, id)
	return st
}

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
	w := newWorld(t)
	a, _ := w.client("a")
	b, sb := w.client("b")
	w.open(a, "1", 10, locks.AccessBoth, 0)
	w.open(a, "2", 10, locks.AccessBoth, 0)
	w.open(a, "1", 5, locks.AccessBoth, locks.DenyBoth)
	bo := w.open(b, "1", 10, locks.AccessBoth, 0)
	l, st := w.lockNew(a, 10, w.open(a, "1", 10, locks.AccessRead, 0), "lo", locks.LockWrite, 0, toEOF)
	w.want("Lock", st, nfsstatus.OK)
	for _, owner := range []string{"x", "y"} {
		_, st = w.lockNew(b, 10, bo, owner, locks.LockWriteW, 0, 1)
		w.want("Lock by "+owner, st, nfsstatus.ErrDenied)
	}
	_, st = w.lockNew(a, 10, w.open(a, "2", 10, locks.AccessRead, 0), "own waiter", locks.LockWriteW, 0, 1)
	w.want("Lock of the client's own waiter", st, nfsstatus.ErrDenied)
	w.Record(w.kv, sb, 0, 1, 0, []byte("reply"))

	d, ok := w.locks.ExpireClient(w.kv, a)
	if !ok || !slices.Equal(d.Closed, []schema.Ino{5}) {
		t.Errorf("ExpireClient = %+v, %v", d, ok)
	}
	if len(d.Notify) != 1 || d.Notify[0].Owner != "x" {
		t.Errorf("notify %+v, want x, the first waiter", d.Notify)
	}
	w.want("its lock stateid", w.locks.Opens.TestStateID(a, l.StateID), nfsstatus.ErrBadStateID)
	if _, ok := w.locks.ExpireClient(w.kv, a); ok {
		t.Error("expired twice")
	}
	w.check()
}

func TestClientLimit(t *testing.T) {
	w := newWorld(t, func(l *Limits) { l.Clients = 12 })
	a, _ := w.client("a")
	first := w.unconfirmed("b", 1)
	second := w.unconfirmed("c", 1)
	third := w.unconfirmed("d", 1)
	if w.clients[first] != nil || w.clients[second] == nil || w.clients[third] == nil || w.clients[a] == nil {
		t.Error("want the oldest unconfirmed record to make room")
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
	if got := w.Clients(); len(got) != 2 || got[0].ID != a || got[0].Sessions[0].ReplyBytes != 10 || got[1].Locks != 2 || !got[1].Confirmed {
		t.Errorf("Clients = %+v", got)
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
