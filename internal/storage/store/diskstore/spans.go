package diskstore

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/tidwall/btree"

	"holdfast/internal/storage/store"
)

// spanCache holds the content of the key ranges in which Pebble has many dead keys: tombstones and
// overwritten versions. An iterator steps over each of those until a compaction has dropped it,
// which a busy directory or file never leaves time for. The scan that meets them therefore records
// what it has found, commits keep that up to date, and later scans do not ask Pebble.
//
// The cache lies beneath the commitBuffer. Any span may be evicted at any time.
type spanCache struct {
	limit int // in bytes
	view  atomic.Pointer[spanView]

	mu   sync.Mutex // held while view is replaced
	hand []byte     // where eviction continues
}

// span says that Pebble has no key in [from, to), except the last possible one if live is set.
type span struct {
	from, to []byte
	live     bool
	value    []byte
}

// after returns the key that directly follows key.
func after(key []byte) []byte { return append(append(make([]byte, 0, len(key)+1), key...), 0) }

// key returns the key of a live span.
func (s span) key() []byte { return s.to[: len(s.to)-1 : len(s.to)-1] }

func (s span) size() int {
	const overhead = 128
	return overhead + len(s.to) + len(s.value)
}

// spanView is a state of a spanCache. It does not change once it is published.
type spanView struct {
	spans *btree.BTreeG[span] // disjoint, and sorted by their ends
	bytes int
	next  *commitLink
}

// commitLink is filled in by the commit that follows a view. The links let a scan catch up with the
// commits that were made while it ran, and become garbage when no scan is that old.
type commitLink struct {
	ops  []store.Op
	next *commitLink
}

func (c *spanCache) init(limit int) {
	less := func(a, b span) bool { return bytes.Compare(a.to, b.to) < 0 }
	c.limit = limit
	c.view.Store(&spanView{spans: btree.NewBTreeGOptions(less, btree.Options{Degree: 8, NoLocks: true}), next: new(commitLink)})
}

// committed applies changes that Pebble has accepted. It retains ops.
func (c *spanCache) committed(ops []store.Op) {
	c.update(func(v *spanView) {
		v.apply(ops)
		*v.next = commitLink{ops, new(commitLink)}
		v.next = v.next.next
	})
}

// learn adds spans from an iterator that is no older than the view which since belongs to.
func (c *spanCache) learn(spans []span, since *commitLink) {
	c.update(func(v *spanView) {
		for _, s := range spans {
			v.put(s)
		}
		for ; since != v.next; since = since.next {
			v.apply(since.ops) // repeating them does no harm to what is newer
		}
	})
}

// update publishes a changed copy of the view.
func (c *spanCache) update(change func(v *spanView)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := *c.view.Load()
	v.spans = v.spans.Copy()
	change(&v)
	for v.bytes > c.limit { // in the order of keys, so that what remains is contiguous
		s, ok := v.first(c.hand)
		c.hand = s.to
		if ok {
			v.remove(s)
		}
	}
	c.view.Store(&v)
}

// first returns the span that contains key, or else the next one.
func (v *spanView) first(key []byte) (first span, ok bool) {
	v.spans.Ascend(span{to: key}, func(s span) bool {
		if ok = !bytes.Equal(s.to, key); ok {
			first = s
		}
		return !ok
	})
	return first, ok
}

func (v *spanView) apply(ops []store.Op) {
	for _, op := range ops {
		s, ok := v.first(op.Key)
		if op.Kind == store.OpDeleteRange {
			for ; ok && bytes.Compare(s.from, op.Value) < 0; s, ok = v.first(op.Key) {
				v.remove(s)
			}
		} else if ok && bytes.Compare(s.from, op.Key) <= 0 {
			v.put(span{s.from, after(op.Key), op.Kind == store.OpSet, bytes.Clone(op.Value)})
		}
	}
}

