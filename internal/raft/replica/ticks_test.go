package replica

import (
	"testing"
	"time"
)

// TestTicks lets two replicas share their ticks until both have left.
func TestTicks(t *testing.T) {
	const interval = time.Hour
	ticks := new(Ticks)
	replicaOf := func() *Replica {
		r := &Replica{cfg: Config{Timing: Timing{Tick: interval}}}
		r.inbox.wake = make(chan struct{}, 1)
		return r
	}
	a, b := replicaOf(), replicaOf()
	k := &ticker{interval: interval, hurry: make(chan struct{}, 1)}
	ticks.tickers = map[time.Duration]*ticker{interval: k} // no goroutine: the test ticks
	ticks.join(a)
	ticks.join(b)
	if ticks.tick(k, 0, 1, 0) != 2 || !a.inbox.take(nil).tick || !b.inbox.take(nil).tick {
		t.Fatal("a replica does not hear of a tick")
	}
	ticks.setStride(a, 2)
	ticks.setStride(b, 4)
	if ticks.tick(k, 1, 2, 0) != 4 || !a.inbox.take(nil).tick || b.inbox.take(nil).tick || len(k.hurry) != 0 {
		t.Error("quiet replicas do not get just the ticks that they need")
	}
	if ticks.setStride(b, 1); len(k.hurry) != 1 {
		t.Error("a tick is slept through that is needed now")
	}
	ticks.leave(a)
	if ticks.tick(k, 2, 5, 2) != 6 || a.inbox.take(nil).tick || a.missedTicks.Load() != 0 {
		t.Error("a replica that has left still ticks")
	}
	ticks.tick(k, 5, 6, 0) // b has not processed the previous tick
	if missed := b.missedTicks.Load(); missed != 3 {
		t.Errorf("%d ticks were missed, want 3", missed)
	}
	ticks.leave(b)
	if ticks.tick(k, 6, 7, 0) != 0 || len(ticks.tickers) != 0 {
		t.Error("there are ticks although nobody needs them")
	}
}
