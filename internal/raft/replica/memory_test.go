package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/memory"
)

func TestUnwritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := memory.NewPool(10)
		slow := &unwritten{pool: pool, owner: memory.Owner{Group: 1}}
		other := &unwritten{pool: pool, owner: memory.Owner{Group: 2}}
		expect := func(what string, follower *unwritten, want bool, wantWait time.Duration) {
			t.Helper()
			start := time.Now()
			got := follower.acquire(t.Context(), 6, 0 /* previous */)
			if waited := time.Since(start); got != want || waited != wantWait {
				t.Errorf("%s: got %t after %v, want %t after %v", what, got, waited, want, wantWait)
			}
		}

		expect("the first message", slow, true, 0)
		slow.advance(6, 0 /* finished */, 2 /* pending */)
		time.AfterFunc(time.Millisecond, func() {
			slow.advance(0, 1 /* finished */, 1 /* pending */)
			time.Sleep(time.Millisecond)
			slow.advance(0, 1 /* finished */, 0 /* pending */)
		})
		expect("a slow disk", slow, true, 2*time.Millisecond)
		expect("a hung disk", slow, false, memoryTimeout)
		expect("a disk that is known to hang", slow, false, 0)
		expect("another group", other, true, 0)

		other.advance(6, 0 /* finished */, 0 /* pending */) // Raft has rejected the entries.
		slow.close()
		expect("a closed replica", slow, false, 0)
		if used := pool.Used(); used != 0 {
			t.Errorf("%d bytes are in use at the end, want 0", used)
		}
	})
}

// TestUnwrittenAdmitsAwaitedEntries lets entries that have arrived early use up the memory.
func TestUnwrittenAdmitsAwaitedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const gapIndex = 20
		follower := &unwritten{pool: memory.NewPool(10), owner: memory.Owner{Group: 1}}
		follower.acquire(t.Context(), 10, gapIndex+1)

		time.AfterFunc(time.Millisecond, func() { follower.setWaiting(10, gapIndex) })
		if !follower.acquire(t.Context(), 6, gapIndex) {
			t.Error("the entries for which the others wait have got no memory")
		}
		follower.release(6)

		if follower.acquire(t.Context(), 6, gapIndex+2) {
			t.Error("more early entries have got memory")
		}
		follower.acquire(t.Context(), 6, gapIndex)
		if follower.acquire(t.Context(), 6, gapIndex) {
			t.Error("a second message has overdrawn the memory before the first was written")
		}
	})
}
