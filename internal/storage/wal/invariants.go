package wal

import "holdfast/internal/base/invariants"

// assertAppended asserts the invariants of Log after an append. writeMu must be held.
func assertAppended(l *Log, durable bool) {
	claimsTooMuch := l.syncedEnd > l.end
	missedSync := durable && l.syncedEnd < l.end
	if claimsTooMuch || missedSync {
		invariants.Failf("wal: %s ends at %d, but is synced up to %d", l.active.name, l.end, l.syncedEnd)
	}
	if durable && l.unsynced().pack != nil {
		invariants.Failf("wal: a durable append has left pack %x unsynced", l.packer.id)
	}

	// A long log is walked less often, so that the cost of an append stays constant.
	const entriesPerAppend = 128
	l.mu.RLock()
	interval := 1 + (l.lastIndex-l.trunc.index)/entriesPerAppend
	due := l.stats.Appends%interval == 0
	l.mu.RUnlock()
	if due {
		assertIndex(l)
	}
}

// assertIndex asserts invariants 2 to 4 of Log.
func assertIndex(l *Log) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.err != nil {
		return
	}

	if l.hard.Commit > l.lastIndex {
		invariants.Failf("wal: the commit index %d is beyond the last entry %d", l.hard.Commit, l.lastIndex)
	}
	assertSegmentsLocked(l)
	assertCacheLocked(l)

	for _, payload := range l.bulks {
		if held := l.packs[payload.pack]; held == nil || held.lastIndex < payload.index {
			invariants.Failf("wal: pack %x is not held for entry %d", payload.pack, payload.index)
		}
	}
}

// assertSegmentsLocked asserts that the segments hold exactly the log's entries, without gaps.
func assertSegmentsLocked(l *Log) {
	last := l.trunc.index
	for _, seg := range l.segs {
		// A segment keeps the locations of truncated entries until it is recycled.
		if seg.lastIndexLocked() <= l.trunc.index {
			continue
		}
		if first := max(seg.firstIndex, l.trunc.index+1); first != last+1 {
			invariants.Failf("wal: entry %d in %s follows entry %d", first, seg.name, last)
		}
		last = seg.lastIndexLocked()
	}

	if last != l.lastIndex {
		invariants.Failf("wal: the segments end with entry %d, but the log with %d", last, l.lastIndex)
	}
}

// assertCacheLocked asserts that the cache is a suffix of the log and agrees with the index.
func assertCacheLocked(l *Log) {
	first := l.lastIndex + 1 - uint64(len(l.cache.entries))
	var bytes int64
	for i := range l.cache.entries {
		entry := &l.cache.entries[i]
		if entry.Index != first+uint64(i) || entry.Index <= l.trunc.index {
			invariants.Failf("wal: cached entry %d is out of place in (%d, %d]",
				entry.Index, l.trunc.index, l.lastIndex)
		}

		seg := l.findLocked(entry.Index)
		size := seg.locs[entry.Index-seg.firstIndex].size()
		term := l.terms.at(entry.Index)
		if entry.Term != term || int64(len(entry.Data)) != size {
			invariants.Failf("wal: cached entry %d has term %d and %d bytes, but the index says %d and %d",
				entry.Index, entry.Term, len(entry.Data), term, size)
		}
		bytes += cost(entry)
	}

	if bytes != l.cache.bytes {
		invariants.Failf("wal: the cache holds %d bytes, but counts %d", bytes, l.cache.bytes)
	}
}
