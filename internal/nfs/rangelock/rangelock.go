// Package rangelock tracks the byte-range locks of one file: which owner holds which ranges, shared
// or exclusive. It follows the rules of POSIX record locks and NFS (RFC 8881 section 9.3). An
// owner's locks never conflict with each other. A new lock replaces the owner's locks in its range,
// so locks are upgraded, downgraded, split and merged.
//
// A Set is deterministic: its contents and all results depend only on which locks are held, not on
// history or hashing. It is not safe for concurrent use.
package rangelock

import (
	"iter"
	"maps"
	"slices"
	"sort"
)

// EOF as the End of a Range means that the range extends to the end of the file, however large the
// file grows.
const EOF = ^uint64(0)

// Range is the bytes from Start to End, inclusive.
type Range struct {
	Start, End uint64
}

// FromOffset converts a request's offset and length to a Range. A length of all ones means to the
// end of the file. It reports false if the range is invalid under RFC 8881 section 18.10.3: the
// length is zero, or the sum exceeds 2^64-1. (Byte 2^64-1 can therefore be locked only as part of a
// range to the end of the file, and EOF is unambiguous.)
func FromOffset(offset, length uint64) (Range, bool) {
	if length == EOF {
		return Range{offset, EOF}, true
	}
	if length == 0 || length > EOF-offset {
		return Range{}, false
	}
	return Range{offset, offset + length - 1}, true
}

// Length returns the number of bytes, or all ones for a range to the end of file.
func (r Range) Length() uint64 {
	if r.End == EOF {
		return EOF
	}
	return r.End - r.Start + 1
}

// Lock is a byte-range lock held by an owner.
type Lock[O comparable] struct {
	Owner O
	Range
	Write bool // exclusive; otherwise shared
}

// Set holds the locks of one file.
type Set[O comparable] struct {
	compare func(a, b O) int
	// owners holds the locks of each owner that has any. They are sorted and disjoint, and locks of
	// the same kind are never adjacent.
	owners map[O][]span
	// shared and exclusive index the same locks across all owners.
	shared, exclusive tree[O]
	count             int
}

type span struct {
	Range
	write bool
}

// New returns an empty set. compare orders owners like cmp.Compare, and must be consistent with ==.
func New[O comparable](compare func(a, b O) int) *Set[O] {
	return &Set[O]{compare: compare, shared: tree[O]{compare: compare}, exclusive: tree[O]{compare: compare}}
}

// Len returns the number of locks.
func (s *Set[O]) Len() int { return s.count }

// Held reports whether owner holds any lock.
func (s *Set[O]) Held(owner O) bool {
	return len(s.owners[owner]) > 0
}

// All returns all locks, sorted by owner and then by start.
func (s *Set[O]) All() iter.Seq[Lock[O]] {
	return func(yield func(Lock[O]) bool) {
		for _, owner := range slices.SortedFunc(maps.Keys(s.owners), s.compare) {
			for _, l := range s.owners[owner] {
				if !yield(Lock[O]{owner, l.Range, l.write}) {
					return
				}
			}
		}
	}
}

// firstEndingAt returns the index of the first lock that ends at or after the given offset.
func firstEndingAt(locks []span, at uint64) int {
	return sort.Search(len(locks), func(i int) bool { return locks[i].End >= at })
}

// Conflict returns the first lock of another owner (by start, then owner) that prevents owner from
// locking r. Its cost is logarithmic in the number of locks on the file.
func (s *Set[O]) Conflict(owner O, r Range, write bool) (Lock[O], bool) {
	first := s.exclusive.first(owner, r.Start)
	if write {
		if l := s.shared.first(owner, r.Start); first == nil || (l != nil && s.shared.order(l.Start, l.Owner, first) < 0) {
			first = l
		}
	}
	// Later locks start no earlier than this one.
	if first == nil || first.Start > r.End {
		return Lock[O]{}, false
	}
	return first.Lock, true
}

// Conflicts returns all locks that prevent owner from locking r: exclusive locks first, then shared
// locks, each sorted by start and owner.
func (s *Set[O]) Conflicts(owner O, r Range, write bool) iter.Seq[Lock[O]] {
	return func(yield func(Lock[O]) bool) {
		if s.exclusive.root.each(owner, r, yield) && write {
			s.shared.root.each(owner, r, yield)
		}
	}
}

// Changes collects an operation's effects on a set, for a caller that mirrors the set. Removed must
// be applied before Added.
type Changes[O comparable] struct {
	Removed, Added []Lock[O]
}

// Reset empties c and keeps its memory.
func (c *Changes[O]) Reset() {
	clear(c.Removed)
	clear(c.Added)
	c.Removed = c.Removed[:0]
	c.Added = c.Added[:0]
}

