package replica

import (
	"sync"

	"holdfast/internal/base/wait"
)

// queue passes work to a worker in order. The worker takes all queued items in one batch.
type queue[T any] struct {
	wake chan struct{} // holds at most one token

	mu    sync.Mutex
	items []T
}

func (q *queue[T]) init() { q.wake = make(chan struct{}, 1) }

func (q *queue[T]) put(items []T) {
	if len(items) == 0 {
		return
	}
	q.add(items)
	q.signal()
}

// add is like put, but does not wake the worker.
func (q *queue[T]) add(items []T) {
	q.mu.Lock()
	q.items = append(q.items, items...)
	q.mu.Unlock()
}

// isEmpty reports whether the worker has taken all items.
func (q *queue[T]) isEmpty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.items) == 0
}

// signal wakes the worker.
func (q *queue[T]) signal() { wait.Notify(q.wake) }

// serve runs the worker until process fails, or until done is closed and the items queued by then
// are processed.
func (q *queue[T]) serve(done <-chan struct{}, process func([]T) (ok bool)) {
	for ending := false; !ending; {
		select {
		case <-q.wake:
		case <-done:
			ending = true
		}

		q.mu.Lock()
		items := q.items
		q.items = nil
		q.mu.Unlock()

		if len(items) == 0 {
			continue
		}
		if ok := process(items); !ok {
			return
		}
	}
}
