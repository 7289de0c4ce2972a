package replica

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
)

// Ticks delivers ticks to all replicas of a process from one goroutine, which also runs the loop
// iterations of otherwise idle replicas. If each replica were woken separately, a hundred idle
// groups would keep a small machine busy with context switches. Because all replicas tick together,
// their heartbeats can also be batched. The zero value is ready for use.
type Ticks struct {
	// Together, if not nil, calls a function and batches the heartbeats created during the call
	// into one packet (transport.Transport.Together). It must be set before the first replica
	// starts.
	Together func(func())

	mu      sync.Mutex
	tickers map[time.Duration]*ticker // by tick interval; each has its own goroutine
}

// ticker serves the replicas that share a tick interval. Ticks are aligned with, and numbered like,
// the beats of the process (wait.Beats).
type ticker struct {
	interval time.Duration
	replicas []*Replica // guarded by Ticks.mu, and never changed in place
	// sleeping means that the goroutine may sleep through the next tick unless it is signaled on
	// hurry.
	sleeping atomic.Bool
	hurry    chan struct{} // holds at most one token
}

func (t *Ticks) join(r *Replica) {
	interval := r.cfg.Timing.Tick
	t.mu.Lock()
	defer t.mu.Unlock()
	k := t.tickers[interval]
	if k == nil {
		k = &ticker{interval: interval, hurry: make(chan struct{}, 1)}
		if t.tickers == nil {
			t.tickers = make(map[time.Duration]*ticker)
		}
		t.tickers[interval] = k
		go t.run(k)
	}
	k.replicas = append(slices.Clip(k.replicas), r)
	k.wake()
}

// leave stops the ticks of a replica. When no replica is left, the goroutine exits at its next
// tick.
func (t *Ticks) leave(r *Replica) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if k := t.tickers[r.cfg.Timing.Tick]; k != nil {
		k.replicas = slices.DeleteFunc(slices.Clone(k.replicas), func(other *Replica) bool { return other == r })
	}
}

// setStride records that a replica needs one tick per stride.
func (t *Ticks) setStride(r *Replica, stride uint64) {
	if r.stride.Load() == stride || r.stride.Swap(stride) < stride {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if k := t.tickers[r.cfg.Timing.Tick]; k != nil {
		k.wake()
	}
}

// wake ensures that the goroutine does not sleep through the next tick.
func (k *ticker) wake() {
	if k.sleeping.Swap(false) {
		select {
		case k.hurry <- struct{}{}:
		default:
		}
	}
}

func (t *Ticks) run(k *ticker) {
	done := wait.Beats(k.interval)
	next := done + 1
	timer := time.NewTimer(wait.UntilBeatNumber(k.interval, next))
	defer timer.Stop()
	wakeAt := func(round uint64) {
		if round != next {
			next = round
			timer.Reset(wait.UntilBeatNumber(k.interval, next))
		}
	}
	for {
		select {
		case <-k.hurry:
			wakeAt(min(next, wait.Beats(k.interval)+1))
			continue
		case <-timer.C:
		}
		round := max(next, wait.Beats(k.interval))
		late := round - next
		// The next interval usually equals the last, so set the timer now. If it were set later,
		// another thread would have gone to sleep and would have to be woken to pick up the timer.
		wakeAt(2*round - done)
		needed := t.tick(k, done, round, late)
		if needed == 0 {
			return
		}
		wakeAt(needed)
		done = round
	}
}

// tick delivers tick number round to the replicas. done is the previous tick, and late is the
// number of ticks by which round is overdue. It returns the number of the next tick that is needed,
// or 0 if there are no replicas.
func (t *Ticks) tick(k *ticker, done, round, late uint64) (next uint64) {
	k.sleeping.Store(true) // before the strides are read, so that no stride change is missed
	t.mu.Lock()
	all := k.replicas
	if len(all) == 0 {
		delete(t.tickers, k.interval)
	}
	t.mu.Unlock()
	tell := func() {
		for _, r := range all {
			if strideEnds(r.stride.Load(), done, round) {
				r.tick(round, late)
			}
			stride := max(r.stride.Load(), 1)
			if due := (round/stride + 1) * stride; next == 0 || due < next {
				next = due
			}
		}
	}
	if t.Together == nil {
		tell()
	} else {
		t.Together(tell)
	}
	if next == round+1 {
		k.sleeping.Store(false)
	}
	return next
}

func (r *Replica) tick(round, missed uint64) {
	unseen, alone := r.inbox.tickDue(round)
	if unseen {
		missed++
	}
	if missed > 0 {
		r.missedTicks.Add(missed)
	}
	if alone {
		r.work()
	} else {
		r.inbox.signal() // a long iteration here would delay the other replicas
	}
}
