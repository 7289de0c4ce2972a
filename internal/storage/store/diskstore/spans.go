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

	mu             sync.Mutex // held while view is replaced
	evictionCursor []byte     // where eviction continues
}

// span is a range of keys [start, end) whose content is known. If live is set, Pebble has exactly
// one key in it, which is the last possible one (see key) and has the given value. Otherwise it has
// none.
type span struct {
	start, end []byte
	live       bool
	value      []byte
}

// keyAfter returns the key that directly follows key.
func keyAfter(key []byte) []byte {
	next := make([]byte, 0, len(key)+1)
	next = append(next, key...)
	return append(next, 0)
}

// key returns the key of a live span, which ends at keyAfter(key).
func (s span) key() []byte { return s.end[: len(s.end)-1 : len(s.end)-1] }

// size estimates the memory that s takes.
func (s span) size() int {
	const overhead = 128
	return overhead + len(s.end) + len(s.value)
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
	less := func(a, b span) bool { return bytes.Compare(a.end, b.end) < 0 }
	spans := btree.NewBTreeGOptions(less, btree.Options{Degree: 8, NoLocks: true})
	c.limit = limit
	c.view.Store(&spanView{spans: spans, next: new(commitLink)})
}

// committed applies changes that Pebble has accepted. It retains ops.
func (c *spanCache) committed(ops []store.Op) {
	c.update(func(view *spanView) {
		view.apply(ops)

		// The scans that are running replay this commit through the link: see learn.
		*view.next = commitLink{ops: ops, next: new(commitLink)}
		view.next = view.next.next
	})
}

// learn adds the spans that a scan has found, and applies the commits made since the scan began.
// since is the link of the scan's view, and the scan's iterator must be no older than that view.
func (c *spanCache) learn(spans []span, since *commitLink) {
	c.update(func(view *spanView) {
		for _, s := range spans {
			view.put(s)
		}

		// Repeating a commit does no harm to the spans that already reflect it.
		for link := since; link != view.next; link = link.next {
			view.apply(link.ops)
		}
	})
}

// update publishes a changed copy of the view.
func (c *spanCache) update(change func(v *spanView)) {
	c.mu.Lock()
	defer c.mu.Unlock()

	view := *c.view.Load()
	view.spans = view.spans.Copy()
	change(&view)

	// Spans are evicted in the order of keys, so that what remains is contiguous. After the last
	// span evictionCursor becomes nil, and so starts over.
	for view.bytes > c.limit {
		victim, ok := view.first(c.evictionCursor)
		c.evictionCursor = victim.end
		if ok {
			view.remove(victim)
		}
	}

	c.view.Store(&view)
}

// first returns the span that contains key, or else the next one.
func (v *spanView) first(key []byte) (first span, ok bool) {
	v.spans.Ascend(span{end: key}, func(s span) bool {
		if bytes.Equal(s.end, key) {
			return true // a span does not contain its end
		}
		first = s
		ok = true
		return false
	})
	return first, ok
}

// apply brings the spans up to date with a commit. It ignores keys that no span contains.
func (v *spanView) apply(ops []store.Op) {
	for _, op := range ops {
		if op.Kind == store.OpDeleteRange {
			v.evictRange(op.Key, op.Value)
			continue
		}

		s, ok := v.first(op.Key)
		if ok && bytes.Compare(s.start, op.Key) <= 0 {
			// A key can only be at the end of a span, so put splits s after it.
			v.put(span{
				start: s.start,
				end:   keyAfter(op.Key),
				live:  op.Kind == store.OpSet,
				value: bytes.Clone(op.Value),
			})
		}
	}
}

// evictRange removes the spans that overlap [lo, hi).
func (v *spanView) evictRange(lo, hi []byte) {
	for {
		s, ok := v.first(lo)
		if !ok || bytes.Compare(s.start, hi) >= 0 {
			return
		}
		v.remove(s)
	}
}

