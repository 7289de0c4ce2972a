package locks

import (
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

const second = int64(1e9)

// delegated returns a world in which clients have a file open for reading and hold delegations of
// it.
func delegated(t *testing.T, owners ...string) (w *world, ids []ClientID, sids []StateID) {
	t.Helper()
	w = newWorld(t)
	for _, owner := range owners {
		id := w.client(owner)
		open := w.open(id, "o", 5, AccessRead, 0)
		sid, ok := w.Delegations.Delegate(w.kv, id, 5, []byte("fh"), 100*second)
		if !ok {
			t.Fatalf("%s gets no delegation", owner)
		}
		_, st := w.Opens.Close(w.kv, id, 5, open)
		w.want("Close", st, nfsstatus.OK)
		ids = append(ids, id)
		sids = append(sids, sid)
	}
	return w, ids, sids
}

func TestDelegationEligibility(t *testing.T) {
	handle := []byte("fh")
	for _, tc := range []struct {
		name string
		do   func(w *world, id, other ClientID)
		want bool
	}{
		{"alone", func(*world, ClientID, ClientID) {}, true},
		{"with another reader", func(w *world, _, other ClientID) { w.open(other, "x", 5, AccessRead, 0) }, true},
		{"with a writer", func(w *world, _, other ClientID) { w.open(other, "x", 5, AccessWrite, 0) }, false},
		{"its own writer", func(w *world, id, _ ClientID) { w.open(id, "x", 5, AccessWrite, 0) }, false},
		{"with an open that denies writing", func(w *world, _, other ClientID) { w.open(other, "x", 5, AccessRead, DenyWrite) }, false},
		{"with a lock of NFSv3", func(w *world, _, _ ClientID) {
			_, _, st := w.V3.LockV3(w.kv, &V3Request{V3Lock: V3Lock{V3Owner: V3Owner{Addr: "10.0.0.9", Name: "ws"}, Ino: 5}})
			w.want("LockV3", st, nfsstatus.OK)
		}, false},
		{"twice", func(w *world, id, _ ClientID) { w.Delegations.Delegate(w.kv, id, 5, handle, 100*second) }, false},
		{"after a recall", func(w *world, id, other ClientID) {
			w.Delegations.Delegate(w.kv, id, 5, handle, 100*second)
			w.Delegations.BreakDelegations(w.kv, other, 5, 100*second)
			w.Delegations.ReturnDelegation(w.kv, id, 5, w.Delegations.Recalls()[0].StateID)
		}, false},
		{"long after a recall", func(w *world, id, other ClientID) {
			w.Delegations.Delegate(w.kv, id, 5, handle, 100*second)
			w.Delegations.BreakDelegations(w.kv, other, 5, 40*second)
			w.Delegations.ReturnDelegation(w.kv, id, 5, w.Delegations.Recalls()[0].StateID)
		}, true},
		{"after it was late", func(w *world, id, other ClientID) {
			w.Delegations.Delegate(w.kv, id, 5, handle, 40*second)
			w.Delegations.BreakDelegations(w.kv, other, 5, 40*second)
			w.Delegations.MarkOverdue(w.kv, w.delegationOf(id))
			w.Delegations.BreakDelegations(w.kv, other, 5, 40*second)
			w.want("FreeStateID", w.Opens.FreeStateID(w.kv, id, w.Delegations.Recalls()[0].StateID), nfsstatus.OK)
		}, false},
		{"with too many", func(w *world, _, _ ClientID) { w.limits.DelegationsPerClient = 0 }, false},
		{"with half of the budget taken", func(w *world, _, _ ClientID) { w.Budget.Set(w.kv, uint64(w.Budget.bytes*2)) }, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t)
			id := w.client("a")
			other := w.client("b")
			w.open(id, "o", 5, AccessRead, 0)
			tc.do(w, id, other)
			if _, ok := w.Delegations.Delegate(w.kv, id, 5, handle, 100*second); ok != tc.want {
				t.Errorf("given: %v, want %v", ok, tc.want)
			}
			w.check()
		})
	}
}

