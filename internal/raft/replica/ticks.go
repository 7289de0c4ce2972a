package replica

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
)

// Ticks delivers ticks to all replicas of a process from one goroutine, which also runs the loop
// iterations of otherwise idle replicas. If each replica were woken separately, a hundred idle
// groups would keep a small machine busy with context switches. Because all replicas tick together,
// their heartbeats can also be batched. They must have the same Config.Timing.
//
// The zero value is ready for use. The exported fields must be set before the first replica starts.
type Ticks struct {
	// Together, if not nil, calls the given function and batches the heartbeats created during that
	// call into one packet per peer; see transport.Transport.Together.
	Together func(func())
	// Pace, if not nil, is told of each tick, and of the slowest timing of the replicas.
	Pace *pace.Meter
	// Before, if not nil, is called when a tick is due. Tests block in it to make the tick late.
	Before func()

	mu       sync.Mutex
	replicas []*Replica  // never changed in place
	running  bool        // the goroutine exists
	floor    core.Timing // zero until SetTiming is called
}

// SetTiming changes the floor of the timing of all present and future replicas, from their next
// tick; see core.Core.SetTiming. It returns the error of core.Timing.Validate.
func (t *Ticks) SetTiming(floor core.Timing) error {
	floor = floor.WithDefaults()
	if err := floor.Validate(); err != nil {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.floor = floor
	return nil
}

// join starts the ticks of a replica.
func (t *Ticks) join(r *Replica) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Clip makes append copy the slice, which tick reads without mu.
	t.replicas = append(slices.Clip(t.replicas), r)
	if !t.running {
		t.running = true
		// The first tick may be seconds away, and timeouts that start earlier need the timing too.
		initial := pace.Timing{Heartbeat: r.cfg.Timing.Tick, ElectionTimeout: r.cfg.Timing.ElectionTimeout()}
		t.Pace.Ticked(time.Time{} /* due */, initial)
		go t.run(r.cfg.Timing.Tick)
	}
}

// leave stops the ticks of a replica. When no replica is left, the goroutine exits at its next
// tick.
func (t *Ticks) leave(r *Replica) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// The slice is cloned, because tick reads it without mu.
	t.replicas = slices.DeleteFunc(slices.Clone(t.replicas), func(other *Replica) bool { return other == r })
}

// run delivers a tick at each process-wide beat of the interval that the replicas need, using the
// beat's number as the tick number (see wait.Beats). It starts with the given interval.
func (t *Ticks) run(interval time.Duration) {
	previous := wait.Beats(interval)
	timer := time.NewTimer(wait.UntilBeatNumber(interval, previous+1))
	defer timer.Stop()

	for range timer.C {
		if t.Before != nil {
			t.Before()
		}

		// The number always advances, and skips the beats that have passed if this goroutine is
		// late.
		round := max(previous+1, wait.Beats(interval))
		ticked := t.tick(previous, round)
		if len(ticked) == 0 {
			t.Pace.Ticked(time.Time{}, pace.Timing{})
			return
		}
		previous = round

		needed, slowest := timingOf(ticked)
		if needed != interval {
			interval = needed
			previous = wait.Beats(interval)
		}

		pause := max(wait.UntilBeatNumber(interval, previous+1), 0)
		t.Pace.Ticked(time.Now().Add(pause), slowest)
		timer.Reset(pause)
	}
}

// timing is what Ticks must know of a replica's timing.
type timing struct {
	inForce      core.Timing
	tickInterval time.Duration
}

// timingOf returns the shortest tick interval and the slowest timing of one or more replicas.
func timingOf(replicas []*Replica) (interval time.Duration, slowest pace.Timing) {
	interval = replicas[0].timing.Load().tickInterval
	for _, r := range replicas {
		current := r.timing.Load()
		interval = min(interval, current.tickInterval)
		slowest.Heartbeat = max(slowest.Heartbeat, current.inForce.Tick)
		slowest.ElectionTimeout = max(slowest.ElectionTimeout, current.inForce.ElectionTimeout())
	}
	return interval, slowest
}

// publishedTiming is a Core's timing, for readers outside its loop.
type publishedTiming struct{ atomic.Pointer[timing] }

// publish stores the Core's timing. It allocates only if that has changed.
func (p *publishedTiming) publish(protocol *core.Core) {
	current := timing{inForce: protocol.Timing(), tickInterval: protocol.TickInterval()}
	if published := p.Load(); published == nil || *published != current {
		p.Store(new(current))
	}
}

// tick delivers tick number round to the replicas that need it. previous is the number of the last
// tick. It returns all replicas. If there are none, the goroutine must exit.
func (t *Ticks) tick(previous, round uint64) []*Replica {
	t.mu.Lock()
	all := t.replicas
	floor := t.floor
	t.running = len(all) > 0
	t.mu.Unlock()

	deliver := func() {
		missed := round - previous - 1
		for _, r := range all {
			if r.floor != floor {
				r.floor = floor
				r.call(func(now int64) {
					_ = r.core.SetTiming(now, floor) // Ticks.SetTiming has validated it
				})
			}

			// A quiescent replica gets only one tick in every core.QuietStride.
			skipsTick := r.quiescent.Load() && core.SameStride(previous, round)
			if !skipsTick {
				tickReplica(r, round, missed)
			}
		}
	}

	if t.Together == nil {
		deliver()
	} else {
		t.Together(deliver)
	}
	return all
}

// tickReplica delivers tick number round. missed is the number of ticks that were skipped just
// before it.
func tickReplica(r *Replica, round, missed uint64) {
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