// put replaces what is known about the range of added, and merges empty ranges with their
// successors. A span is a run of absent keys, which is followed by one present key if the span is
// live.
func (v *spanView) put(added span) {
	touched := make([]span, 0, 4)
	v.spans.Ascend(span{end: added.start}, func(old span) bool {
		if bytes.Compare(old.start, added.end) > 0 {
			return false
		}
		// A live span cannot merge with its successor, because its key must remain its last.
		livePredecessor := old.live && bytes.Equal(old.end, added.start)
		if !livePredecessor {
			touched = append(touched, old)
		}
		return true
	})

	for _, old := range touched {
		v.remove(old)
		if bytes.Compare(old.start, added.start) < 0 {
			added.start = old.start
		}
		if bytes.Compare(old.end, added.end) <= 0 {
			continue
		}

		// The rest of old stays separate after a live span, and merges with an empty one.
		if added.live {
			old.start = added.end
			v.add(old)
		} else {
			added.end = old.end
			added.live = old.live
			added.value = old.value
		}
	}
	v.add(added)
}

func (v *spanView) add(s span) {
	v.spans.Set(s)
	v.bytes += s.size()
}

func (v *spanView) remove(s span) {
	v.spans.Delete(s)
	v.bytes -= s.size()
}

// A scan records spans while its waste is at least minWaste. Each dead key adds deadWaste, so 16
// dead keys in a row start the recording. Each live key takes 1 away.
const (
	deadWaste = 2
	minWaste  = 32
	maxWaste  = 256

	// maxLearnedBytes bounds the time for which a scan delays commits. The next scan continues.
	maxLearnedBytes = 512 << 10
)

// spanScan is a scan that takes from a view what it can, and the rest from an iterator.
type spanScan struct {
	iterator *pebble.Iterator
	fn       func(key, value []byte) bool

	visitedKeys  uint64 // the keys that it has visited, dead or live
	waste        int
	learned      []span
	learnedBytes int
}

// run scans [lo, hi), and reports whether it has reached the end.
func (sc *spanScan) run(view *spanView, lo, hi []byte) bool {
	pos := lo // everything before it has been scanned
	more := true
	view.spans.Ascend(span{end: lo}, func(cached span) bool {
		if bytes.Compare(cached.start, hi) >= 0 {
			return false
		}
		if bytes.Equal(cached.end, pos) {
			return true // a span does not contain its end
		}

		// Only Pebble knows the gap before the span.
		if bytes.Compare(pos, cached.start) < 0 {
			more = sc.iterate(pos, cached.start)
			sc.waste += minWaste // the extra seek is costly too, so the next gap is worth recording
		}

		pos = cached.end
		hasKeyInRange := cached.live && bytes.Compare(cached.end, hi) <= 0
		if more && hasKeyInRange {
			more = sc.fn(cached.key(), cached.value)
		}
		return more
	})
	if !more {
		return false
	}

	if bytes.Compare(pos, hi) >= 0 {
		return true
	}
	return sc.iterate(pos, hi)
}

// iterate is like run for a range that is not cached.
func (sc *spanScan) iterate(lo, hi []byte) bool {
	iterator := sc.iterator
	iterator.SetBounds(lo, hi)

	// The next span starts at from, which directly follows the last live key: that key and a zero.
	from := append(make([]byte, 0, 64), lo...)
	for ok := iterator.First(); ok; ok = iterator.Next() {
		key := iterator.Key()
		value, err := iterator.ValueAndErr()
		if err != nil {
			return false // Close returns the error as well
		}

		if record := sc.countWaste(1 /* live */); record {
			sc.learn(span{start: bytes.Clone(from), end: keyAfter(key), live: true, value: bytes.Clone(value)})
		}
		if !sc.fn(key, value) {
			return false
		}
		from = append(from[:0], key...)
		from = append(from, 0)
	}
	if iterator.Error() != nil {
		return false
	}

	// The rest of the range has no live key, and is recorded as an empty span.
	record := sc.countWaste(0 /* live */)
	if record && bytes.Compare(from, hi) < 0 {
		sc.learn(span{start: bytes.Clone(from), end: bytes.Clone(hi)})
	}
	return true
}

// countWaste accounts for a move of the iterator that has found the given number of live keys, and
// reports whether to record the range that it has passed.
func (sc *spanScan) countWaste(live int) bool {
	points := sc.iterator.Stats().InternalStats.PointCount
	dead := int(points-sc.visitedKeys) - live
	sc.visitedKeys = points

	sc.waste += dead*deadWaste - live
	sc.waste = min(max(sc.waste, 0), maxWaste)
	return sc.waste >= minWaste && sc.learnedBytes < maxLearnedBytes
}

func (sc *spanScan) learn(s span) {
	sc.learned = append(sc.learned, s)
	sc.learnedBytes += s.size()
}