func TestRecall(t *testing.T) {
	w, ids, sids := delegated(t, "a", "b")
	if out, _ := w.Delegations.BreakDelegations(w.kv, 0, 6, 100*second); out {
		t.Error("a file without delegations is disturbed")
	}
	if out, _ := w.Delegations.BreakDelegations(w.kv, ids[0], 5, 100*second); !out || len(w.Delegations.Recalls()) != 1 || !w.Delegations.TakeRecalling() || w.Delegations.TakeRecalling() {
		t.Errorf("a's change: out %v, recalls %v, want b's", out, w.Delegations.Recalls())
	}
	if out, _ := w.Delegations.BreakDelegations(w.kv, 0, 5, 101*second); !out || len(w.Delegations.Recalls()) != 2 {
		t.Errorf("change by an unknown client: out %v, recalls %v, want both", out, w.Delegations.Recalls())
	}
	w.check()
	for i, id := range ids {
		_, st := w.Delegations.ReturnDelegation(w.kv, ids[1-i], 5, sids[i])
		w.want("GiveBack of another's", st, nfsstatus.ErrBadStateID)
		_, st = w.Delegations.ReturnDelegation(w.kv, id, 6, sids[i])
		w.want("GiveBack for another file", st, nfsstatus.ErrBadStateID)
		d, st := w.Delegations.ReturnDelegation(w.kv, id, 5, sids[i])
		w.want("GiveBack", st, nfsstatus.OK)
		if closed := len(d.Closed) == 1; closed != (i == 1) {
			t.Errorf("return %d: the file is let go: %v", i, closed)
		}
		_, st = w.Delegations.ReturnDelegation(w.kv, id, 5, sids[i])
		w.want("GiveBack again", st, nfsstatus.ErrBadStateID)
	}
	if out, _ := w.Delegations.BreakDelegations(w.kv, 0, 5, 102*second); out || w.InUse(5) {
		t.Error("something is left of the delegations")
	}
	w.check()
}

func TestRevocation(t *testing.T) {
	w, ids, sids := delegated(t, "a", "b")
	w.Delegations.MarkOverdue(w.kv, w.delegationOf(ids[0])) // it is not recalled yet
	w.want("TestStateID", w.Opens.TestStateID(ids[0], sids[0]), nfsstatus.OK)
	w.want("FreeStateID", w.Opens.FreeStateID(w.kv, ids[0], sids[0]), nfsstatus.ErrLocksHeld)
	w.want("read", w.Opens.CheckIO(ids[0], 5, sids[0], AccessRead), nfsstatus.OK)
	w.want("write", w.Opens.CheckIO(ids[0], 5, sids[0], AccessWrite), nfsstatus.ErrOpenMode)
	w.Delegations.BreakDelegations(w.kv, 0, 5, 100*second)
	for i, r := range w.Delegations.Recalls() {
		w.Delegations.MarkOverdue(w.kv, r.ID)
		if _, d := w.Delegations.BreakDelegations(w.kv, 0, 5, 100*second); len(d.Closed) != i {
			t.Errorf("revoking %d lets go of %v", i, d.Closed)
		}
	}
	w.check()
	if out, _ := w.Delegations.BreakDelegations(w.kv, 0, 5, 101*second); out {
		t.Error("a revoked delegation is in the way")
	}
	w.want("TestStateID", w.Opens.TestStateID(ids[0], sids[0]), nfsstatus.ErrDelegRevoked)
	w.want("read", w.Opens.CheckIO(ids[0], 5, sids[0], AccessRead), nfsstatus.ErrDelegRevoked)
	_, st := w.Delegations.ReturnDelegation(w.kv, ids[0], 5, sids[0])
	w.want("GiveBack", st, nfsstatus.ErrDelegRevoked)
	if w.Delegations.StatusFlags(ids[0]) != StatusRevoked {
		t.Error("the client is not told")
	}
	w.want("FreeStateID", w.Opens.FreeStateID(w.kv, ids[0], sids[0]), nfsstatus.OK)
	w.Delegations.ForgetRevoked(w.kv, w.Delegations.Recalls()[0].ID)
	if w.Delegations.StatusFlags(ids[0]) != 0 || w.Delegations.StatusFlags(ids[1]) != 0 || len(w.Delegations.byID) != 0 {
		t.Error("it is remembered after the client has said that it knows")
	}
	w.check()
}

// If a client fails to return one delegation, all its delegations are recalled, so that other
// clients wait only once.
func TestLateClientReturnsAll(t *testing.T) {
	w := newWorld(t)
	id := w.client("a")
	for ino := range schema.Ino(3) {
		w.open(id, "o", ino, AccessRead, 0)
		if _, ok := w.Delegations.Delegate(w.kv, id, ino, []byte("fh"), 100*second); !ok {
			t.Fatal("no delegation is given")
		}
	}
	w.Delegations.BreakDelegations(w.kv, 0, 1, 100*second)
	w.Delegations.TakeRecalling()
	w.Delegations.MarkOverdue(w.kv, w.Delegations.Recalls()[0].ID)
	w.Delegations.BreakDelegations(w.kv, 0, 1, 160*second)
	if got := w.Delegations.Recalls(); len(got) != 3 || !w.Delegations.TakeRecalling() {
		t.Errorf("recalls are %+v, want all", got)
	}
	w.check()
}

