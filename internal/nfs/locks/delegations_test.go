package locks

import (
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// anyTerms are the terms of the delegations in these tests.
const anyTerms Terms = 1

const second = int64(1e9)

// delegated returns a world in which clients hold delegations of inode 5, which they have opened
// for reading and closed again.
func delegated(t *testing.T, owners ...string) (table *world, ids []ClientID, sids []StateID) {
	t.Helper()
	table = newWorld(t)
	for _, owner := range owners {
		id := table.client(owner)
		open := table.open(id, "o", 5, AccessRead, 0)
		sid, ok := table.Delegations.Delegate(table.kv, id, 5, []byte("fh"), anyTerms, 100*second)
		if !ok {
			t.Fatalf("%s gets no delegation, want one", owner)
		}

		_, st := table.Opens.Close(table.kv, id, 5, open)
		table.want("Close", st, nfsstatus.OK)
		ids = append(ids, id)
		sids = append(sids, sid)
	}
	return table, ids, sids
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
		{
			"with an open that denies writing",
			func(w *world, _, other ClientID) { w.open(other, "x", 5, AccessRead, DenyWrite) },
			false,
		},
		{"with a lock of NFSv3", func(w *world, _, _ ClientID) {
			_, _, st := w.V3.LockV3(w.kv, &V3Request{
				V3Lock: V3Lock{V3Owner: V3Owner{Addr: "10.0.0.9", Name: "ws"}, Ino: 5},
			})
			w.want("LockV3", st, nfsstatus.OK)
		}, false},
		{"twice", func(w *world, id, _ ClientID) {
			w.Delegations.Delegate(w.kv, id, 5, handle, anyTerms, 100*second)
		}, false},
		{"after a recall", func(w *world, id, other ClientID) {
			w.Delegations.Delegate(w.kv, id, 5, handle, anyTerms, 100*second)
			w.Delegations.BreakDelegations(w.kv, other, 5, 100*second)
			_, _ = w.Delegations.ReturnDelegation(w.kv, id, 5, w.Delegations.Recalls()[0].StateID)
		}, false},
		{"long after a recall", func(w *world, id, other ClientID) {
			w.Delegations.Delegate(w.kv, id, 5, handle, anyTerms, 100*second)
			w.Delegations.BreakDelegations(w.kv, other, 5, 40*second)
			_, _ = w.Delegations.ReturnDelegation(w.kv, id, 5, w.Delegations.Recalls()[0].StateID)
		}, true},
		{"after it was late", func(w *world, id, other ClientID) {
			w.Delegations.Delegate(w.kv, id, 5, handle, anyTerms, 40*second)
			w.Delegations.BreakDelegations(w.kv, other, 5, 40*second)
			w.Delegations.MarkOverdue(w.kv, w.delegationOf(id))
			w.Delegations.BreakDelegations(w.kv, other, 5, 40*second)
			w.want("FreeStateID", w.Opens.FreeStateID(w.kv, id, w.Delegations.Recalls()[0].StateID), nfsstatus.OK)
		}, false},
		{"with too many", func(w *world, _, _ ClientID) { w.limits.DelegationsPerClient = 0 }, false},
		{
			"with half of the budget taken",
			func(w *world, _, _ ClientID) { w.Budget.Set(w.kv, uint64(w.Budget.usedBytes*2)) },
			false,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t)
			id := w.client("a")
			other := w.client("b")
			w.open(id, "o", 5, AccessRead, 0)

			tc.do(w, id, other)
			if _, ok := w.Delegations.Delegate(w.kv, id, 5, handle, anyTerms, 100*second); ok != tc.want {
				t.Errorf("given: %v, want %v", ok, tc.want)
			}
			w.check()
		})
	}
}

func TestRecall(t *testing.T) {
	world, ids, sids := delegated(t, "a", "b")
	if waits, _ := world.Delegations.BreakDelegations(world.kv, 0, 6, 100*second); waits {
		t.Error("a change of a file without delegations has to wait, want it to proceed")
	}

	waits, _ := world.Delegations.BreakDelegations(world.kv, ids[0], 5, 100*second)
	if !waits || len(world.Delegations.Recalls()) != 1 {
		t.Errorf("a's change: waits %v, recalls %v; want true, b's", waits, world.Delegations.Recalls())
	}
	first := world.Delegations.TakeRecalling()
	again := world.Delegations.TakeRecalling()
	if !first || again {
		t.Errorf("TakeRecalling: got %v, then %v; want true, then false", first, again)
	}

	waits, _ = world.Delegations.BreakDelegations(world.kv, 0, 5, 101*second)
	if !waits || len(world.Delegations.Recalls()) != 2 {
		t.Errorf("change by an unknown client: waits %v, recalls %v; want true, both",
			waits, world.Delegations.Recalls())
	}
	world.check()

	for i, id := range ids {
		_, st := world.Delegations.ReturnDelegation(world.kv, ids[1-i], 5, sids[i])
		world.want("ReturnDelegation of another's", st, nfsstatus.ErrBadStateID)
		_, st = world.Delegations.ReturnDelegation(world.kv, id, 6, sids[i])
		world.want("ReturnDelegation for another file", st, nfsstatus.ErrBadStateID)

		dropped, st := world.Delegations.ReturnDelegation(world.kv, id, 5, sids[i])
		world.want("ReturnDelegation", st, nfsstatus.OK)
		if closed := len(dropped.Closed) == 1; closed != (i == 1) {
			t.Errorf("return %d releases the file: got %v, want %v", i, closed, i == 1)
		}

		_, st = world.Delegations.ReturnDelegation(world.kv, id, 5, sids[i])
		world.want("ReturnDelegation again", st, nfsstatus.ErrBadStateID)
	}

	if waits, _ := world.Delegations.BreakDelegations(world.kv, 0, 5, 102*second); waits || world.InUse(5) {
		t.Errorf("after both returns: a change waits %v, the file is in use %v; want neither", waits, world.InUse(5))
	}
	world.check()
}

