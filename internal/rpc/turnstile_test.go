package rpc

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
)

// TestCrowdLeavesRoom counts how many of a crowd get ahead of a goroutine that is ready to run.
func TestCrowdLeavesRoom(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const all = 40 * turnstileGroup
	var (
		gate   turnstile
		passed atomic.Int64
		wg     sync.WaitGroup
	)
	defer wg.Wait()
	start := make(chan struct{})
	for range all {
		wg.Go(func() {
			<-start
			gate.pass()
			passed.Add(1)
		})
	}
	close(start)
	for seen := int64(0); seen < all; runtime.Gosched() {
		now := passed.Load()
		if now-seen > 4*turnstileGroup {
			t.Fatalf("%d passed in a row", now-seen)
		}
		seen = now
	}
}
