package limit

import (
	"context"
	"net/netip"
	"sync"

	"golang.org/x/sync/semaphore"
)

// Semaphores limits the number of concurrent operations for each address. Waiters are served in
// order. An address uses memory only while it has running or waiting operations. Semaphores is safe
// for concurrent use.
type Semaphores struct {
	each int

	mu     sync.Mutex
	byAddr map[netip.Addr]*addrSemaphore
}

type addrSemaphore struct {
	slots *semaphore.Weighted
	users int // holders and waiters
}

// NewSemaphores returns semaphores with the given number of slots for each address.
func NewSemaphores(each int) *Semaphores {
	return &Semaphores{each: each, byAddr: make(map[netip.Addr]*addrSemaphore)}
}

// use adds n to the user count of address a and returns the address's semaphore.
func (s *Semaphores) use(a netip.Addr, n int) *semaphore.Weighted {
	s.mu.Lock()
	defer s.mu.Unlock()
	sem := s.byAddr[a]
	if sem == nil {
		sem = &addrSemaphore{slots: semaphore.NewWeighted(int64(s.each))}
		s.byAddr[a] = sem
	}
	if sem.users += n; sem.users == 0 {
		delete(s.byAddr, a)
	}
	return sem.slots
}

// Available reports whether an address has a free slot at the moment.
func (s *Semaphores) Available(a netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sem := s.byAddr[a]
	return sem == nil || sem.users < s.each
}

// Acquire waits for a slot. It returns false if ctx is done first.
func (s *Semaphores) Acquire(ctx context.Context, a netip.Addr) bool {
	if s.use(a, 1).Acquire(ctx, 1) != nil {
		s.use(a, -1)
		return false
	}
	return true
}

// TryAcquire takes a slot if one is free, and reports whether it did.
func (s *Semaphores) TryAcquire(a netip.Addr) bool {
	if !s.use(a, 1).TryAcquire(1) {
		s.use(a, -1)
		return false
	}
	return true
}

// Release frees a slot that the caller has acquired.
func (s *Semaphores) Release(a netip.Addr) { s.use(a, -1).Release(1) }
