package replica

import (
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
)

// Ticks delivers ticks to all replicas of a process from one goroutine, which also runs the loop
// iterations of otherwise idle replicas. If each replica were woken separately, a hundred idle
// groups would keep a small machine busy with context switches. Because all replicas tick together,
// their heartbeats can also be batched. The zero value is ready for use.
type Ticks struct {
	// Together, if not nil, calls the given function and batches the heartbeats created during that
	// call into one packet per peer; see transport.Transport.Together. It must be set before the
	// first replica starts.
	Together func(func())

	mu sync.Mutex
	// replicas holds the replicas by tick interval. The slices are never changed in place. Each key
	// has its own goroutine.
	replicas map[time.Duration][]*Replica
}

// join starts the ticks of a replica.
func (t *Ticks) join(r *Replica) {
	interval := r.cfg.Timing.Tick
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.replicas == nil {
		t.replicas = make(map[time.Duration][]*Replica)
	}

	// Clip makes append copy the slice, which tick reads without mu.
	others, running := t.replicas[interval]
	t.replicas[interval] = append(slices.Clip(others), r)
	if !running {
		go t.run(interval)
	}
}

// leave stops the ticks of a replica. When no replica is left, the goroutine exits at its next
// tick.
func (t *Ticks) leave(r *Replica) {
	interval := r.cfg.Timing.Tick
	t.mu.Lock()
	defer t.mu.Unlock()

	// The slice is cloned, because tick reads it without mu.
	if all, ok := t.replicas[interval]; ok {
		t.replicas[interval] = slices.DeleteFunc(slices.Clone(all), func(other *Replica) bool { return other == r })
	}
}

// run delivers a tick at each process-wide beat of interval, using the beat's number as the tick
// number (see wait.Beats).
func (t *Ticks) run(interval time.Duration) {
	previous := wait.Beats(interval)
	timer := time.NewTimer(wait.UntilBeatNumber(interval, previous+1))
	defer timer.Stop()

	for range timer.C {
		// The number always advances, and skips the beats that have passed if this goroutine is
		// late.
		round := max(previous+1, wait.Beats(interval))
		timer.Reset(wait.UntilBeatNumber(interval, round+1))
		if running := t.tick(interval, previous, round); !running {
			return
		}
		previous = round
	}
}

// tick delivers tick number round to the replicas that need it. previous is the number of the last
// tick. It returns false if there are no replicas.
func (t *Ticks) tick(interval time.Duration, previous, round uint64) bool {
	t.mu.Lock()
	all := t.replicas[interval]
	if len(all) == 0 {
		delete(t.replicas, interval)
	}
	t.mu.Unlock()

	deliver := func() {
		missed := round - previous - 1
		for _, r := range all {
			// A quiescent replica gets only one tick in every core.QuietStride.
			skipsTick := r.quiescent.Load() && core.SameStride(previous, round)
			if !skipsTick {
				r.tick(round, missed)
			}
		}
	}

	if t.Together == nil {
		deliver()
	} else {
		t.Together(deliver)
	}
	return len(all) > 0
}

// tick delivers tick number round. missed is the number of ticks that were skipped just before it.
func (r *Replica) tick(round, missed uint64) {
	unseen, alone := r.inbox.tickDue(round)
	if unseen {
		// The previous tick was never processed, and this one has replaced it.
		missed++
	}
	if missed > 0 {
		r.missedTicks.Add(missed)
	}

	if alone {
		r.tryIteration()
	} else {
		r.inbox.signal() // a long iteration here would delay the other replicas
	}
}
