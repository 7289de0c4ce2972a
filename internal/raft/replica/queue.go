package replica

import "sync"

// queue hands work to a worker, in order. The worker takes all there is at once. Somebody who is
// awake anyway may do it in the worker's place (help.go).
type queue[T any] struct {
	wake chan struct{} // holds at most one token
	// working is held while items are taken and done. It comes before mu.
	working sync.Mutex
	ended   bool // work has failed, or the worker is gone: nothing is done any more

	mu    sync.Mutex
	items []T
	// offered: the next signal is left to a helper. owed: one was.
	offered, owed bool
}

func (q *queue[T]) init() { q.wake = make(chan struct{}, 1) }

func (q *queue[T]) put(items []T) {
	if len(items) == 0 {
		return
	}
	q.add(items)
	q.signal()
}

// add is put, but does not wake the worker.
func (q *queue[T]) add(items []T) {
	q.mu.Lock()
	q.items = append(q.items, items...)
	q.mu.Unlock()
}

// signal wakes the worker, unless help was offered.
func (q *queue[T]) signal() {
	q.mu.Lock()
	offered := q.offered
	q.offered, q.owed = false, offered
	q.mu.Unlock()
	if !offered {
		q.wakeWorker()
	}
}

func (q *queue[T]) wakeWorker() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// serve is the worker. It returns when done is closed and nobody helps any more. then, if not nil,
// follows each call of do.
func (q *queue[T]) serve(done <-chan struct{}, do func([]T) (ok bool), then func()) {
	defer func() {
		q.working.Lock()
		defer q.working.Unlock()
		q.ended = true
	}()
	for ending := false; !ending; {
		select {
		case <-q.wake:
		case <-done:
			ending = true
		}
		q.working.Lock()
		if q.work(nil, do) && then != nil {
			then()
		}
	}
}

// work does what is queued, unless it does not suit, and reports whether it did something. It is
// called with working held and releases it.
func (q *queue[T]) work(suits func([]T) bool, do func([]T) (ok bool)) bool {
	defer q.working.Unlock()
	q.mu.Lock()
	items := q.items
	take := len(items) > 0 && !q.ended && (suits == nil || suits(items))
	if take {
		q.items = nil
	}
	q.mu.Unlock()
	if take {
		q.ended = true // also if it panics
		q.ended = !do(items)
	}
	return take
}

// offer says that help is going to be called soon.
func (q *queue[T]) offer() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.offered = true
}

// settle ends an offer, and reports whether a signal was left out for it.
func (q *queue[T]) settle() (owed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	owed, q.offered, q.owed = q.owed, false, false
	return owed
}

// withdraw leaves to the worker what was left to a helper.
func (q *queue[T]) withdraw() {
	if q.settle() {
		q.wakeWorker()
	}
}

// help does what was left to a helper, if it suits and nobody is at work, and reports whether it
// did. Otherwise the worker does it.
func (q *queue[T]) help(suits func([]T) bool, do func([]T) (ok bool)) bool {
	if !q.settle() {
		return false
	}
	if q.working.TryLock() && q.work(suits, do) {
		return true
	}
	q.wakeWorker()
	return false
}
