package volumeserver

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"holdfast/internal/base/limit"
)

const (
	// maxArrivals is the number of new connections whose entries may be in the log at a time.
	maxArrivals = 256
	// maxHostArrivals is the share of one address, whose entries wait behind its own writes.
	maxHostArrivals = maxArrivals / 2
	// arrivalTimeout is how long one of them counts. Reads do not need the log, so a log that is
	// stuck on a full disk must not shut new clients out.
	arrivalTimeout = 5 * time.Second
)

// arrivals admits new connections in order, and as fast as the log is applied. It has a token for
// each connection whose entry has not been applied yet.
//
// The turnstile alone would admit clients while any processor is idle. But a single goroutine
// applies the log, and takes turns with all readers at the volume's lock. After a failover with
// thousands of clients, it would fall behind by so many seconds that the leader seemed to hang.
type arrivals struct {
	tokens chan struct{}
	hosts  *limit.Semaphores // a connection takes a slot of its address first
}

func newArrivals() *arrivals {
	return &arrivals{tokens: make(chan struct{}, maxArrivals), hosts: limit.NewSemaphores(maxHostArrivals)}
}

// enter waits until there is room for a connection. leave may be called more than once.
func (a *arrivals) enter(client netip.Addr) (leave func()) {
	// As at the turnstile, the wait cannot be canceled.
	a.hosts.Acquire(context.Background(), client, 1)
	a.tokens <- struct{}{}

	release := sync.OnceFunc(func() {
		<-a.tokens
		a.hosts.Release(client, 1)
	})
	timer := time.AfterFunc(arrivalTimeout, release)
	return func() {
		timer.Stop()
		release()
	}
}

// full reports whether new connections may have to wait.
func (a *arrivals) full() bool { return len(a.tokens) >= maxHostArrivals }
