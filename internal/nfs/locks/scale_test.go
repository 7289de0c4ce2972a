package locks

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/wire/nfsstatus"
)

// TestLargeState checks that the work grows about linearly with a client's state, because a slow
// entry stalls all replicas. It compares the CPU time of one large run with that of many small
// ones, which depends on neither the machine's speed nor its load. Quadratic work would take 50
// times as long.
func TestLargeState(t *testing.T) {
	const many, parts, limit = 50_000, 50, 10
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	runs := map[string]func(testing.TB, int){"locking and expiry": largeState, "waiting": waitForManyLocks}
	for name, run := range runs {
		began := cpuTime(t)
		for range parts {
			run(t, many/parts)
		}
		small := cpuTime(t) - began

		run(t, many)
		large := cpuTime(t) - began - small

		t.Logf("%s: %v in parts, %v at once", name, small, large)
		if large > limit*small {
			t.Errorf("%s takes %v at once, want at most %d times the %v in parts", name, large, limit, small)
		}
	}
}

func cpuTime(t *testing.T) time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now); err != nil {
		t.Fatal(err)
	}
	return time.Duration(now.Nano())
}

// largeState has one client create much state, in patterns that once took
// quadratic time, and then disappear. A slow entry stalls all replicas.
func largeState(t testing.TB, many int) {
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
		world := newWorld(t)
		id := world.client("greedy")
		kv := &discard{}

		for i := range many {
			ino := inoOf(10 + shape.files(i))
			sid, st := world.Opens.Open(kv, &OpenArgs{
				Client: id,
				Owner:  owner("open", shape.opens(i)),
				Ino:    ino,
				Access: AccessBoth,
			})
			if st != nfsstatus.OK {
				t.Fatalf("open %d: got %v, want OK", i, st)
			}

			args := LockArgs{
				Client:   id,
				Ino:      ino,
				Type:     shape.typ,
				Offset:   uint64(2 * i),
				Length:   1,
				NewOwner: true,
				StateID:  sid,
				Owner:    owner("lock", shape.lockers(i)),
			}
			if _, st := world.Opens.Lock(kv, &args); st != nfsstatus.OK {
				t.Fatalf("lock %d: got %v, want OK", i, st)
			}
		}

		_, ok := world.ExpireClient(kv, id)
		left := len(world.Opens.byID) + len(world.Opens.lockStates) + len(world.Opens.lockOf) +
			len(world.Opens.lockStateCounts) + len(world.index.openCounts) + world.index.rangeCount
		if !ok || left != 0 {
			t.Errorf("%s: ExpireClient returns %v and leaves %d entries, want true and 0", shape.name, ok, left)
		}
	}
}

// waitForManyLocks has an NFSv3 process repeatedly request a lock whose holder has locked many
// files. Each request runs a deadlock search.
func waitForManyLocks(t testing.TB, many int) {
	w := newWorld(t)
	kv := &discard{}
	ask := func(host string, ino int, want nfsstatus.Status) {
		t.Helper()
		l := v3Lock(host, 1, true, 0, 0)
		l.Ino = inoOf(ino)
		_, _, st := w.V3.LockV3(kv, &V3Request{V3Lock: l, Wait: true, Handle: []byte("fh")})
		w.want("lock", st, want)
	}

	for i := range many {
		ask("greedy", 10+i, nfsstatus.OK)
	}
	ask("other", 5, nfsstatus.OK)
	for range many / 10 {
		ask("other", 10, nfsstatus.ErrDenied)
	}
}

// one puts all locks on the same file, open or owner, and every gives each lock its own.
func one(int) int     { return 0 }
func every(i int) int { return i }
