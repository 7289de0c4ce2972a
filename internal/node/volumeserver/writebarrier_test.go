package volumeserver

import (
	"sync/atomic"
	"testing"
	"time"
)

func TestHold(t *testing.T) {
	var h writeBarrier
	held := func() bool {
		if h.mu.TryRLock() {
			h.mu.RUnlock()
			return false
		}
		return true
	}
	release := h.take(time.Hour)
	if !held() {
		t.Error("nothing is held")
	}
	release()
	release() // may be called again
	if held() {
		t.Error("it is held after the release")
	}
	// A barrier that is not released expires automatically.
	stale := h.take(time.Millisecond)
	h.enter()
	h.leave()
	release = h.take(time.Hour)
	stale() // releases a barrier that has already expired
	if !held() {
		t.Error("another caller's hold was released")
	}
	release()
	// take waits for requests that have entered.
	h.enter()
	var left atomic.Bool
	taken := make(chan bool)
	go func() {
		release := h.take(time.Hour)
		taken <- left.Load()
		release()
	}()
	left.Store(true)
	h.leave()
	if !<-taken {
		t.Error("the barrier was acquired before the active writers had left")
	}
}
