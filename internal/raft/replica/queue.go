package replica

import "sync"

// queue passes work to a worker in order. The worker takes all queued items in one batch. A helper
// goroutine that is already running may do the work instead (help.go).
type queue[T any] struct {
	wake chan struct{} // holds at most one token
	// working is held while items are taken and processed. It is acquired before mu.
	working sync.Mutex
	ended   bool // work has failed or the worker has exited, so nothing more is processed

	mu    sync.Mutex
	items []T
	// offered means that the next signal is left to a helper, and owed means that a signal has been
	// left to one.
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

// serve runs the worker. It returns when done is closed and no helper is active. If then is not
// nil, it is called after each call of do.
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

// work processes the queued items unless suits rejects them, and reports whether it processed any.
// It is called with working held and releases it.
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
		q.ended = true // stays set if do panics
		q.ended = !do(items)
	}
	return take
}

// offer announces that help will be called soon.
func (q *queue[T]) offer() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.offered = true
}

// settle ends an offer, and reports whether a signal was suppressed because of it.
func (q *queue[T]) settle() (owed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	owed, q.offered, q.owed = q.owed, false, false
	return owed
}

// withdraw hands any work that was left to a helper back to the worker.
func (q *queue[T]) withdraw() {
	if q.settle() {
		q.wakeWorker()
	}
}

// help processes the work that was left to a helper, if suits accepts it and no other goroutine is
// working, and reports whether it did. Otherwise the worker processes it.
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
