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
	users int // slots that are held or waited for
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
	sem.users += n
	if sem.users == 0 {
		delete(s.byAddr, a)
	}
	return sem.slots
}

// Available reports whether an address has n free slots at the moment.
func (s *Semaphores) Available(a netip.Addr, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sem := s.byAddr[a]
	return sem == nil || sem.users+n <= s.each
}

// Acquire waits for n slots. It returns false if ctx is done first.
func (s *Semaphores) Acquire(ctx context.Context, a netip.Addr, n int) bool {
	if s.use(a, n).Acquire(ctx, int64(n)) != nil {
		s.use(a, -n)
		return false
	}
	return true
}

// TryAcquire takes n slots if they are free, and reports whether it did.
func (s *Semaphores) TryAcquire(a netip.Addr, n int) bool {
	if !s.use(a, n).TryAcquire(int64(n)) {
		s.use(a, -n)
		return false
	}
	return true
}

// Release frees n slots that the caller has acquired.
func (s *Semaphores) Release(a netip.Addr, n int) { s.use(a, -n).Release(int64(n)) }
