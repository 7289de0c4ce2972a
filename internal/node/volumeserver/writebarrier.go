package volumeserver

import (
	"sync"
	"sync/atomic"
	"time"
)

// writeBarrier keeps requests that mutate waiting for a moment, so that what clients never cease to
// change can be looked at while nobody does. The zero value holds nothing.
type writeBarrier struct {
	mu    sync.RWMutex
	taken atomic.Bool // requests wait, on purpose
}

// enter waits while requests are held; leave follows when the request is in the log's hands.
func (h *writeBarrier) enter() { h.mu.RLock() }

func (h *writeBarrier) leave() { h.mu.RUnlock() }

// take waits until the requests that have entered have left, and holds further ones until release
// is called, or for as long as most.
func (h *writeBarrier) take(most time.Duration) (release func()) {
	h.taken.Store(true)
	h.mu.Lock()
	unlock := sync.OnceFunc(func() {
		h.taken.Store(false)
		h.mu.Unlock()
	})
	timer := time.AfterFunc(most, unlock)
	return func() {
		timer.Stop()
		unlock()
	}
}
