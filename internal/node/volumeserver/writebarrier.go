package volumeserver

import (
	"sync"
	"sync/atomic"
	"time"
)

// writeBarrier briefly blocks mutating requests, so that data that clients change continuously can
// be read in a stable state. The zero value blocks nothing.
type writeBarrier struct {
	mu    sync.RWMutex
	taken atomic.Bool // requests are deliberately blocked
}

// enter waits while requests are blocked. Call leave once the request has been handed to the log.
func (h *writeBarrier) enter() { h.mu.RLock() }

func (h *writeBarrier) leave() { h.mu.RUnlock() }

// take waits until all requests that have entered have left. It then blocks further requests until
// release is called or the given duration has elapsed.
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