// A holder that returns after an outage gets the full time again to answer its recalls.
func TestReturningHolderIsNotOverdue(t *testing.T) {
	w, ids, sids := delegated(t, "a")
	w.Delegations.Recall(w.kv, w.delegationOf(ids[0]))
	w.Delegations.MarkOverdue(w.kv, w.delegationOf(ids[0]))
	w.Lapse(w.kv, ids[0], 100*second)
	w.Delegations.TakeRecalling()
	w.Reinstate(w.kv, ids[0])
	if !w.Delegations.TakeRecalling() {
		t.Error("the recall is not repeated")
	}
	w.Delegations.BreakDelegations(w.kv, 0, 5, 101*second)
	w.want("TestStateID", w.Opens.TestStateID(ids[0], sids[0]), nfsstatus.OK)
	w.check()
}

// delegationOf returns the ID of a client's only delegation.
func (w *world) delegationOf(id ClientID) uint64 {
	for n := range w.index.clients[id].delegations {
		return n
	}
	return 0
}

// A courtesy client cannot receive recalls, and a holder whose lease expires during a recall stops
// blocking other clients.
func TestCourtesyClientsLoseDelegations(t *testing.T) {
	w, ids, sids := delegated(t, "a", "b")
	w.Lapse(w.kv, ids[0], 100*second)
	w.want("a's uncontended delegation", w.Opens.TestStateID(ids[0], sids[0]), nfsstatus.OK)
	if out, _ := w.Delegations.BreakDelegations(w.kv, ids[1], 5, 100*second); out {
		t.Error("a courtesy client's delegation is waited for")
	}
	w.want("a's", w.Opens.TestStateID(ids[0], sids[0]), nfsstatus.ErrDelegRevoked)
	if out, _ := w.Delegations.BreakDelegations(w.kv, 0, 5, 100*second); !out {
		t.Error("b's is not waited for")
	}
	w.Lapse(w.kv, ids[1], 100*second)
	_, d := w.Delegations.BreakDelegations(w.kv, 0, 5, 100*second)
	w.want("b's", w.Opens.TestStateID(ids[1], sids[1]), nfsstatus.ErrDelegRevoked)
	if len(d.Closed) != 1 {
		t.Error("the file is not let go")
	}
	w.check()
}

// A machine that ignores recalls cannot block other clients again under a different name.
func TestOverdueAddress(t *testing.T) {
	w := newWorld(t)
	delegate := func(id ClientID, ino schema.Ino, now int64) bool {
		w.open(id, "o", ino, AccessRead, 0)
		_, ok := w.Delegations.Delegate(w.kv, id, ino, []byte("fh"), now)
		return ok
	}
	a := w.client("a")
	b := w.client("b")
	if !delegate(a, 5, 100*second) || !delegate(b, 6, 100*second) {
		t.Fatal("no delegation is given")
	}
	w.Delegations.BreakDelegations(w.kv, 0, 5, 100*second)
	w.Delegations.MarkOverdue(w.kv, w.Delegations.Recalls()[0].ID)
	w.Delegations.BreakDelegations(w.kv, 0, 5, 160*second)
	if n := len(w.Delegations.Recalls()); n != 2 {
		t.Errorf("%d delegations are recalled or revoked, want b's, too", n)
	}
	w.check()
	c := w.client("c")
	if delegate(c, 7, 161*second) {
		t.Error("a new name gets a delegation")
	}
	if !delegate(c, 8, 160*second+overduePenalty) {
		t.Error("the address gets none for ever")
	}
	w.check()
}

func TestRecentRecallsAreBounded(t *testing.T) {
	w := newWorld(t)
	for i := range int64(2 * maxRecentRecalls) {
		w.Delegations.recordRecall(w.kv, schema.Ino(i+1), i)
	}
	if len(w.Delegations.recentRecalls) != maxRecentRecalls || w.Delegations.recentRecalls[maxRecentRecalls] != 0 || w.Delegations.recentRecalls[maxRecentRecalls+1] == 0 {
		t.Errorf("%d files are remembered, not the latest %d", len(w.Delegations.recentRecalls), maxRecentRecalls)
	}
	w.check()
}
