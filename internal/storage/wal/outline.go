package wal

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"
)

// placeholderBytes is the size of the largest entry that Outline need not read.
const placeholderBytes = 8 << 20

// placeholder stands in for data that has not been read yet. It is inaccessible memory, so code
// that mistakes it for the data crashes instead of storing wrong data. If it cannot be mapped,
// Outline reads from disk like Entries.
var placeholder, _ = unix.Mmap(-1, 0, placeholderBytes, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)

// isOutlined reports whether an entry's data is the placeholder.
func isOutlined(e raftpb.Entry) bool {
	return len(e.Data) > 0 && len(placeholder) > 0 && &e.Data[0] == &placeholder[0]
}

// IsOutline reports whether entries need Complete.
func IsOutline(entries []raftpb.Entry) bool { return slices.ContainsFunc(entries, isOutlined) }

// Outline is like Entries, for callers that must not wait for the disk. If a normal entry is not in
// memory, its Data is a placeholder that has the right length but must not be accessed; Complete
// fills it in. Membership changes, which are rare, are still read from disk. Cached data remains
// valid until Release evicts it.
func (l *Log) Outline(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	entries, reads, err := l.plan(lo, hi, maxBytes, false /* lasting */)
	if err != nil {
		return nil, err
	}

	for _, read := range reads {
		for i, location := range read.locs {
			if location.length == 0 {
				continue
			}

			pos := read.resultPos + i
			size := location.size()
			if entries[pos].Type == raftpb.EntryNormal && size <= int64(len(placeholder)) {
				entries[pos].Data = placeholder[:size:size]
				continue
			}

			// Raft looks into membership changes, and the placeholder cannot stand in for an entry
			// that is larger than itself.
			single := segmentRead{seg: read.seg, locs: read.locs[i : i+1]}
			if err := l.read(single, entries[pos:pos+1]); err != nil {
				return nil, err
			}
		}
	}
	return entries, nil
}

// Complete returns entries with the placeholders from Outline replaced by the real data. The
// entries must be consecutive, and the argument is not modified. It returns the same errors as
// Entries, and ErrUnavailable if an entry has been replaced in the meantime.
func (l *Log) Complete(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	first := slices.IndexFunc(entries, isOutlined)
	if first < 0 {
		return entries, nil
	}
	last := len(entries) - 1
	for !isOutlined(entries[last]) {
		last--
	}

	l.expectMoreReads(entries[first : last+1])
	read, err := l.Entries(entries[first].Index, entries[last].Index+1, math.MaxUint64)
	if err != nil {
		return nil, err
	}

	// Logs that contain an entry with the same index and term are identical up to that entry (Raft
	// paper, section 5.3).
	if read[last-first].Term != entries[last].Term {
		return nil, ErrUnavailable
	}
	return slices.Concat(entries[:first], read, entries[last+1:]), nil
}

// For each byte that Complete reads, readAheadFactor bytes go through the page cache, and at least
// minReadAheadBytes in all.
const (
	readAheadFactor   = 4
	minReadAheadBytes = 1 << 20
)

// expectMoreReads has the next writes go through the page cache, because a reader that lags will
// want them after the given entries. Their amount is in proportion to those: a stream of writes
// outruns the cache of entries now and then, which must not cost it a copy of all its data.
func (l *Log) expectMoreReads(read []raftpb.Entry) {
	left := max(l.pageCacheBytesLeft.Load(), 0)
	for i := range read {
		left += readAheadFactor * cost(&read[i])
	}
	left = max(left, minReadAheadBytes)

	// This may undo a concurrent write's subtraction, which only caches a little more.
	l.pageCacheBytesLeft.Store(min(left, l.opts.SegmentBytes))
}
