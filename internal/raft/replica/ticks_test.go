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
		replica := &Replica{cfg: Config{Timing: core.Timing{Tick: interval}}}
		replica.inbox.wake = make(chan struct{}, 1)
		return replica
	}

	first, second := replicaOf(), replicaOf()
	ticks.running = true // no goroutine: the test ticks
	ticks.join(first)
	ticks.join(second)
	ticks.tick(1, 2)
	if !first.inbox.take(nil).tick || !second.inbox.take(nil).tick {
		t.Fatal("a replica does not receive a tick")
	}

	second.quiescent.Store(true)
	ticks.tick(2, 3)
	if !first.inbox.take(nil).tick || second.inbox.take(nil).tick {
		t.Error("only the quiescent replica should skip the tick")
	}

	ticks.leave(first)
	ticks.tick(3, 6)
	if first.inbox.take(nil).tick || first.missedTicks.Load() != 0 {
		t.Error("a replica that has left still ticks")
	}

	second.quiescent.Store(false)
	ticks.tick(6, 7) // second has not processed the previous tick
	if missed := second.missedTicks.Load(); missed != 3 {
		t.Errorf("%d ticks were missed, want 3", missed)
	}

	ticks.leave(second)
	if len(ticks.tick(7, 8)) > 0 || ticks.running {
		t.Error("the ticks continue without replicas")
	}
}
