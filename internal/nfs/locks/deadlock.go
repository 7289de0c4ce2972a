package locks

import "holdfast/internal/nfs/rangelock"

// A deadlock is detected by the request that would close a cycle of owners, each waiting for a lock
// that the next one holds. That request fails, and the other owners get their locks when its owner
// releases its own.
//
// A deadlock is reported only when it is certain. An NFSv3 client tells the server when it stops
// waiting. An NFSv4 client does not, but if it is still waiting it retries immediately when
// notified that the lock may be free. The server therefore notifies the waiters in the cycle that
// have not retried recently. A retry confirms the deadlock if all other waiters in the cycle have
// retried since the same owner's previous request.

// maxSearch limits the number of locks examined in a deadlock search, because the search blocks the
// volume.
const maxSearch = 200

// search is the state of a deadlock search for an owner that requests a lock.
type search struct {
	queue     *Queue
	requester *lockOwner
	// sinceCounter is a value of the table's ID counter, which serves as a clock. An NFSv4 waiter
	// is considered only if its last request came after it.
	sinceCounter uint64
	locksLeft    int // the number of locks that may still be examined
	seenOwners   map[*lockOwner]bool
	// path holds the NFSv4 waiters in the cycle, once it is found.
	path []*Waiter
}

// deadlock reports whether waiting for a lock would deadlock an owner. lastRequest is the value
// that the table's ID counter had at the owner's previous request for the lock, or 0 if there was
// none. If a deadlock is possible but not certain, deadlock returns the waiters that must retry to
// confirm it.
func (t *Queue) deadlock(
	file *file, owner *lockOwner, byteRange rangelock.Range, write bool, lastRequest uint64,
) (certain bool, toNotify []Waiter) {
	// An owner without a record holds no locks, so no other owner can be waiting for it.
	if owner == nil {
		return false, nil
	}

	// A cycle is certain if all of its NFSv4 waiters have retried since lastRequest.
	if lastRequest > 0 {
		recent := t.newSearch(owner, lastRequest)
		if recent.holderWaitsForRequester(file, owner, byteRange, write) {
			return true, nil
		}
	}

	// This search also follows the NFSv4 waiters that may have stopped waiting.
	all := t.newSearch(owner, 0 /* since */)
	if !all.holderWaitsForRequester(file, owner, byteRange, write) {
		return false, nil
	}

	// Without NFSv4 waiters the cycle is certain too, because NFSv3 clients cancel their waits.
	if len(all.path) == 0 {
		return true, nil
	}
	for _, waiter := range all.path {
		toNotify = append(toNotify, *waiter)
	}
	return false, toNotify
}

func (t *Queue) newSearch(from *lockOwner, since uint64) search {
	return search{
		queue:        t,
		requester:    from,
		sinceCounter: since,
		locksLeft:    maxSearch,
		seenOwners:   make(map[*lockOwner]bool),
	}
}

// holderWaitsForRequester reports whether the holder of any lock that conflicts with owner's
// request is waiting for s.requester. It gives up and returns false once the search has examined
// maxSearch locks.
func (s *search) holderWaitsForRequester(file *file, owner *lockOwner, byteRange rangelock.Range, write bool) bool {
	for held := range file.locks.Conflicts(owner, byteRange, write) {
		if s.locksLeft == 0 {
			return false
		}
		s.locksLeft--
		if s.waitsForRequester(held.Owner) {
			return true
		}
	}
	return false
}

// waitsForRequester reports whether an owner is waiting for s.requester, directly or indirectly. If
// so, it adds the NFSv4 waiters along that chain to s.path.
func (s *search) waitsForRequester(owner *lockOwner) bool {
	if owner == s.requester {
		return true
	}

	// A courtesy client cannot be part of a deadlock, because its locks can be revoked.
	if s.seenOwners[owner] || owner.client.Lapsed() {
		return false
	}
	s.seenOwners[owner] = true

	// An NFSv3 owner has its own list of waits.
	for _, waiter := range owner.waits {
		if waiter.granted {
			continue
		}
		if s.holderWaitsForRequester(waiter.file, owner, waiter.span(), waiter.write) {
			return true
		}
	}

	// The waits of an NFSv4 owner are kept by name.
	for _, waiter := range s.queue.waits[waiterName{client: owner.client.id, owner: owner.name}] {
		if waiter.lastRequest <= s.sinceCounter {
			continue
		}
		file := s.queue.index.files[waiter.Ino]
		if s.holderWaitsForRequester(file, owner, waiter.byteRange, waiter.Type.write()) {
			s.path = append(s.path, waiter)
			return true
		}
	}
	return false
}
