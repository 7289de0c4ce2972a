package diskstore

import (
	"bytes"
	"cmp"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"holdfast/internal/storage/store"
)

// GetCached implements Store.
func (m *metadata) GetCached(key []byte) ([]byte, error) {
	return m.db.getCached(m.db.staging.view.Load(), key)
}

func (d *database) getCached(view *stagingView, key []byte) ([]byte, error) {
	version := view.active.get(key)
	if version == nil {
		version = view.spilling.get(key)
	}
	if version != nil {
		if version.kind == store.OpDelete {
			return nil, store.ErrNotFound
		}
		return version.value, nil
	}

	if view.bypassed {
		return nil, store.ErrNotCached
	}
	if cached, ok := d.records.get(key); ok {
		return cached.result()
	}
	return d.spans.view.Load().get(key)
}

// Get implements Store.
func (m *metadata) Get(key []byte) ([]byte, error) {
	db := m.db
	view := db.staging.view.Load()
	value, err := db.getCached(view, key)
	if !errors.Is(err, store.ErrNotCached) {
		return value, err
	}

	read, err := db.lookUp(key)
	if err != nil {
		return nil, store.Unreadable("get", err)
	}
	if !view.bypassed {
		db.records.learn(read, func() bool { return db.staging.view.Load() == view })
	}
	return read.result()
}

// lookUp reads a key from Pebble.
func (d *database) lookUp(key []byte) (record, error) {
	d.lookups.Add(1)
	tag := d.records.tag(key)
	borrowed, closer, err := d.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return newRecord(tag, key, nil /* value */, false /* exists */), nil
	}
	if err != nil {
		return record{}, err
	}

	read := newRecord(tag, key, borrowed, true /* exists */)
	return read, closer.Close()
}

// ScanCached implements Store.
func (m *metadata) ScanCached(lo, hi []byte, fn func(key, value []byte) bool) (rest []byte) {
	if lo == nil {
		lo = []byte{} // a nil result would mean that the scan is complete
	}

	state := m.db.captureScan(lo)
	if !state.usesSpans(lo, hi) {
		return lo
	}

	known, more := state.spans.scan(lo, hi, func(key, value []byte) bool { return state.merge(key, value, fn) })
	if more {
		more = state.emitStaged(known, fn)
	}
	if !more || bytes.Equal(known, hi) {
		return nil
	}
	return known
}

// Scan implements Store. It opens an iterator even if it turns out to need none, because one that
// was opened later might see a later state.
func (m *metadata) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	db := m.db
	if len(lo) == 0 {
		// A scrub begins. A large cache may still have all blocks from the last one, weeks ago.
		db.cache.dropBlocks()
		lo = nil // Pebble's assertions panic on an empty bound
	}

	state, iterator, err := db.openScan(lo, hi)
	if err != nil {
		return err
	}

	merge := func(key, value []byte) bool { return state.merge(key, value, fn) }
	scan := spanScan{iterator: iterator}
	var reachedEnd bool
	if state.usesSpans(lo, hi) {
		scan.short = isNarrow(lo, hi) && db.spans.admitsShortScan()
		reachedEnd = scan.run(state.spans, lo, hi, merge)
	} else {
		reachedEnd = iterate(iterator, merge)
	}
	if reachedEnd {
		state.emitStaged(hi, fn)
	}

	db.scannedKeys.Add(iterator.Stats().InternalStats.PointCount)
	if err := closeIterator(iterator); err != nil {
		return err
	}

	if scan.wasteful {
		if scan.deadKeys*deadWaste >= minWaste {
			db.spans.metDeadKeys.Store(true)
		}
		db.spans.learn(scan.learned, state.spans.next)
	} else if len(scan.learned) > 0 {
		db.spans.learnIfCheap(scan.learned, state.spans.next)
	}
	return nil
}

// scanState is what memory held when a scan began, and the scan's position in the staged changes.
type scanState struct {
	view             *stagingView
	active, spilling stagedCursor
	spans            *spanView
}

