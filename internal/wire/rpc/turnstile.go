package rpc

import (
	"runtime"
	"sync"
	"time"
)

// crowd is passed by a server's connection when it is accepted, with its first call, and when it
// ends. After a failover thousands do that at once. Go has no priorities: in its run queue they
// would all be ahead of the heartbeats, and the new leader would lose its lease. There is one for
// the process, as there is one such queue.
var crowd turnstile

func (c *Conn) passTurnstile() {
	if c.shared != nil {
		crowd.pass()
	}
}

// turnstile lets goroutines through in groups, and everybody else in between.
type turnstile struct {
	mu     sync.Mutex
	passed int
}

const (
	// turnstileGroup take some milliseconds together.
	turnstileGroup = 64
	// turnstileGap leaves the processors without work: only then does Go look at all sockets.
	turnstileGap = 100 * time.Microsecond
)

func (t *turnstile) pass() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.passed++; t.passed%turnstileGroup == 0 {
		runtime.Gosched() // until those have run that were let through
		time.Sleep(turnstileGap)
	}
}
