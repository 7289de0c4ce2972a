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
	t    *Queue
	from *lockOwner
	// since is a counter value. An NFSv4 waiter is considered only if its last request came after
	// it.
	since uint64
	left  int
	seen  map[*lockOwner]bool
	// path holds the NFSv4 waiters in the cycle, once it is found.
	path []*Waiter
}

// deadlock reports whether waiting for a lock would deadlock an owner. asked is the counter value
// at the owner's previous request for the lock, or 0 if there was none. If a deadlock is possible
// but not certain, deadlock returns the waiters that must retry to confirm it.
func (t *Queue) deadlock(f *file, o *lockOwner, r rangelock.Range, write bool, asked uint64) (certain bool, ask []Waiter) {
	if o == nil { // the owner holds no locks, so no other owner can be waiting for it
		return false, nil
	}
	for _, since := range []uint64{asked, 0} {
		s := search{t: t, from: o, since: since, left: maxSearch, seen: make(map[*lockOwner]bool)}
		if !s.blocked(f, o, r, write) {
			continue
		}
		if since > 0 || len(s.path) == 0 {
			return true, nil
		}
		for _, w := range s.path {
			ask = append(ask, *w)
		}
		return false, ask
	}
	return false, nil
}

// blocked reports whether the holder of any lock that conflicts with o's request is waiting for
// s.from.
func (s *search) blocked(f *file, o *lockOwner, r rangelock.Range, write bool) bool {
	for held := range f.locks.Conflicts(o, r, write) {
		if s.left == 0 {
			return false
		}
		s.left--
		if s.waits(held.Owner) {
			return true
		}
	}
	return false
}

// waits reports whether an owner is waiting for s.from, directly or indirectly.
func (s *search) waits(o *lockOwner) bool {
	if o == s.from {
		return true
	}
	if s.seen[o] || o.client.lapsedAt != 0 { // a courtesy client's locks can be revoked
		return false
	}
	s.seen[o] = true
	for _, w := range o.waits { // NFSv3 waits
		if !w.granted && s.blocked(w.file, o, span(w.offset, w.length), w.write) {
			return true
		}
	}
	for _, w := range s.t.waits[waiterName{o.client.id, o.owner}] {
		if w.lastRequest > s.since && s.blocked(s.t.index.files[w.Ino], o, w.byteRange, w.Type.write()) {
			s.path = append(s.path, w)
			return true
		}
	}
	return false
}
