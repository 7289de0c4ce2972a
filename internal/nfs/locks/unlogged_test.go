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
			t.Errorf("generation %d: unfinished is %v, want %v", generation, got, want)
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
			world := newWorld(t)
			adopted := UnloggedOpen{
				ID:      NewOpenID(AccessBoth, TagOf([]byte(owner)), 1, 1),
				Client:  world.client("a"),
				Ino:     ino,
				Modes:   1 << AccessBoth,
				Adopted: true,
			}
			world.Opens.Log(world.kv, &adopted)
			world.Opens.Log(world.kv, &adopted)
			world.check()

			if tt.lockWith != 0 {
				open := adopted.ID.StateID(adopted.Client, ino, tt.lockWith)
				_, st := world.lockNew(adopted.Client, ino, open, "locker", LockWrite, 0, 1)
				world.want("LOCK", st, nfsstatus.OK)
			}

			sid := world.open(adopted.Client, owner, ino, AccessRead, 0)
			replaced := sid.Other != adopted.StateID().Other
			if sid.Seqid != tt.want || replaced != tt.replaced {
				t.Errorf("got the stateid %x after %x; want seqid %d, replaced: %v",
					sid, adopted.StateID(), tt.want, tt.replaced)
			}
			world.want("WRITE", world.Opens.CheckIO(adopted.Client, ino, sid, AccessWrite), nfsstatus.OK)
			world.check()

			res, st := world.Opens.Close(world.kv, adopted.Client, ino, sid)
			world.want("CLOSE", st, nfsstatus.OK)
			if !res.LastClose || len(world.Opens.opensPerTag) > 0 {
				t.Errorf("CLOSE: got LastClose %v and %d tags left, want true and 0",
					res.LastClose, len(world.Opens.opensPerTag))
			}
		})
	}
}
