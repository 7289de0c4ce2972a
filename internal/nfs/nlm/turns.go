package nlm

import (
	"net/netip"
	"sync"
)

// turns bounds what is under way to each address at the same time.
type turns struct {
	each  int
	mu    sync.Mutex
	taken map[netip.Addr]chan struct{}
}

// of returns a channel that has room for as many elements as may be under way to an address. Who
// sends one takes it out again when he is done.
func (t *turns) of(a netip.Addr) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.taken[a]
	if c == nil {
		if t.taken == nil {
			t.taken = make(map[netip.Addr]chan struct{})
		}
		c = make(chan struct{}, t.each)
		t.taken[a] = c
	}
	return c
}

// tidy forgets the addresses to which nothing is under way. Who has just asked for one of them may
// make it one more than allowed, which does no harm.
func (t *turns) tidy() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for a, c := range t.taken {
		if len(c) == 0 {
			delete(t.taken, a)
		}
	}
}
