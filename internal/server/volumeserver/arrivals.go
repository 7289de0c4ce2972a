package volumeserver

import (
	"net/netip"
	"sync"
	"time"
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

	mu    sync.Mutex
	hosts map[netip.Addr]*hostArrivals
}

// hostArrivals has the tokens of one address, which a connection takes first.
type hostArrivals struct {
	tokens chan struct{}
	conns  int // that have a token or wait for one
}

func newArrivals() *arrivals {
	return &arrivals{tokens: make(chan struct{}, maxArrivals), hosts: make(map[netip.Addr]*hostArrivals)}
}

// count changes the number of an address's connections, and returns its tokens.
func (a *arrivals) count(client netip.Addr, change int) chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()

	host := a.hosts[client]
	if host == nil {
		host = &hostArrivals{tokens: make(chan struct{}, maxHostArrivals)}
		a.hosts[client] = host
	}
	host.conns += change
	if host.conns == 0 {
		delete(a.hosts, client)
	}
	return host.tokens
}

// enter waits until there is room for a connection. leave may be called more than once.
func (a *arrivals) enter(client netip.Addr) (leave func()) {
	hostTokens := a.count(client, 1)
	hostTokens <- struct{}{}
	a.tokens <- struct{}{}

	release := sync.OnceFunc(func() {
		<-a.tokens
		<-hostTokens
		a.count(client, -1)
	})
	timer := time.AfterFunc(arrivalTimeout, release)
	return func() {
		timer.Stop()
		release()
	}
}

// full reports whether new connections may have to wait.
func (a *arrivals) full() bool { return len(a.tokens) >= maxHostArrivals }
