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
		return Range{Start: offset, End: EOF}, true
	}
	if length == 0 || length > EOF-offset {
		return Range{}, false
	}
	return Range{Start: offset, End: offset + length - 1}, true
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

// span is a lock without its owner.
type span struct {
	Range
	write bool
}

// before returns the part of the span below an offset. The span must start below it.
func (s span) before(offset uint64) span {
	s.End = min(s.End, offset-1)
	return s
}

// after returns the part of the span above an offset. The span must end above it.
func (s span) after(offset uint64) span {
	s.Start = max(s.Start, offset+1)
	return s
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
			for _, held := range s.owners[owner] {
				if !yield(Lock[O]{Owner: owner, Range: held.Range, Write: held.write}) {
					return
				}
			}
		}
	}
}

// firstEndingAt returns the index of the first lock that ends at or after the given offset.
func firstEndingAt(locks []span, offset uint64) int {
	return sort.Search(len(locks), func(i int) bool { return locks[i].End >= offset })
}

// overlapping returns the bounds for which locks[lo:hi] are the locks that overlap target.
func overlapping(locks []span, target Range) (lo, hi int) {
	lo = firstEndingAt(locks, target.Start)
	hi = lo
	for hi < len(locks) && locks[hi].Start <= target.End {
		hi++
	}
	return lo, hi
}

// Conflict returns the first lock of another owner (by start, then owner) that prevents owner from
// locking target. Its cost is logarithmic in the number of locks on the file.
func (s *Set[O]) Conflict(owner O, target Range, write bool) (Lock[O], bool) {
	// An exclusive lock conflicts with any request, and a shared lock only with a write.
	first := s.exclusive.firstOfOthers(owner, target.Start)
	if write {
		first = s.shared.earlier(first, s.shared.firstOfOthers(owner, target.Start))
	}

	// Later locks start no earlier than this one.
	if first == nil || first.Start > target.End {
		return Lock[O]{}, false
	}
	return first.Lock, true
}

// Conflicts returns all locks that prevent owner from locking target: exclusive locks first, then
// shared locks, each sorted by start and owner.
func (s *Set[O]) Conflicts(owner O, target Range, write bool) iter.Seq[Lock[O]] {
	return func(yield func(Lock[O]) bool) {
		more := s.exclusive.root.each(owner, target, yield)
		if more && write {
			s.shared.root.each(owner, target, yield)
		}
	}
}

// Changes collects an operation's effects on a set, for a caller that keeps a stored copy of the
// set. Removed must be applied before Added.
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

// Lock gives owner a lock on target, replacing the owner's existing locks in that range. The caller
// must have checked that Conflict finds nothing. The number of locks grows by at most two. Changes
// are appended to changes unless it is nil.
func (s *Set[O]) Lock(owner O, target Range, write bool, changes *Changes[O]) {
	// Adjacent locks are affected too, because they merge if they are of the same kind.
	affected := target
	if affected.Start > 0 {
		affected.Start--
	}
	if affected.End < EOF {
		affected.End++
	}
	locks := s.owners[owner]
	lo, hi := overlapping(locks, affected)

	// A lock of the other kind keeps its parts outside the target. That leaves at most one part
	// before the merged lock and one after it.
	replacement := make([]span, 0, 3)
	merged := span{Range: target, write: write}
	var tail span
	hasTail := false
	for _, held := range locks[lo:hi] {
		if held.write == write {
			merged.Start = min(merged.Start, held.Start)
			merged.End = max(merged.End, held.End)
			continue
		}
		if held.Start < target.Start {
			replacement = append(replacement, held.before(target.Start))
		}
		if held.End > target.End {
			tail = held.after(target.End)
			hasTail = true
		}
	}

	replacement = append(replacement, merged)
	if hasTail {
		replacement = append(replacement, tail)
	}
	s.replace(owner, lo, hi, replacement, changes)
}

// Unlock removes owner's locks on target, splitting locks that extend beyond it. Changes are
// appended to changes unless it is nil.
func (s *Set[O]) Unlock(owner O, target Range, changes *Changes[O]) {
	locks := s.owners[owner]
	lo, hi := overlapping(locks, target)

	// At most one part remains on each side of the target.
	remaining := make([]span, 0, 2)
	for _, held := range locks[lo:hi] {
		if held.Start < target.Start {
			remaining = append(remaining, held.before(target.Start))
		}
		if held.End > target.End {
			remaining = append(remaining, held.after(target.End))
		}
	}
	s.replace(owner, lo, hi, remaining, changes)
}

// Splits reports whether unlocking target would split one of owner's locks in two.
func (s *Set[O]) Splits(owner O, target Range) bool {
	locks := s.owners[owner]
	i := firstEndingAt(locks, target.Start)
	return i < len(locks) && locks[i].Start < target.Start && locks[i].End > target.End
}

// Touches reports whether owner has a lock on any part of target.
func (s *Set[O]) Touches(owner O, target Range) bool {
	locks := s.owners[owner]
	i := firstEndingAt(locks, target.Start)
	return i < len(locks) && locks[i].Start <= target.End
}

// Covers reports whether owner has all of target locked, exclusively if write is set.
func (s *Set[O]) Covers(owner O, target Range, write bool) bool {
	locks := s.owners[owner]
	next := target.Start // the first byte that is not known to be covered
	for _, held := range locks[firstEndingAt(locks, next):] {
		leavesGap := held.Start > next
		tooWeak := write && !held.write
		if leavesGap || tooWeak {
			return false
		}
		if held.End >= target.End {
			return true
		}
		next = held.End + 1
	}
	return false
}

// Drop removes all of owner's locks. They are appended to changes.Removed unless changes is nil.
func (s *Set[O]) Drop(owner O, changes *Changes[O]) {
	s.replace(owner, 0, len(s.owners[owner]), nil /* replacement */, changes)
}

// replace substitutes replacement for an owner's locks from index lo up to hi, and records the net
// changes.
func (s *Set[O]) replace(owner O, lo, hi int, replacement []span, changes *Changes[O]) {
	locks := s.owners[owner]
	old := locks[lo:hi]

	// Only the outermost spans can be unchanged: neighbors of the other kind, or a lock that
	// already covered the request.
	for len(old) > 0 && len(replacement) > 0 && old[0] == replacement[0] {
		old = old[1:]
		replacement = replacement[1:]
		lo++
	}
	for len(old) > 0 && len(replacement) > 0 && old[len(old)-1] == replacement[len(replacement)-1] {
		old = old[:len(old)-1]
		replacement = replacement[:len(replacement)-1]
		hi--
	}

	for _, held := range old {
		s.treeFor(held.write).remove(held.Start, owner)
		if changes != nil {
			changes.Removed = append(changes.Removed, Lock[O]{Owner: owner, Range: held.Range, Write: held.write})
		}
	}
	for _, added := range replacement {
		lock := Lock[O]{Owner: owner, Range: added.Range, Write: added.write}
		s.treeFor(added.write).insert(lock)
		if changes != nil {
			changes.Added = append(changes.Added, lock)
		}
	}

	s.count += len(replacement) - len(old)
	locks = slices.Replace(locks, lo, hi, replacement...)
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
