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
	// spare is the semaphore that was last removed from byAddr, or nil. Without it, each operation
	// of an otherwise idle address would allocate one.
	spare *addrSemaphore
}

type addrSemaphore struct {
	slots *semaphore.Weighted
	users int // slots that are held or waited for
}

// NewSemaphores returns semaphores with the given number of slots for each address.
func NewSemaphores(each int) *Semaphores {
	return &Semaphores{slotsPerAddr: each, byAddr: make(map[netip.Addr]*addrSemaphore)}
}

// join adds n to the slots that an address holds or waits for, and returns the address's semaphore.
// The semaphore stays in the map only while that count is not zero.
func (s *Semaphores) join(addr netip.Addr, n int) *semaphore.Weighted {
	s.mu.Lock()
	defer s.mu.Unlock()

	sem := s.byAddr[addr]
	if sem == nil {
		sem = s.spare
		s.spare = nil
		if sem == nil {
			sem = &addrSemaphore{slots: semaphore.NewWeighted(int64(s.slotsPerAddr))}
		}
		s.byAddr[addr] = sem
	}

	sem.users += n
	return sem.slots
}

// leave undoes join, and frees the slots if they were acquired.
func (s *Semaphores) leave(addr netip.Addr, n int, acquired bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	sem := s.byAddr[addr]
	if acquired {
		sem.slots.Release(int64(n))
	}

	sem.users -= n
	if sem.users == 0 {
		delete(s.byAddr, addr)
		s.spare = sem
	}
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
	slots := s.join(addr, n)
	if err := slots.Acquire(ctx, int64(n)); err != nil {
		s.leave(addr, n, false /* acquired */)
		return false
	}
	return true
}

// TryAcquire takes n slots if they are free, and reports whether it did.
func (s *Semaphores) TryAcquire(addr netip.Addr, n int) bool {
	slots := s.join(addr, n)
	if !slots.TryAcquire(int64(n)) {
		s.leave(addr, n, false /* acquired */)
		return false
	}
	return true
}

// Release frees n slots that the caller has acquired.
func (s *Semaphores) Release(addr netip.Addr, n int) { s.leave(addr, n, true /* acquired */) }
