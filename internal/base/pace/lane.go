package pace

import (
	"container/heap"
	"maps"
	"math"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
)

// lane is one queue of a Turnstile. It orders its waiters by start-time fair queueing (Goyal 1996):
// the work of each client lies end to end on an axis of virtual time, and the work that starts
// first is admitted next. A client thus pays for a large request afterward, and small requests
// cannot starve it.
type lane struct {
	// credit is the Cost that is left of this round. It is not positive while there are waiters, so
	// a newcomer cannot overtake them.
	credit  atomic.Int64
	lowMark atomic.Int64 // the credit below which low is notified
	low     chan<- struct{}

	mu         sync.Mutex
	waiters    waiterHeap
	arrivals   uint64
	virtualNow Cost                // the start of the work that was admitted last
	finish     map[netip.Addr]Cost // the end of each client's last work
	pruneAbove int                 // the size of finish at which old entries are removed
}

type waiter struct {
	start    Cost
	number   uint64 // breaks ties
	cost     Cost
	arrived  time.Time
	admitted chan struct{}
}

// pass waits for the client's turn, and returns how long that took.
func (l *lane) pass(client netip.Addr, cost Cost) time.Duration {
	if l.take(cost) {
		return 0
	}

	queued := l.enqueue(client, cost)
	if queued == nil {
		return 0
	}
	<-queued.admitted
	return time.Since(queued.arrived)
}

// take spends credit, and reports whether there was any. The last work of a round may exceed it.
func (l *lane) take(cost Cost) bool {
	left := l.credit.Add(-int64(cost))
	if left < l.lowMark.Load() {
		wait.Notify(l.low)
	}
	return left+int64(cost) > 0
}

// enqueue adds a waiter. It returns nil instead if a new round has admitted the work.
func (l *lane) enqueue(client netip.Addr, cost Cost) *waiter {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.take(cost) {
		return nil
	}
	if l.finish == nil {
		l.finish = make(map[netip.Addr]Cost)
	}

	// A new client starts after the present, or a stream of new addresses would stop virtual time.
	start := max(l.finish[client], l.virtualNow+1)
	l.finish[client] = start + cost
	l.arrivals++

	queued := &waiter{start: start, number: l.arrivals, cost: cost, arrived: time.Now(), admitted: make(chan struct{})}
	heap.Push(&l.waiters, queued)
	return queued
}

// refill starts a round, and admits as many waiters as it has room for. It returns the longest wait
// among those, or 0 if no waiter is left.
func (l *lane) refill(size Cost) (longestWait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := time.Now()
	left := size
	for left > 0 && len(l.waiters) > 0 {
		next := heap.Pop(&l.waiters).(*waiter)
		left -= next.cost
		l.virtualNow = next.start
		longestWait = max(longestWait, now.Sub(next.arrived))
		close(next.admitted)
	}

	l.lowMark.Store(int64(size / 2))
	l.credit.Store(int64(left))
	if left < size/2 {
		wait.Notify(l.low)
	}

	if len(l.waiters) == 0 {
		l.finish = nil
		return 0
	}
	if len(l.finish) > l.pruneAbove {
		maps.DeleteFunc(l.finish, func(_ netip.Addr, finish Cost) bool { return finish <= l.virtualNow })
		l.pruneAbove = 2 * len(l.finish)
	}
	return longestWait
}

// open starts a round that never ends.
func (l *lane) open() { l.refill(math.MaxInt64) }

type waiterHeap []*waiter

func (h waiterHeap) Len() int { return len(h) }

func (h waiterHeap) Less(i, j int) bool {
	if h[i].start != h[j].start {
		return h[i].start < h[j].start
	}
	return h[i].number < h[j].number
}

func (h waiterHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *waiterHeap) Push(x any)   { *h = append(*h, x.(*waiter)) }

func (h *waiterHeap) Pop() any {
	last := len(*h) - 1
	popped := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return popped
}
