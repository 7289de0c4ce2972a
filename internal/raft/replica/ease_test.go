package replica

import (
	"sync"
	"testing"
	"time"

	"holdfast/internal/raft/core"
)

// TestCanApplySlowly checks that only a follower that keeps up may apply slowly.
func TestCanApplySlowly(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, 3, steady)
	l := c.mustDo(c.leader(), 100)
	c.agree()
	f := c.nodes[l.id%3+1]
	becomes := func(when string, want bool) {
		t.Helper()
		for deadline := time.Now().Add(10 * time.Second); f.replica.CanApplySlowly() != want; time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal("not so: " + when)
			}
		}
	}
	becomes("a follower that has applied everything is at ease", true)
	if l.replica.CanApplySlowly() && l.replica.Serving() {
		t.Error("the leader is at ease")
	}

	f.sm.Mu.Lock() // blocks applying
	release := sync.OnceFunc(f.sm.Mu.Unlock)
	defer release()
	for range core.MaxApplyBacklog + 1 {
		l = c.mustDo(l, 100)
	}
	becomes("one that lags is not", false)
	release()
	becomes("one that has caught up is", true)

	for _, n := range c.all() {
		if n != f {
			c.stop(n.id)
		}
	}
	becomes("one without a leader is not", false)
}
