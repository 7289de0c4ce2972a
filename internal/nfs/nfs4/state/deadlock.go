package state

import "holdfast/internal/nfs/rangelock"

// A deadlock is found by whose wait would close the circle: each holds what the one before him
// waits for. He is told, and the others get their locks when he lets go of his.
//
// That is only done where it is certain. A client of NFSv3 says when it waits no longer. One of
// NFSv4 does not; but who is told that the lock may be free asks again at once if he still waits.
// So those in the circle who have not asked since are told, and the first of them who asks, when
// all others have asked since he did before, knows that it is one.

// maxSearch bounds the locks that are looked at to find a deadlock: the volume waits meanwhile.
const maxSearch = 200

// search is the search for a deadlock that somebody is in who wants a lock.
type search struct {
	t    *Tables
	from *lockOwner
	// since is from when on waiters of NFSv4 must have asked to count.
	since uint64
	left  int
	seen  map[*lockOwner]bool
	// path are the waiters of NFSv4 in the circle, once it is found.
	path []*Waiter
}

// deadlock reports whether an owner who would wait for a lock does so for ever. asked is when he
// asked for it before, 0 if he did not. If it is not certain, those who have to ask again for that
// are returned.
func (t *Tables) deadlock(f *file, o *lockOwner, r rangelock.Range, write bool, asked uint64) (certain bool, ask []Waiter) {
	if o == nil { // it holds nothing that another could wait for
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

// blocked reports whether one of those who have what an owner wants waits for the first.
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

// waits reports whether an owner waits, over however many others, for the first.
func (s *search) waits(o *lockOwner) bool {
	if o == s.from {
		return true
	}
	if s.seen[o] || o.client.lapsed != 0 { // a courtesy client gives way
		return false
	}
	s.seen[o] = true
	for _, w := range o.waits { // of NFSv3
		if !w.granted && s.blocked(w.file, o, span(w.offset, w.length), w.write) {
			return true
		}
	}
	for _, w := range s.t.waits[waiterName{o.client.id, o.owner}] {
		if w.asked > s.since && s.blocked(s.t.files[w.Ino], o, w.wants, w.Type.write()) {
			s.path = append(s.path, w)
			return true
		}
	}
	return false
}
