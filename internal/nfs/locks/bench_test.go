package locks

import (
	"testing"

	"holdfast/internal/wire/nfsstatus"
)

func BenchmarkCheckIO(b *testing.B) {
	table, id := benchWorld(b)
	kv := &discard{}

	var sid StateID
	for ino := range 10000 {
		args := &OpenArgs{Client: id, Owner: []byte("oo"), Ino: inoOf(ino), Access: AccessBoth}
		var st nfsstatus.Status
		sid, st = table.Opens.Open(kv, args)
		if st != nfsstatus.OK {
			b.Fatalf("Open: got %v, want OK", st)
		}
	}

	for name, sid := range map[string]StateID{"open": sid, "anonymous": AnonymousStateID} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if st := table.Opens.CheckIO(id, 9999, sid, AccessWrite); st != nfsstatus.OK {
					b.Fatalf("CheckIO: got %v, want OK", st)
				}
			}
		})
	}
}

func BenchmarkOpenClose(b *testing.B) {
	table, id := benchWorld(b)
	kv := &discard{}
	owner := []byte("open id:0123456789abcdef")

	b.ReportAllocs()
	for b.Loop() {
		sid, st := table.Opens.Open(kv, &OpenArgs{Client: id, Owner: owner, Ino: 7, Access: AccessBoth})
		if st != nfsstatus.OK {
			b.Fatalf("Open: got %v, want OK", st)
		}
		if _, st = table.Opens.Close(kv, id, 7, sid); st != nfsstatus.OK {
			b.Fatalf("Close: got %v, want OK", st)
		}
	}
}

func BenchmarkLockUnlock(b *testing.B) {
	table, id := benchWorld(b)
	kv := &discard{}
	open, _ := table.Opens.Open(kv, &OpenArgs{Client: id, Owner: []byte("oo"), Ino: 7, Access: AccessBoth})
	first, status := table.Opens.Lock(kv, &LockArgs{
		Client:   id,
		Ino:      7,
		Type:     LockRead,
		Offset:   1 << 40,
		Length:   1,
		NewOwner: true,
		StateID:  open,
		Owner:    []byte("lo"),
	})
	if status != nfsstatus.OK {
		b.Fatalf("the first Lock: got %v, want OK", status)
	}

	args := LockArgs{Client: id, Ino: 7, Type: LockWrite, Length: 10, StateID: first.StateID}
	b.ReportAllocs()
	for b.Loop() {
		r, st := table.Opens.Lock(kv, &args)
		if st != nfsstatus.OK {
			b.Fatalf("Lock: got %v, want OK", st)
		}

		args.StateID, _, st = table.Opens.Unlock(kv, id, 7, r.StateID, 0, 10)
		if st != nfsstatus.OK {
			b.Fatalf("Unlock: got %v, want OK", st)
		}
	}
}

func benchWorld(tb testing.TB) (*world, ClientID) {
	w := newWorld(tb)
	return w, w.client("a")
}
