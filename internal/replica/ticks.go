package replica

import (
	"slices"
	"sync"
	"time"
)

// Ticks tells all replicas of a process of every tick, from one goroutine, which takes the turns of
// those that have nothing else to do: were each of them woken, a hundred idle groups would keep a
// small machine busy with switching threads. And as they all tick together, their heartbeats can
// leave together. The zero value is ready for use.
type Ticks struct {
	// Together, if not nil, calls a function and sends in one packet the heartbeats that were made
	// meanwhile (transport.Transport.Together). It is set before the first replica starts.
	Together func(func())

	mu       sync.Mutex
	replicas map[time.Duration][]*Replica // by the length of their ticks; each has its goroutine
}

func (t *Ticks) join(r *Replica) {
	interval := r.cfg.Timing.Tick
	t.mu.Lock()
	defer t.mu.Unlock()
	all, running := t.replicas[interval]
	if t.replicas == nil {
		t.replicas = make(map[time.Duration][]*Replica)
	}
	t.replicas[interval] = append(all, r)
	if !running {
		go t.run(interval)
	}
}

// leave ends the ticks of a replica. When none is left, the goroutine ends at the next tick.
func (t *Ticks) leave(r *Replica) {
	interval := r.cfg.Timing.Tick
	t.mu.Lock()
	defer t.mu.Unlock()
	if all, running := t.replicas[interval]; running {
		t.replicas[interval] = slices.DeleteFunc(all, func(other *Replica) bool { return other == r })
	}
}

func (t *Ticks) run(interval time.Duration) {
	timer := time.NewTicker(interval)
	defer timer.Stop()
	last := time.Now()
	for round := uint64(0); ; round++ {
		<-timer.C
		now := time.Now()
		late := max(now.Sub(last)/interval-1, 0)
		last = now
		if !t.tick(interval, round, uint64(late)) {
			return
		}
	}
}

// tick tells the replicas, and reports false when there are none. round is the number of the
// tick, and late how many were missed.
func (t *Ticks) tick(interval time.Duration, round, late uint64) bool {
	t.mu.Lock()
	all := slices.Clone(t.replicas[interval])
	if len(all) == 0 {
		delete(t.replicas, interval)
	}
	t.mu.Unlock()
	if t.Together == nil {
		tell(all, round, late)
	} else {
		t.Together(func() { tell(all, round, late) })
	}
	return len(all) > 0
}

func tell(all []*Replica, round, late uint64) {
	for _, r := range all {
		unseen, alone := r.inbox.tickDue(round)
		missed := late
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
}
