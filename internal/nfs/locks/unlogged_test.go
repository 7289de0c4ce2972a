package locks

import (
	"testing"

	"holdfast/internal/wire/nfsstatus"
)

func TestGenerations(t *testing.T) {
	w := newWorld(t)
	opens := w.Opens
	opens.BeginUnlogged(w.kv) // this leader fails
	opens.BeginUnlogged(w.kv)
	opens.EndUnlogged(w.kv, true)
	opens.BeginUnlogged(w.kv)
	opens.EndUnlogged(w.kv, false)
	for generation, want := range []bool{false, true, false, true, false} {
		if got := opens.Unfinished(NewOpenID(AccessRead, 1, uint32(generation), 1)); got != want {
			t.Errorf("generation %d: unfinished is %v", generation, got)
		}
	}
	w.check()
}

// TestAdoptedOpen has the owner of an adopted open open the file again.
func TestAdoptedOpen(t *testing.T) {
	const ino, owner = 5, "owner"
	for _, tt := range []struct {
		name     string
		lockWith uint32 // the seqid of the open stateid in a LOCK; 0 for no LOCK
		want     uint32
		replaced bool
	}{
		{"the seqid is unknown", 0, 1, true},
		{"a lock has revealed the seqid", 7, 8, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld(t)
			u := UnloggedOpen{ID: NewOpenID(AccessBoth, TagOf([]byte(owner)), 1, 1), Client: w.client("a"), Ino: ino, Modes: 1 << AccessBoth, Adopted: true}
			w.Opens.Log(w.kv, &u)
			w.Opens.Log(w.kv, &u)
			w.check()
			if tt.lockWith != 0 {
				_, st := w.lockNew(u.Client, ino, u.ID.StateID(u.Client, ino, tt.lockWith), "locker", LockWrite, 0, 1)
				w.want("LOCK", st, nfsstatus.OK)
			}
			sid := w.open(u.Client, owner, ino, AccessRead, 0)
			if sid.Seqid != tt.want || (sid.Other != u.StateID().Other) != tt.replaced {
				t.Errorf("stateid %x after %x", sid, u.StateID())
			}
			w.want("WRITE", w.Opens.CheckIO(u.Client, ino, sid, AccessWrite), nfsstatus.OK)
			w.check()
			res, st := w.Opens.Close(w.kv, u.Client, ino, sid)
			w.want("CLOSE", st, nfsstatus.OK)
			if !res.LastClose || len(w.Opens.tags) > 0 {
				t.Error("an open is left")
			}
		})
	}
}