// captureScan returns the state for a scan from lo.
func (d *database) captureScan(lo []byte) scanState {
	for {
		view := d.staging.view.Load()
		state := scanState{
			view:     view,
			active:   view.active.cursor(lo),
			spilling: view.spilling.cursor(lo),
			spans:    d.spans.view.Load(),
		}

		// After another write to Pebble, the spans could be newer than the cursors.
		if d.staging.view.Load() == view {
			return state
		}
	}
}

// openScan is like captureScan, but also returns an iterator for the same state.
func (d *database) openScan(lo, hi []byte) (scanState, *pebble.Iterator, error) {
	for {
		state := d.captureScan(lo)
		d.iterators.Add(1)
		iterator, err := d.NewIter(&pebble.IterOptions{LowerBound: lo, UpperBound: hi})
		if err != nil {
			return scanState{}, nil, store.Unreadable("scan", err)
		}

		if d.staging.view.Load() == state.view {
			return state, iterator, nil
		}
		if err := closeIterator(iterator); err != nil {
			return scanState{}, nil, err
		}
	}
}

// usesSpans reports whether the span cache takes part in a scan of [lo, hi). A scan of several
// kinds of keys serves no request, and may be looking for damage, which the cache would hide.
func (s *scanState) usesSpans(lo, hi []byte) bool {
	return !s.view.bypassed && hi != nil && lastKindBefore(hi) <= kindOf(lo)
}

// merge calls fn for the staged pairs before a stored pair, and then for that pair or the one that
// has replaced it. It reports whether the scan goes on.
func (s *scanState) merge(key, value []byte, fn func(key, value []byte) bool) bool {
	if len(key) > 0 && !s.emitStaged(key, fn) {
		return false
	}

	version := s.take(key)
	if version == nil {
		return fn(key, value)
	}
	return version.kind == store.OpDelete || fn(key, version.value)
}

// emitStaged calls fn for the remaining staged pairs before end, or for all if end is nil. It
// reports whether the scan goes on.
func (s *scanState) emitStaged(end []byte, fn func(key, value []byte) bool) bool {
	for {
		next := s.nextStaged()
		if next == nil || (end != nil && bytes.Compare(next.key, end) >= 0) {
			return true
		}

		version := s.take(next.key)
		if version == nil || version.kind == store.OpDelete {
			continue
		}
		if !fn(next.key, version.value) {
			return false
		}
	}
}

// nextStaged returns the lower of the keys at the two cursors, or nil.
func (s *scanState) nextStaged() *stagedKey {
	active, spilling := s.active.at, s.spilling.at
	if active == nil || (spilling != nil && bytes.Compare(spilling.key, active.key) < 0) {
		return spilling
	}
	return active
}

// take is like stagedCursor.take for both cursors, and returns the newer version.
func (s *scanState) take(key []byte) *stagedVersion {
	newer := s.active.take(key)
	older := s.spilling.take(key)
	return cmp.Or(newer, older)
}

// Misses returns how many lookups and iterators the store's reads have needed from Pebble.
func (m *metadata) Misses() (lookups, iterators uint64) {
	return m.db.lookups.Load(), m.db.iterators.Load()
}

// Scanned returns the number of keys that calls of Scan have visited in Pebble, including deleted
// and overwritten ones.
func (m *metadata) Scanned() uint64 { return m.db.scannedKeys.Load() }

// iterate calls fn for each pair of an iterator, and reports whether it has reached the end.
func iterate(iterator *pebble.Iterator, fn func(key, value []byte) bool) bool {
	for ok := iterator.First(); ok; ok = iterator.Next() {
		value, err := iterator.ValueAndErr()
		if err != nil {
			return false // Close returns the error as well
		}
		if !fn(iterator.Key(), value) {
			return false
		}
	}
	return iterator.Error() == nil
}

func closeIterator(iterator *pebble.Iterator) error {
	if err := iterator.Close(); err != nil {
		return store.Unreadable("scan", err)
	}
	return nil
}
