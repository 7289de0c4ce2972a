package locks

import "testing"

func TestWriteDelegationEligibility(t *testing.T) {
	handle := []byte("fh")
	for _, tc := range []struct {
		name string
		do   func(w *world, id, other ClientID)
		want bool
	}{
		{"alone", func(*world, ClientID, ClientID) {}, true},
		{"with another open of its own", func(w *world, id, _ ClientID) { w.open(id, "x", 5, AccessBoth, 0) }, true},
		{"with another reader", func(w *world, _, other ClientID) { w.open(other, "x", 5, AccessRead, 0) }, false},
		{"with another writer", func(w *world, _, other ClientID) { w.open(other, "x", 5, AccessWrite, 0) }, false},
		{"with a read delegation of its own", func(w *world, id, _ ClientID) {
			w.open(id, "o", 6, AccessRead, 0)
			w.Delegations.Delegate(w.kv, id, 6, handle, 100*second)
		}, true},
		{"with a share of NFSv3", func(w *world, _, _ ClientID) {
			w.want("ShareV3", w.V3.ShareV3(w.kv, &V3Share{Addr: "10.0.0.9", Name: "ws", Ino: 5, Access: AccessRead}), OK)
		}, false},
		{"twice", func(w *world, id, _ ClientID) { w.Delegations.DelegateWrite(w.kv, id, 5, handle, 7, 100*second) }, false},
		{"after a recall", func(w *world, id, other ClientID) {
			w.Delegations.DelegateWrite(w.kv, id, 5, handle, 7, 100*second)
			w.Delegations.BreakDelegations(w.kv, other, 5, 100*second)
			w.Delegations.ReturnDelegation(w.kv, id, 5, w.Delegations.Recalls()[0].StateID)
		}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newWorld(t)
			id := w.client("a")
			other := w.client("b")
			w.open(id, "o", 5, AccessWrite, 0)
			tc.do(w, id, other)
			if _, ok := w.Delegations.DelegateWrite(w.kv, id, 5, handle, 7, 100*second); ok != tc.want {
				t.Errorf("given: %v, want %v", ok, tc.want)
			}
			w.check()
		})
	}
}

// Other clients see the holder of a write delegation until it is returned.
func TestOtherWriter(t *testing.T) {
	w := newWorld(t)
	id := w.client("a")
	other := w.client("b")
	w.open(id, "o", 5, AccessWrite, 0)
	sid, _ := w.Delegations.DelegateWrite(w.kv, id, 5, []byte("fh"), 7, 100*second)
	if _, ok := w.Delegations.OtherWriter(id, 5); ok {
		t.Error("the holder is in its own way")
	}
	got, ok := w.Delegations.OtherWriter(other, 5)
	if want := (Writer{ID: stateCounter(sid), Client: id, Addr: "10.0.0.1:700", Ino: 5, Handle: "fh", Change: 7}); !ok || got != want {
		t.Errorf("others find %+v, want %+v", got, want)
	}
	w.want("write", w.Opens.CheckIO(id, 5, sid, AccessWrite), OK)
	w.Delegations.BreakDelegations(w.kv, other, 5, 100*second)
	w.want("write after the recall", w.Opens.CheckIO(id, 5, sid, AccessWrite), OK)
	if ino, ok := w.Delegations.WriteDelegatedFile(got.ID); !ok || ino != 5 {
		t.Error("it is gone before it is back")
	}
	w.Delegations.ReturnDelegation(w.kv, id, 5, sid)
	if _, ok := w.Delegations.OtherWriter(other, 5); ok {
		t.Error("it is there after the return")
	}
	if _, ok := w.Delegations.WriteDelegatedFile(got.ID); ok {
		t.Error("it has a file after the return")
	}
	w.check()
}
