package rpc

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
)

// TestTurnstileYields counts how many goroutines of a burst run ahead of a goroutine that is ready
// to run.
func TestTurnstileYields(t *testing.T) {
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
			t.Fatalf("%d goroutines passed in a row, want at most %d", now-seen, 4*turnstileGroup)
		}
		seen = now
	}
}

// TestConnectionsPassTheTurnstile checks that a server's connection passes three times: when it is
// accepted, at its first call, and when it closes.
func TestConnectionsPassTheTurnstile(t *testing.T) {
	passed := func() int {
		connTurnstile.mu.Lock()
		defer connTurnstile.mu.Unlock()
		return connTurnstile.passed
	}

	before := passed()
	s := startServer(t, ServerConfig{Conn: ConnConfig{Handler: HandlerFunc(echo)}})
	c := dial(t, s.addr, ConnConfig{})
	for range 2 {
		if _, err := c.Call(t.Context(), 1, 1, 1, &Auth{}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if n := passed() - before; n != 2 {
		t.Errorf("%d passes after the first calls, want 2", n)
	}

	s.stop()
	if n := passed() - before; n != 3 {
		t.Errorf("%d passes after the end, want 3", n)
	}
}