// put replaces what is known about the range of s, and merges empty ranges with their successors.
func (v *spanView) put(s span) {
	touched := make([]span, 0, 4)
	v.spans.Ascend(span{to: s.from}, func(o span) bool {
		if bytes.Compare(o.from, s.to) > 0 {
			return false
		}
		if !o.live || !bytes.Equal(o.to, s.from) {
			touched = append(touched, o)
		}
		return true
	})
	for _, o := range touched {
		v.remove(o)
		if bytes.Compare(o.from, s.from) < 0 {
			s.from = o.from
		}
		switch {
		case bytes.Compare(o.to, s.to) <= 0:
		case s.live:
			o.from = s.to
			v.add(o)
		default:
			s.to = o.to
			s.live = o.live
			s.value = o.value
		}
	}
	v.add(s)
}

func (v *spanView) add(s span) {
	v.spans.Set(s)
	v.bytes += s.size()
}

func (v *spanView) remove(s span) {
	v.spans.Delete(s)
	v.bytes -= s.size()
}

// A scan records spans while its waste is at least minWaste. A dead key adds deadWaste, which makes
// that 16 of them, and a live key takes 1 away.
const (
	deadWaste, minWaste, maxWaste = 2, 32, 256
	// maxLearnedBytes bounds the time for which a scan delays commits. The next scan continues.
	maxLearnedBytes = 512 << 10
)

// spanScan is a scan that takes from a view what it can, and the rest from an iterator.
type spanScan struct {
	it *pebble.Iterator
	fn func(key, value []byte) bool

	points       uint64 // the keys that it has visited, dead or live
	waste        int
	learned      []span
	learnedBytes int
}

// run scans [lo, hi), and reports whether it has reached the end.
func (sc *spanScan) run(v *spanView, lo, hi []byte) bool {
	more := true
	v.spans.Ascend(span{to: lo}, func(s span) bool {
		if bytes.Compare(s.from, hi) >= 0 {
			return false
		}
		if bytes.Equal(s.to, lo) {
			return true
		}
		if bytes.Compare(lo, s.from) < 0 {
			more = sc.iterate(lo, s.from)
			sc.waste += minWaste // another seek costs as much
		}
		lo = s.to
		if more && s.live && bytes.Compare(s.to, hi) <= 0 {
			more = sc.fn(s.key(), s.value)
		}
		return more
	})
	return more && (bytes.Compare(lo, hi) >= 0 || sc.iterate(lo, hi))
}

// iterate is like run for a range that is not cached.
func (sc *spanScan) iterate(lo, hi []byte) bool {
	it := sc.it
	it.SetBounds(lo, hi)
	from := append(make([]byte, 0, 64), lo...)
	for ok := it.First(); ok; ok = it.Next() {
		key := it.Key()
		value, err := it.ValueAndErr()
		if err != nil {
			return false // Close returns the error as well
		}
		if sc.wasteful(1) {
			sc.learn(span{bytes.Clone(from), after(key), true, bytes.Clone(value)})
		}
		if !sc.fn(key, value) {
			return false
		}
		from = append(append(from[:0], key...), 0)
	}
	if it.Error() != nil {
		return false
	}
	if sc.wasteful(0) && bytes.Compare(from, hi) < 0 {
		sc.learn(span{from: bytes.Clone(from), to: bytes.Clone(hi)})
	}
	return true
}

// wasteful accounts for a move of the iterator that has found the given number of live keys, and
// reports whether to record the range that it has passed.
func (sc *spanScan) wasteful(live int) bool {
	points := sc.it.Stats().InternalStats.PointCount
	dead := int(points-sc.points) - live
	sc.points = points
	sc.waste = min(max(sc.waste+dead*deadWaste-live, 0), maxWaste)
	return sc.waste >= minWaste && sc.learnedBytes < maxLearnedBytes
}

func (sc *spanScan) learn(s span) {
	sc.learned, sc.learnedBytes = append(sc.learned, s), sc.learnedBytes+s.size()
}
