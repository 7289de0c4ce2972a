package replica

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
)

// Ticks tells all replicas of a process of the ticks that they need, from one goroutine, which
// takes the turns of those that have nothing else to do: were each of them woken, a hundred idle
// groups would keep a small machine busy with switching threads. And as they all tick together,
// their heartbeats can leave together. The zero value is ready for use.
type Ticks struct {
	// Together, if not nil, calls a function and sends in one packet the heartbeats that were made
	// meanwhile (transport.Transport.Together). It is set before the first replica starts.
	Together func(func())
	// Stirred, if not nil, is called again and again while a replica is not quiet or ticks come
	// late. It is set before the first replica starts.
	Stirred func()

	mu      sync.Mutex
	tickers map[time.Duration]*ticker // by the length of their ticks; each has its goroutine
}

// ticker is for the replicas whose ticks have one length. Ticks fall on the beats of the process
// (wait.Beats), and have their numbers.
type ticker struct {
	interval time.Duration
	replicas []*Replica // guarded by Ticks.mu, and never changed in place
	// dozes: the goroutine may sleep through the next tick, unless it is sent to hurry.
	dozes atomic.Bool
	hurry chan struct{} // holds at most one token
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
	k.rouse()
}

// leave ends the ticks of a replica. When none is left, the goroutine ends at its next tick.
func (t *Ticks) leave(r *Replica) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if k := t.tickers[r.cfg.Timing.Tick]; k != nil {
		k.replicas = slices.DeleteFunc(slices.Clone(k.replicas), func(other *Replica) bool { return other == r })
	}
}

// setStride notes of how many ticks a replica needs one.
func (t *Ticks) setStride(r *Replica, stride uint64) {
	if r.stride.Load() == stride || r.stride.Swap(stride) < stride {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if k := t.tickers[r.cfg.Timing.Tick]; k != nil {
		k.rouse()
	}
}

// rouse makes sure that the next tick is not slept through.
func (k *ticker) rouse() {
	if k.dozes.Swap(false) {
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
			t.stirred()
			wakeAt(min(next, wait.Beats(k.interval)+1))
			continue
		case <-timer.C:
		}
		round := max(next, wait.Beats(k.interval))
		late := round - next
		// Mostly the next tick is as far as the last. Later another thread has gone to sleep, which
		// would have to be woken to learn of the timer.
		wakeAt(2*round - done)
		needed := t.tick(k, done, round, late)
		if needed == 0 {
			return
		}
		wakeAt(needed)
		done = round
	}
}

func (t *Ticks) stirred() {
	if t.Stirred != nil {
		t.Stirred()
	}
}

// tick tells the replicas of the tick round, which follows done and comes late by so many. It
// returns the next one that is needed, 0 if there are no replicas.
func (t *Ticks) tick(k *ticker, done, round, late uint64) (next uint64) {
	k.dozes.Store(true) // before the strides are read, so that no change of them is missed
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
		k.dozes.Store(false)
	}
	if next == round+1 || late > 0 {
		t.stirred()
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
		r.inbox.signal() // a long turn would keep the other replicas waiting
	}
}
