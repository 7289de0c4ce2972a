package diskstore

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/tidwall/btree"

	"holdfast/internal/storage/store"
)

// spanCache holds the content of key ranges in Pebble. A scan records what it has found, commits
// keep that up to date, and later scans do not ask Pebble. Two kinds of scans are recorded:
//
//   - short ones, such as that for the extent that holds a block, for which positioning an iterator
//     is most of the cost;
//   - those that meet many dead keys: tombstones and overwritten versions. An iterator steps over
//     each until a compaction has dropped it, which a busy directory or file never leaves time for.
//
// Any span may be evicted at any time.
type spanCache struct {
	shared   *Cache
	minLimit int // the bytes that the spans may take in any case, once metDeadKeys is set
	view     atomic.Pointer[spanView]

	metDeadKeys    atomic.Bool
	scansWhileFull atomic.Uint64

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
	return overhead + s.payloadSize()
}

func (s span) payloadSize() int { return len(s.start) + len(s.end) + len(s.value) }

// packedSpan is a span in a single allocation, in a form that is quick to compare and to copy.
type packedSpan struct {
	prefix     keyPrefix // of end
	end        []byte    // its spare capacity holds the start and then the value
	startBytes uint32
	live       bool
}

// pack returns a copy of s.
func (s span) pack() packedSpan {
	data := make([]byte, 0, s.payloadSize())
	data = append(data, s.end...)
	data = append(data, s.start...)
	data = append(data, s.value...)
	return packedSpan{prefix: prefixOf(s.end), end: data[:len(s.end)], startBytes: uint32(len(s.start)), live: s.live}
}

// unpack returns the span, which shares the memory of p.
func (p packedSpan) unpack() span {
	rest := p.end[len(p.end):cap(p.end)]
	s := span{start: slices.Clip(rest[:p.startBytes]), end: slices.Clip(p.end), live: p.live}
	if len(rest) > len(s.start) {
		s.value = rest[p.startBytes:]
	}
	return s
}

// endingAt returns what to search for to find the span with the given end.
func endingAt(end []byte) packedSpan { return packedSpan{prefix: prefixOf(end), end: end} }

// spanView is a state of a spanCache. It does not change once it is published.
type spanView struct {
	spans *btree.BTreeG[packedSpan] // disjoint, and sorted by their ends
	bytes int
	next  *commitLink
}

// commitLink is filled in by the commit that follows a view. The links let a scan catch up with the
// commits that were made while it ran, and become garbage when no scan is that old.
type commitLink struct {
	ops  []store.Op
	next *commitLink
}

func (c *spanCache) init(shared *Cache, minLimit int) {
	less := func(a, b packedSpan) bool { return keyLess(&a.prefix, &b.prefix, a.end, b.end) }
	spans := btree.NewBTreeGOptions(less, btree.Options{Degree: 8, NoLocks: true})
	c.shared = shared
	c.minLimit = minLimit
	c.view.Store(&spanView{spans: spans, next: new(commitLink)})
}

// sharedLimit returns the spans' share of the node's budget, or what the other stores leave of it.
func (c *spanCache) sharedLimit() int {
	unused := int(c.shared.maxSpanBytes - c.shared.spanBytes.Load())
	return max(c.shared.spanShare(), c.view.Load().bytes+unused)
}

// limit returns the bytes that the spans may take.
func (c *spanCache) limit() int {
	if c.metDeadKeys.Load() {
		return max(c.sharedLimit(), c.minLimit)
	}
	return c.sharedLimit()
}

// clear evicts all spans.
func (c *spanCache) clear() {
	c.update(func(view *spanView) {
		view.spans.Clear()
		view.bytes = 0
	})
}

