package wal

import (
	"slices"
	"sort"
)

// loc is the location of an entry's data in a segment. It takes 16 bytes, so a million entries cost
// 16 MB. Terms are stored separately, in runs.
type loc struct {
	off       uint32
	length    uint32
	checksum  uint32
	kind      uint16 // a raftpb.EntryType
	bulkPages uint16 // size of the entry's bulk
}

// size returns the length of the entry's data, including its bulk.
func (at loc) size() int64 {
	if at.bulkPages == 0 {
		return int64(at.length)
	}

	// The segment stores a reference in place of the bulk.
	return int64(at.length) - referenceBytes + int64(at.bulkPages)*pageBytes
}

// end returns the offset in the segment at which the entry's stored data ends.
func (at loc) end() int64 { return int64(at.off) + int64(at.length) }

// termRuns maps indexes to terms. Each run extends from its first index to the start of the next
// run. Terms never decrease along the log.
type termRuns []point

// add records the term of the next entry, which has the given index.
func (t *termRuns) add(index, term uint64) {
	if n := len(*t); n == 0 || (*t)[n-1].term != term {
		*t = append(*t, point{index: index, term: term})
	}
}

// cut drops the entries from index on.
func (t *termRuns) cut(index uint64) {
	n := sort.Search(len(*t), func(i int) bool { return (*t)[i].index >= index })
	*t = (*t)[:n]
}

// forget drops runs that end at or before index.
func (t *termRuns) forget(index uint64) {
	// The first run to keep is the one that contains index+1.
	runs := *t
	keep := sort.Search(len(runs), func(i int) bool { return runs[i].index > index+1 }) - 1
	if keep > 0 {
		*t = slices.Delete(runs, 0, keep)
	}
}

// at returns the term of index, which must be in the log.
func (t termRuns) at(index uint64) uint64 {
	next := sort.Search(len(t), func(i int) bool { return t[i].index > index })
	if next == 0 {
		return 0
	}
	return t[next-1].term
}

// truncateSuffixLocked drops the entries from index on. l.mu must be held.
func (l *Log) truncateSuffixLocked(index uint64) {
	for i := len(l.segs) - 1; i >= 0; i-- {
		seg := l.segs[i]
		if len(seg.locs) == 0 {
			continue
		}
		if seg.firstIndex < index {
			keep := min(uint64(len(seg.locs)), index-seg.firstIndex)
			seg.locs = seg.locs[:keep]
			break
		}
		seg.locs = nil
	}

	l.cutBulksLocked(index)
	l.terms.cut(index)
	l.cache.cut(index)
	l.lastIndex = index - 1
}

// addToIndexLocked adds the entries of a frame in seg to the index. l.mu is held.
func (l *Log) addToIndexLocked(seg *segment, first uint64, locs []loc) {
	if len(seg.locs) == 0 {
		seg.firstIndex = first
	}
	seg.locs = append(seg.locs, locs...)
	l.lastIndex = first + uint64(len(locs)) - 1
}

// findLocked returns the segment that holds the entry at index, which must be in the log. l.mu is
// held.
func (l *Log) findLocked(index uint64) *segment {
	for i := len(l.segs) - 1; i >= 0; i-- {
		if seg := l.segs[i]; len(seg.locs) > 0 && seg.firstIndex <= index {
			return seg
		}
	}
	return nil
}
