package locks

import (
	"testing"

	"holdfast/internal/wire/nfsstatus"
)

func BenchmarkCheckIO(b *testing.B) {
	ts, id := benchWorld(b)
	kv := &discard{}
	var sid StateID
	for ino := range 10000 {
		var st nfsstatus.Status
		if sid, st = ts.Opens.Open(kv, &OpenArgs{Client: id, Owner: []byte("oo"), Ino: inoOf(ino), Access: AccessBoth}); st != nfsstatus.OK {
			b.Fatal(st)
		}
	}
	for name, sid := range map[string]StateID{"open": sid, "anonymous": AnonymousStateID} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if st := ts.Opens.CheckIO(id, 9999, sid, AccessWrite); st != nfsstatus.OK {
					b.Fatal(st)
				}
			}
		})
	}
}

func BenchmarkOpenClose(b *testing.B) {
	ts, id := benchWorld(b)
	kv := &discard{}
	owner := []byte("open id:0123456789abcdef")
	b.ReportAllocs()
	for b.Loop() {
		sid, st := ts.Opens.Open(kv, &OpenArgs{Client: id, Owner: owner, Ino: 7, Access: AccessBoth})
		if st != nfsstatus.OK {
			b.Fatal(st)
		}
		if _, st = ts.Opens.Close(kv, id, 7, sid); st != nfsstatus.OK {
			b.Fatal(st)
		}
	}
}

func BenchmarkLockUnlock(b *testing.B) {
	ts, id := benchWorld(b)
	kv := &discard{}
	o, _ := ts.Opens.Open(kv, &OpenArgs{Client: id, Owner: []byte("oo"), Ino: 7, Access: AccessBoth})
	l, st := ts.Opens.Lock(kv, &LockArgs{Client: id, Ino: 7, Type: LockRead, Offset: 1 << 40, Length: 1, NewOwner: true, StateID: o, Owner: []byte("lo")})
	if st != nfsstatus.OK {
		b.Fatal(st)
	}
	args := LockArgs{Client: id, Ino: 7, Type: LockWrite, Length: 10, StateID: l.StateID}
	b.ReportAllocs()
	for b.Loop() {
		r, st := ts.Opens.Lock(kv, &args)
		if st != nfsstatus.OK {
			b.Fatal(st)
		}
		if args.StateID, _, st = ts.Opens.Unlock(kv, id, 7, r.StateID, 0, 10); st != nfsstatus.OK {
			b.Fatal(st)
		}
	}
}

func benchWorld(tb testing.TB) (*world, ClientID) {
	w := newWorld(tb)
	return w, w.client("a")
}