// admitsShortScan reports whether the next scan should be recorded if it is short. A full cache
// takes only some. Hot ranges still get in, while a pass over many files costs and evicts little.
func (c *spanCache) admitsShortScan() bool {
	const admitOneIn = 7 // a prime, so that it is not always the same one of a request's scans
	hasRoom := c.view.Load().bytes+maxShortBytes <= c.sharedLimit()
	return hasRoom || c.scansWhileFull.Add(1)%admitOneIn == 0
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

// learnIfCheap is like learn, but does nothing rather than wait or catch up with commits.
func (c *spanCache) learnIfCheap(spans []span, since *commitLink) {
	if !c.mu.TryLock() {
		return
	}
	defer c.mu.Unlock()
	if c.view.Load().next != since {
		return
	}

	// Beyond the shared budget, a short scan can only take the place of other spans.
	limit := max(c.sharedLimit(), min(c.view.Load().bytes, c.limit()))
	c.updateLocked(limit, func(view *spanView) {
		for _, s := range spans {
			view.put(s)
		}
	})
}

// update publishes a changed copy of the view.
func (c *spanCache) update(change func(v *spanView)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.updateLocked(c.limit(), change)
}

func (c *spanCache) updateLocked(limit int, change func(v *spanView)) {
	view := *c.view.Load()
	view.spans = view.spans.Copy()
	change(&view)

	// Spans are evicted in the order of keys, so that what remains is contiguous. After the last
	// span evictionCursor becomes nil, and so starts over.
	for view.bytes > limit {
		victim, ok := view.first(c.evictionCursor)
		c.evictionCursor = victim.end
		if ok {
			view.remove(victim)
		}
	}

	old := c.view.Swap(&view)
	c.shared.spanBytes.Add(int64(view.bytes - old.bytes))
}

// ascend calls fn for the spans that end at or after key, in order, until it returns false.
func (v *spanView) ascend(key []byte, fn func(span) bool) {
	v.spans.Ascend(endingAt(key), func(p packedSpan) bool { return fn(p.unpack()) })
}

// first returns the span that contains key, or else the next one.
func (v *spanView) first(key []byte) (first span, ok bool) {
	v.ascend(key, func(s span) bool {
		if bytes.Equal(s.end, key) {
			return true // a span does not contain its end
		}
		first = s
		ok = true
		return false
	})
	return first, ok
}

// get is like Store.GetCached.
func (v *spanView) get(key []byte) ([]byte, error) {
	s, ok := v.first(key)
	if !ok || bytes.Compare(s.start, key) > 0 {
		return nil, store.ErrNotCached
	}
	if !s.live || !bytes.Equal(s.key(), key) {
		return nil, store.ErrNotFound
	}
	return s.value, nil
}

// scan calls fn for the pairs in [lo, hi) up to the first gap between spans. It returns the key at
// which it has ended, which is at most hi, and false if fn has stopped it.
func (v *spanView) scan(lo, hi []byte, fn func(key, value []byte) bool) (end []byte, more bool) {
	end = lo
	more = true
	v.ascend(lo, func(s span) bool {
		if bytes.Equal(s.end, lo) {
			return true // a span does not contain its end
		}
		if bytes.Compare(s.start, end) > 0 {
			return false
		}

		end = s.end
		order := bytes.Compare(end, hi)
		if s.live && order <= 0 {
			more = fn(s.key(), s.value)
		}
		return more && order < 0
	})

	if bytes.Compare(end, hi) > 0 {
		return hi, more
	}
	return end, more
}

// apply brings the spans up to date with a commit. It ignores keys that no span contains.
func (v *spanView) apply(ops []store.Op) {
	for _, op := range ops {
		if op.Kind == store.OpDeleteRange {
			v.evictRange(op.Key, op.Value)
			continue
		}

		s, ok := v.first(op.Key)
		if !ok || bytes.Compare(s.start, op.Key) > 0 {
			continue
		}

		if op.Kind == store.OpSet {
			v.set(s, op.Key, op.Value)
		} else if s.live && bytes.Equal(s.key(), op.Key) {
			v.put(span{start: s.start, end: s.end})
		}
	}
}

// set stores a pair whose key lies in s. A key can only be at the end of a span, so s is split.
func (v *spanView) set(s span, key, value []byte) {
	end := keyAfter(key)
	v.add(span{start: s.start, end: end, live: true, value: value})
	if !bytes.Equal(end, s.end) {
		s.start = end
		v.add(s)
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
	v.ascend(added.start, func(old span) bool {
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

// add adds a copy of s, in place of any span with the same end.
func (v *spanView) add(s span) {
	old, replaced := v.spans.Set(s.pack())
	if replaced {
		v.bytes -= old.unpack().size()
	}
	v.bytes += s.size()
}

func (v *spanView) remove(s span) {
	v.spans.Delete(endingAt(s.end))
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

// A short scan finds at most this much that is not cached.
const (
	maxShortSpans = 32
	maxShortBytes = 16 << 10
)

// isNarrow reports whether [lo, hi) is a small part of one kind of keys, such as those of a file. A
// scan of more is not recorded for being short, because the cache would then have to take in every
// key of that kind that is written later.
func isNarrow(lo, hi []byte) bool {
	const commonBytes = 4
	return len(lo) >= commonBytes && bytes.HasPrefix(hi, lo[:commonBytes])
}

// spanScan is a scan that takes from a view what it can, and the rest from an iterator.
type spanScan struct {
	iterator *pebble.Iterator
	short    bool // everything is recorded, until that turns out to be too much
	wasteful bool // waste has reached minWaste

	visitedKeys  uint64 // the keys that it has visited, dead or live
	deadKeys     int
	waste        int
	learned      []span
	learnedBytes int
}

// run scans [lo, hi), and reports whether it has reached the end.
func (sc *spanScan) run(view *spanView, lo, hi []byte, fn func(key, value []byte) bool) bool {
	pos := lo // everything before it has been scanned
	more := true
	view.ascend(lo, func(cached span) bool {
		if bytes.Compare(cached.start, hi) >= 0 {
			return false
		}
		if bytes.Equal(cached.end, pos) {
			return true // a span does not contain its end
		}

		// Only Pebble knows the gap before the span.
		if bytes.Compare(pos, cached.start) < 0 {
			more = sc.iterate(pos, cached.start, fn)
			sc.waste += minWaste // the extra seek is costly too, so the next gap is worth recording
		}

		pos = cached.end
		hasKeyInRange := cached.live && bytes.Compare(cached.end, hi) <= 0
		if more && hasKeyInRange {
			more = fn(cached.key(), cached.value)
		}
		return more
	})
	if !more {
		return false
	}

	if bytes.Compare(pos, hi) >= 0 {
		return true
	}
	return sc.iterate(pos, hi, fn)
}

// iterate is like run for a range that is not cached.
func (sc *spanScan) iterate(lo, hi []byte, fn func(key, value []byte) bool) bool {
	iterator := sc.iterator
	iterator.SetBounds(lo, hi)

	// The next span starts at from, which directly follows the last live key: that key and a zero.
	from := append(make([]byte, 0, 64), lo...)
	end := make([]byte, 0, 64)
	for ok := iterator.First(); ok; ok = iterator.Next() {
		key := iterator.Key()
		value, err := iterator.ValueAndErr()
		if err != nil {
			return false // Close returns the error as well
		}

		end = append(end[:0], key...)
		end = append(end, 0)
		if record := sc.countWaste(1 /* live */); record {
			sc.learn(span{start: from, end: end, live: true, value: value})
		}
		if !fn(key, value) {
			return false
		}
		from, end = end, from
	}
	if iterator.Error() != nil {
		return false
	}

	// The rest of the range has no live key, and is recorded as an empty span.
	record := sc.countWaste(0 /* live */)
	if record && bytes.Compare(from, hi) < 0 {
		sc.learn(span{start: from, end: hi})
	}
	return true
}

// countWaste accounts for a move of the iterator that has found the given number of live keys, and
// reports whether to record the range that it has passed.
func (sc *spanScan) countWaste(live int) bool {
	points := sc.iterator.Stats().InternalStats.PointCount
	dead := int(points-sc.visitedKeys) - live
	sc.visitedKeys = points
	sc.deadKeys += dead

	sc.waste += dead*deadWaste - live
	sc.waste = min(max(sc.waste, 0), maxWaste)
	if sc.waste < minWaste {
		return sc.short
	}

	sc.wasteful = true
	return sc.learnedBytes < maxLearnedBytes
}

// learn records a copy of s.
func (sc *spanScan) learn(s span) {
	sc.learned = append(sc.learned, s.pack().unpack())
	sc.learnedBytes += s.size()

	if len(sc.learned) > maxShortSpans || sc.learnedBytes > maxShortBytes {
		sc.short = false
		if !sc.wasteful {
			sc.learned = sc.learned[:0]
			sc.learnedBytes = 0
		}
	}
}