// Lock gives owner a lock on r, replacing the owner's existing locks in that range. The caller must
// have checked that Conflict finds nothing. The number of locks grows by at most two. Changes are
// appended to ch unless it is nil.
func (s *Set[O]) Lock(owner O, r Range, write bool, ch *Changes[O]) {
	locks := s.owners[owner]
	// Include adjacent locks, which merge if they are of the same kind. The bounds cannot overflow
	// at either end.
	lo := firstEndingAt(locks, max(r.Start, 1)-1)
	hi := lo
	merged := span{r, write}
	var put [3]span
	n := 0
	var tail span
	hasTail := false
	for ; hi < len(locks) && (r.End == EOF || locks[hi].Start <= r.End+1); hi++ {
		l := locks[hi]
		if l.write == write {
			merged.Start = min(merged.Start, l.Start)
			merged.End = max(merged.End, l.End)
			continue
		}
		if l.Start < r.Start {
			put[n] = span{Range{l.Start, min(l.End, r.Start-1)}, l.write}
			n++
		}
		if l.End > r.End {
			tail = span{Range{max(l.Start, r.End+1), l.End}, l.write}
			hasTail = true
		}
	}
	put[n] = merged
	n++
	if hasTail {
		put[n] = tail
		n++
	}
	s.replace(owner, lo, hi, put[:n], ch)
}

// Unlock removes owner's locks on r, splitting locks that extend beyond it.
func (s *Set[O]) Unlock(owner O, r Range, ch *Changes[O]) {
	locks := s.owners[owner]
	lo := firstEndingAt(locks, r.Start)
	hi := lo
	var put [2]span
	n := 0
	for ; hi < len(locks) && locks[hi].Start <= r.End; hi++ {
		l := locks[hi]
		if l.Start < r.Start {
			put[n] = span{Range{l.Start, r.Start - 1}, l.write}
			n++
		}
		if l.End > r.End {
			put[n] = span{Range{r.End + 1, l.End}, l.write}
			n++
		}
	}
	s.replace(owner, lo, hi, put[:n], ch)
}

// Splits reports whether unlocking r would split one of owner's locks in two.
func (s *Set[O]) Splits(owner O, r Range) bool {
	locks := s.owners[owner]
	k := firstEndingAt(locks, r.Start)
	return k < len(locks) && locks[k].Start < r.Start && locks[k].End > r.End
}

// Touches reports whether owner has a lock on any part of r.
func (s *Set[O]) Touches(owner O, r Range) bool {
	locks := s.owners[owner]
	k := firstEndingAt(locks, r.Start)
	return k < len(locks) && locks[k].Start <= r.End
}

// Covers reports whether owner has all of r locked, exclusively if write is set.
func (s *Set[O]) Covers(owner O, r Range, write bool) bool {
	locks := s.owners[owner]
	for k := firstEndingAt(locks, r.Start); k < len(locks) && locks[k].Start <= r.Start; k++ {
		if write && !locks[k].write {
			return false
		}
		if locks[k].End >= r.End {
			return true
		}
		r.Start = locks[k].End + 1
	}
	return false
}

// Drop removes all of owner's locks.
func (s *Set[O]) Drop(owner O, ch *Changes[O]) {
	s.replace(owner, 0, len(s.owners[owner]), nil, ch)
}

// replace replaces an owner's locks from lo to hi with put, and records the net changes.
func (s *Set[O]) replace(owner O, lo, hi int, put []span, ch *Changes[O]) {
	locks := s.owners[owner]
	old := locks[lo:hi]
	// Only the outermost spans can be unchanged: neighbors of the other kind, or a lock that
	// already covered the request.
	for len(old) > 0 && len(put) > 0 && old[0] == put[0] {
		old, put, lo = old[1:], put[1:], lo+1
	}
	for len(old) > 0 && len(put) > 0 && old[len(old)-1] == put[len(put)-1] {
		old = old[:len(old)-1]
		put = put[:len(put)-1]
		hi = hi - 1
	}
	for _, l := range old {
		s.treeFor(l.write).remove(l.Start, owner)
		if ch != nil {
			ch.Removed = append(ch.Removed, Lock[O]{owner, l.Range, l.write})
		}
	}
	for _, l := range put {
		s.treeFor(l.write).insert(Lock[O]{owner, l.Range, l.write})
		if ch != nil {
			ch.Added = append(ch.Added, Lock[O]{owner, l.Range, l.write})
		}
	}
	s.count += len(put) - len(old)
	locks = slices.Replace(locks, lo, hi, put...)
	if len(locks) == 0 {
		delete(s.owners, owner)
		return
	}
	if s.owners == nil {
		s.owners = make(map[O][]span)
	}
	s.owners[owner] = locks
}

// treeFor returns the tree of exclusive locks if write is true, and the tree of shared locks
// otherwise.
func (s *Set[O]) treeFor(write bool) *tree[O] {
	if write {
		return &s.exclusive
	}
	return &s.shared
}