func TestRevocation(t *testing.T) {
	world, ids, sids := delegated(t, "a", "b")
	world.Delegations.MarkOverdue(world.kv, world.delegationOf(ids[0])) // it is not recalled yet
	world.want("TestStateID", world.Opens.TestStateID(ids[0], sids[0]), nfsstatus.OK)
	world.want("FreeStateID", world.Opens.FreeStateID(world.kv, ids[0], sids[0]), nfsstatus.ErrLocksHeld)
	world.want("read", world.Opens.CheckIO(ids[0], 5, sids[0], AccessRead), nfsstatus.OK)
	world.want("write", world.Opens.CheckIO(ids[0], 5, sids[0], AccessWrite), nfsstatus.ErrOpenMode)

	world.Delegations.BreakDelegations(world.kv, 0, 5, 100*second)
	for i, r := range world.Delegations.Recalls() {
		world.Delegations.MarkOverdue(world.kv, r.ID)
		if _, d := world.Delegations.BreakDelegations(world.kv, 0, 5, 100*second); len(d.Closed) != i {
			t.Errorf("revocation %d releases the files %v, want %d of them", i, d.Closed, i)
		}
	}
	world.check()

	if waits, _ := world.Delegations.BreakDelegations(world.kv, 0, 5, 101*second); waits {
		t.Error("a change waits for a revoked delegation, want it to proceed")
	}

	world.want("TestStateID", world.Opens.TestStateID(ids[0], sids[0]), nfsstatus.ErrDelegRevoked)
	world.want("read", world.Opens.CheckIO(ids[0], 5, sids[0], AccessRead), nfsstatus.ErrDelegRevoked)
	_, st := world.Delegations.ReturnDelegation(world.kv, ids[0], 5, sids[0])
	world.want("ReturnDelegation", st, nfsstatus.ErrDelegRevoked)
	if flags := world.Delegations.StatusFlags(ids[0]); flags != StatusRevoked {
		t.Errorf("flags after the revocation: got %#x, want %#x", flags, StatusRevoked)
	}

	world.want("FreeStateID", world.Opens.FreeStateID(world.kv, ids[0], sids[0]), nfsstatus.OK)
	world.Delegations.ForgetRevoked(world.kv, world.Delegations.Recalls()[0].ID)
	flags := world.Delegations.StatusFlags(ids[0]) | world.Delegations.StatusFlags(ids[1])
	if flags != 0 || len(world.Delegations.byID) != 0 {
		t.Errorf("after freeing and forgetting: got flags %#x and %d delegations, want none",
			flags, len(world.Delegations.byID))
	}
	world.check()
}

