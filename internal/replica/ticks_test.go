package replica

import (
	"testing"
	"time"
)

// TestTicks has two replicas share their ticks, until both are gone.
func TestTicks(t *testing.T) {
	const interval = time.Hour
	ticks := new(Ticks)
	replicaOf := func() *Replica {
		r := &Replica{cfg: Config{Timing: Timing{Tick: interval}}}
		r.inbox.wake = make(chan struct{}, 1)
		return r
	}
	a, b := replicaOf(), replicaOf()
	ticks.replicas = map[time.Duration][]*Replica{interval: {}} // no goroutine: the test ticks
	ticks.join(a)
	ticks.join(b)
	if !ticks.tick(interval, 0, 0) || !a.inbox.take(nil).tick || !b.inbox.take(nil).tick {
		t.Fatal("a replica does not hear of a tick")
	}
	ticks.leave(a)
	if !ticks.tick(interval, 0, 2) || a.inbox.take(nil).tick || a.missedTicks.Load() != 0 {
		t.Error("a replica that has left still ticks")
	}
	ticks.tick(interval, 0, 0) // b has not looked at the last one
	if missed := b.missedTicks.Load(); missed != 3 {
		t.Errorf("%d ticks were missed, want 3", missed)
	}
	ticks.leave(b)
	if ticks.tick(interval, 0, 0) || len(ticks.replicas) != 0 {
		t.Error("there are ticks although nobody needs them")
	}
}
