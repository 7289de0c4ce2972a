package locks

import (
	"fmt"
	"syscall"
	"testing"
	"time"
)

// TestLargeState has one client create as much state as it may, in patterns that once took
// quadratic time, and then disappear. A slow entry stalls all replicas.
func TestLargeState(t *testing.T) {
	if testing.Short() {
		t.Skip("it measures CPU time: run it without -short, and without -race")
	}
	const (
		many = 50_000
		// limit is the CPU time that each step may take on a slow machine. The quadratic code took
		// several times as long.
		limit = 2 * time.Second
	)
	owner := func(kind string, i int) []byte { return fmt.Append(nil, kind, i) }
	shapes := []struct {
		name                  string
		files, opens, lockers func(i int) int // which file, open and owner the i-th lock belongs to
		typ                   LockType
	}{
		{"one lock owner, a file opened many times", one, every, one, LockRead},
		{"one lock owner, many files", every, one, one, LockWrite},
		{"many lock owners on one open", one, one, every, LockRead},
		{"many lock owners, a file opened many times", one, every, every, LockWrite},
	}
	for _, shape := range shapes {
		t.Run(shape.name, func(t *testing.T) {
			w := newWorld(t)
			id := w.client("greedy")
			kv := &discard{}
			began := cpuTime(t)
			for i := range many {
				ino := inoOf(10 + shape.files(i))
				sid, st := w.Opens.Open(kv, &OpenArgs{Client: id, Owner: owner("open", shape.opens(i)), Ino: ino, Access: AccessBoth})
				if st != OK {
					t.Fatalf("open %d: %v", i, st)
				}
				a := LockArgs{Client: id, Ino: ino, Type: shape.typ, Offset: uint64(2 * i), Length: 1, NewOwner: true, StateID: sid, Owner: owner("lock", shape.lockers(i))}
				if _, st := w.Opens.Lock(kv, &a); st != OK {
					t.Fatalf("lock %d: %v", i, st)
				}
			}
			if took := cpuTime(t) - began; took > limit {
				t.Errorf("%d opens and locks took %v", many, took)
			}
			began = cpuTime(t)
			if _, ok := w.ExpireClient(kv, id); !ok || len(w.Opens.byID)+len(w.Opens.lockStates)+len(w.Opens.lockOf)+len(w.Opens.holders)+len(w.index.users)+w.index.ranges != 0 {
				t.Error("something of the client is left")
			}
			if took := cpuTime(t) - began; took > limit {
				t.Errorf("to drop the client took %v", took)
			}
		})
	}
}

// TestWaitForManyLocks has an NFSv3 process repeatedly request a lock whose holder has locked many
// files. Each request runs a deadlock search.
func TestWaitForManyLocks(t *testing.T) {
	if testing.Short() {
		t.Skip("it measures CPU time: run it without -short, and without -race")
	}
	w := newWorld(t)
	kv := &discard{}
	ask := func(host string, ino int, want Status) {
		t.Helper()
		l := v3Lock(host, 1, true, 0, 0)
		l.Ino = inoOf(ino)
		_, _, st := w.V3.LockV3(kv, &V3Request{V3Lock: l, Wait: true, Handle: []byte("fh")})
		w.want("lock", st, want)
	}
	for i := range 50_000 {
		ask("greedy", 10+i, OK)
	}
	ask("other", 5, OK)
	began := cpuTime(t)
	for range 1000 {
		ask("other", 10, ErrDenied)
	}
	if took := cpuTime(t) - began; took > 2*time.Second {
		t.Errorf("1000 requests took %v", took)
	}
}

func one(int) int     { return 0 }
func every(i int) int { return i }

// cpuTime returns the process's CPU time, which is unaffected by other load on the machine.
func cpuTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
