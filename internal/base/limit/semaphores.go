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
	slotsPerAddr int

	mu     sync.Mutex
	byAddr map[netip.Addr]*addrSemaphore
}

type addrSemaphore struct {
	slots *semaphore.Weighted
	users int // slots that are held or waited for
}

// NewSemaphores returns semaphores with the given number of slots for each address.
func NewSemaphores(each int) *Semaphores {
	return &Semaphores{slotsPerAddr: each, byAddr: make(map[netip.Addr]*addrSemaphore)}
}

// adjustUsers adds n, which may be negative, to the slots that an address holds or waits for, and
// returns the address's semaphore. The semaphore stays in the map only while that count is not
// zero.
func (s *Semaphores) adjustUsers(addr netip.Addr, n int) *semaphore.Weighted {
	s.mu.Lock()
	defer s.mu.Unlock()

	sem := s.byAddr[addr]
	if sem == nil {
		sem = &addrSemaphore{slots: semaphore.NewWeighted(int64(s.slotsPerAddr))}
		s.byAddr[addr] = sem
	}

	sem.users += n
	if sem.users == 0 {
		delete(s.byAddr, addr)
	}
	return sem.slots
}

// Available reports whether an address has n free slots at the moment.
func (s *Semaphores) Available(addr netip.Addr, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sem := s.byAddr[addr]
	return sem == nil || sem.users+n <= s.slotsPerAddr
}

// Acquire waits for n slots. It returns false if ctx is done first.
func (s *Semaphores) Acquire(ctx context.Context, addr netip.Addr, n int) bool {
	slots := s.adjustUsers(addr, n)
	if err := slots.Acquire(ctx, int64(n)); err != nil {
		s.adjustUsers(addr, -n)
		return false
	}
	return true
}

// TryAcquire takes n slots if they are free, and reports whether it did.
func (s *Semaphores) TryAcquire(addr netip.Addr, n int) bool {
	slots := s.adjustUsers(addr, n)
	if !slots.TryAcquire(int64(n)) {
		s.adjustUsers(addr, -n)
		return false
	}
	return true
}

// Release frees n slots that the caller has acquired.
func (s *Semaphores) Release(addr netip.Addr, n int) {
	slots := s.adjustUsers(addr, -n)
	slots.Release(int64(n))
}