// If a client fails to return one delegation, all its delegations are recalled, so that other
// clients wait only once.
func TestLateClientReturnsAll(t *testing.T) {
	w := newWorld(t)
	id := w.client("a")
	for ino := range schema.Ino(3) {
		w.open(id, "o", ino, AccessRead, 0)
		if _, ok := w.Delegations.Delegate(w.kv, id, ino, []byte("fh"), anyTerms, 100*second); !ok {
			t.Fatalf("inode %d: got no delegation, want one", ino)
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
		t.Error("the recall is not repeated after the holder has returned")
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

	if waits, _ := w.Delegations.BreakDelegations(w.kv, ids[1], 5, 100*second); waits {
		t.Error("a change waits for a courtesy client's delegation, want it to proceed")
	}
	w.want("a's", w.Opens.TestStateID(ids[0], sids[0]), nfsstatus.ErrDelegRevoked)

	if waits, _ := w.Delegations.BreakDelegations(w.kv, 0, 5, 100*second); !waits {
		t.Error("a change proceeds, want it to wait for b's delegation")
	}

	w.Lapse(w.kv, ids[1], 100*second)
	_, d := w.Delegations.BreakDelegations(w.kv, 0, 5, 100*second)
	w.want("b's", w.Opens.TestStateID(ids[1], sids[1]), nfsstatus.ErrDelegRevoked)
	if len(d.Closed) != 1 {
		t.Errorf("the last revocation releases the files %v, want one", d.Closed)
	}
	w.check()
}

// A machine that ignores recalls cannot block other clients again under a different name.
func TestOverdueAddress(t *testing.T) {
	world := newWorld(t)
	delegate := func(id ClientID, ino schema.Ino, now int64) bool {
		world.open(id, "o", ino, AccessRead, 0)
		_, ok := world.Delegations.Delegate(world.kv, id, ino, []byte("fh"), anyTerms, now)
		return ok
	}

	a := world.client("a")
	b := world.client("b")
	if !delegate(a, 5, 100*second) || !delegate(b, 6, 100*second) {
		t.Fatal("a or b gets no delegation, want one each")
	}

	world.Delegations.BreakDelegations(world.kv, 0, 5, 100*second)
	world.Delegations.MarkOverdue(world.kv, world.Delegations.Recalls()[0].ID)
	world.Delegations.BreakDelegations(world.kv, 0, 5, 160*second)
	if n := len(world.Delegations.Recalls()); n != 2 {
		t.Errorf("%d delegations are recalled or revoked, want b's, too", n)
	}
	world.check()

	c := world.client("c")
	if delegate(c, 7, 161*second) {
		t.Error("a new client at the overdue address gets a delegation, want none")
	}
	if !delegate(c, 8, 160*second+overduePenalty) {
		t.Error("the address gets no delegation after the penalty, want one")
	}
	world.check()
}

func TestRecentRecallsAreBounded(t *testing.T) {
	w := newWorld(t)
	for i := range int64(2 * maxRecentRecalls) {
		w.Delegations.recordRecall(w.kv, schema.Ino(i+1), i)
	}

	recent := w.Delegations.recentRecalls
	keepsLatest := recent[maxRecentRecalls] == 0 && recent[maxRecentRecalls+1] != 0
	if len(recent) != maxRecentRecalls || !keepsLatest {
		t.Errorf("%d files are remembered (the latest: %v), want the latest %d",
			len(recent), keepsLatest, maxRecentRecalls)
	}
	w.check()
}

func TestDeadHolderBlocksNoGrants(t *testing.T) {
	for name, die := range map[string]func(w *world, id ClientID){
		"silent": func(w *world, id ClientID) {
			w.Delegations.Recall(w.kv, w.delegationOf(id))
			w.Delegations.MarkSilent(w.kv, id)
		},
		"lapsed": func(w *world, id ClientID) {
			w.Delegations.Recall(w.kv, w.delegationOf(id))
			w.Lapse(w.kv, id, 100*second)
		},
		"at the limit": func(w *world, id ClientID) {
			w.limits.Delegations = 1
			w.Lapse(w.kv, id, 100*second)
		},
	} {
		for _, upgraded := range []bool{false, true} {
			w, ids, _ := delegated(t, "dead")
			other := w.client("other")
			die(w, ids[0])

			w.Delegations.upgraded = upgraded
			if got := w.Delegations.MayOffer(other, 5); got != upgraded {
				t.Errorf("%s, upgraded %v: MayOffer is %v", name, upgraded, got)
			}
		}
	}
}

func TestLengthOfPenalty(t *testing.T) {
	const now = 100 * second
	w, ids, _ := delegated(t, "silent")
	id := ids[0]
	w.Delegations.upgraded = true
	w.Delegations.Offer(w.kv, id, 6, []byte("fh"), anyTerms, now)
	ignored := w.Delegations.HeldOf(6)[0]
	wantPenalty := func(ino schema.Ino, length int64) {
		t.Helper()
		w.Delegations.BreakDelegations(w.kv, 0, ino, now)
		if !w.Delegations.Penalized(id, now+length-1) || w.Delegations.Penalized(id, now+length) {
			t.Errorf("the penalty does not last %d s", length/second)
		}
	}

	w.Delegations.BreakDelegations(w.kv, 0, 5, now)
	w.Delegations.MarkSilent(w.kv, id)
	wantPenalty(5, silencePenalty)

	w.Delegations.MarkOverdue(w.kv, ignored)
	wantPenalty(6, overduePenalty)
	w.check()
}

func TestOutdatedNoticesChanges(t *testing.T) {
	const now = 100 * second
	for name, change := range map[string]func(w *world, entitled *ClientID){
		"export": func(_ *world, entitled *ClientID) { *entitled = 0 },
		"grant": func(w *world, _ *ClientID) {
			w.Delegations.Offer(w.kv, w.client("b"), 6, []byte("fh"), anyTerms, now)
		},
		"lock": func(w *world, _ *ClientID) {
			w.index.history.now = now
			w.index.history.record(w.kv, 5)
		},
	} {
		w, ids, _ := delegated(t, "a")
		entitled := func(held Holding) Coverage {
			if held.Client == ids[0] {
				return OldFiles
			}
			return NoFiles
		}

		var last Scan
		before := w.Delegations.Outdated(&last, nil /* handles */, now, entitled)
		change(w, &ids[0])
		for range 2 { // The first command may be lost.
			after := w.Delegations.Outdated(&last, nil /* handles */, now, entitled)
			if len(before) != 0 || len(after) != 1 {
				t.Errorf("%s: got %v and then %v, want no delegation and then one", name, before, after)
			}
		}
	}
}
