package replica

import (
	"testing"
	"time"

	"holdfast/internal/raft/core"
)

// TestTicks lets two replicas share their ticks until both have left.
func TestTicks(t *testing.T) {
	const interval = time.Hour
	ticks := new(Ticks)
	replicaOf := func() *Replica {
		r := &Replica{cfg: Config{Timing: core.Timing{Tick: interval}}}
		r.inbox.wake = make(chan struct{}, 1)
		return r
	}
	a, b := replicaOf(), replicaOf()
	ticks.replicas = map[time.Duration][]*Replica{interval: nil} // no goroutine: the test ticks
	ticks.join(a)
	ticks.join(b)
	ticks.tick(interval, 1, 2)
	if !a.inbox.take(nil).tick || !b.inbox.take(nil).tick {
		t.Fatal("a replica does not receive a tick")
	}
	b.quiescent.Store(true)
	ticks.tick(interval, 2, 3)
	if !a.inbox.take(nil).tick || b.inbox.take(nil).tick {
		t.Error("only the quiescent replica should skip the tick")
	}
	ticks.leave(a)
	ticks.tick(interval, 3, 6)
	if a.inbox.take(nil).tick || a.missedTicks.Load() != 0 {
		t.Error("a replica that has left still ticks")
	}
	b.quiescent.Store(false)
	ticks.tick(interval, 6, 7) // b has not processed the previous tick
	if missed := b.missedTicks.Load(); missed != 3 {
		t.Errorf("%d ticks were missed, want 3", missed)
	}
	ticks.leave(b)
	if ticks.tick(interval, 7, 8) || len(ticks.replicas) != 0 {
		t.Error("the ticks continue without replicas")
	}
}
