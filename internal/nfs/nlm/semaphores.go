package nlm

import (
	"net/netip"
	"sync"
)

// addrSemaphores limits the number of concurrent calls to each address.
type addrSemaphores struct {
	limit  int
	mu     sync.Mutex
	byAddr map[netip.Addr]chan struct{}
}

// forAddr returns the semaphore for an address. The caller acquires it by sending, and releases it
// by receiving.
func (t *addrSemaphores) forAddr(a netip.Addr) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.byAddr[a]
	if c == nil {
		if t.byAddr == nil {
			t.byAddr = make(map[netip.Addr]chan struct{})
		}
		c = make(chan struct{}, t.limit)
		t.byAddr[a] = c
	}
	return c
}

// prune removes the addresses with no calls in flight. A caller that has just obtained one of their
// semaphores may exceed the limit by one, which is harmless.
func (t *addrSemaphores) prune() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for a, c := range t.byAddr {
		if len(c) == 0 {
			delete(t.byAddr, a)
		}
	}
}
