package rpc

import (
	"runtime"
	"time"

	"holdfast/internal/base/wait"
)

// connTurnstile throttles a server's connections when they are accepted, at their first call, and
// when they close. After a failover, thousands of connections reach these points simultaneously.
// Goroutines have no priorities, so they would all be ahead of the heartbeats in the run queue, and
// the new leader would lose its lease. There is one turnstile per process, because all servers
// share the Go scheduler.
var connTurnstile turnstile

// passTurnstile passes connTurnstile if the connection belongs to a server.
func (c *Conn) passTurnstile() {
	if c.shared != nil {
		connTurnstile.pass()
	}
}

// turnstile lets goroutines through in batches, so that other goroutines can run in between.
type turnstile struct {
	mu     wait.Mutex
	passed int
}

const (
	// turnstileGroup is the batch size. A batch takes a few milliseconds to run.
	turnstileGroup = 64
	// turnstileGap is the pause between batches. It lets the processors go idle, which is the only
	// time that Go polls all sockets.
	turnstileGap = 100 * time.Microsecond
)

// pass lets the caller through. The last goroutine of a batch pauses while it holds mu, which keeps
// the next batch waiting.
func (t *turnstile) pass() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.passed++
	if t.passed%turnstileGroup == 0 {
		runtime.Gosched() // let the admitted goroutines run
		time.Sleep(turnstileGap)
	}
}
