package wal

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

const (
	// maxSpanBytes is the maximum size of one read, unless a single entry is larger. The entries of
	// a read share its buffer.
	maxSpanBytes = 1 << 20
	// maxGapBytes is the largest gap between two entries (headers, replaced entries) that is read
	// rather than skipped.
	maxGapBytes = 64 << 10
)

// FirstIndex returns the index of the first entry or, if the log is empty, of the next entry.
func (l *Log) FirstIndex() uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.trunc.index + 1
}

// LastIndex returns the index of the last entry; FirstIndex()-1 if there is none.
func (l *Log) LastIndex() uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.lastIndex
}

// HardState returns the newest hard state, which is durable except for Commit (see Batch.NoSync).
func (l *Log) HardState() raftpb.HardState {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.hard
}

// Term returns the term of the entry at index, which may also be FirstIndex()-1. Other indexes give
// ErrCompacted or ErrUnavailable.
func (l *Log) Term(index uint64) (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	switch {
	case l.err != nil:
		return 0, l.err
	case index == l.trunc.index:
		return l.trunc.term, nil
	case index < l.trunc.index:
		return 0, ErrCompacted
	case index > l.lastIndex:
		return 0, ErrUnavailable
	}
	return l.terms.at(index), nil
}

// Entries returns the entries in [lo, hi), limited to a total of maxBytes, but at least one if hi >
// lo. Their data must not be modified. It returns ErrCompacted or ErrUnavailable for entries that
// are not in the log, and a CorruptError or PayloadError if the disk does not return the data that
// was written.
func (l *Log) Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	entries, reads, err := l.plan(lo, hi, maxBytes, true /* lasting */)
	if err != nil {
		return nil, err
	}

	for _, read := range reads {
		if err := l.read(read, entries[read.resultPos:read.resultPos+len(read.locs)]); err != nil {
			return nil, err
		}
	}
	return entries, nil
}

// read fills in the data of entries from source's segment and from the packs.
func (l *Log) read(source segmentRead, entries []raftpb.Entry) error {
	locs := source.locs // readInto consumes source.locs.
	if err := source.readInto(entries); err != nil {
		return l.readError(source.seg, err)
	}

	for i, location := range locs {
		if location.bulkPages == 0 {
			continue
		}
		if err := l.unpack(&entries[i], location); err != nil {
			return err
		}
	}
	return nil
}

// segmentRead lists the entries to be read from one segment.
type segmentRead struct {
	seg       *segment
	locs      []loc
	resultPos int // position of the first entry in the result
}

// plan returns the requested entries with any cached data filled in, and the disk reads needed for
// the rest. If lasting is set, large cached data is copied so that it remains valid after a
// Release.
func (l *Log) plan(lo, hi, maxBytes uint64, lasting bool) ([]raftpb.Entry, []segmentRead, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	switch {
	case l.err != nil:
		return nil, nil, l.err
	case lo > hi:
		return nil, nil, fmt.Errorf("wal: invalid entry range from %d to %d", lo, hi)
	case lo <= l.trunc.index:
		return nil, nil, ErrCompacted
	case hi > l.lastIndex+1:
		return nil, nil, ErrUnavailable
	case lo == hi:
		return nil, nil, nil
	}

	entries, reads := l.planReadsLocked(lo, hi, maxBytes)
	for _, entry := range l.cache.from(lo) {
		if entry.Index-lo >= uint64(len(entries)) {
			break
		}
		if lasting && isReleasable(&entry) {
			entry.Data = slices.Clone(entry.Data)
		}
		entries[entry.Index-lo] = entry
	}

	firstCached := l.lastIndex + 1
	if all := l.cache.from(0); len(all) > 0 {
		firstCached = all[0].Index
	}
	return entries, cutReads(reads, lo, firstCached), nil
}

// planReadsLocked returns the entries in [lo, hi) that fit in maxBytes, without their data, and one
// read for each segment that holds some of that data. It ignores the cache. l.mu must be held.
func (l *Log) planReadsLocked(lo, hi, maxBytes uint64) ([]raftpb.Entry, []segmentRead) {
	var entries []raftpb.Entry
	var reads []segmentRead
	var size uint64

	full := false
	for index := lo; index < hi && !full; {
		seg := l.findLocked(index)
		from := index - seg.firstIndex
		limit := min(uint64(len(seg.locs)), hi-seg.firstIndex)

		end := from
		for ; end < limit; end++ {
			size += uint64(seg.locs[end].size()) + entryOverhead
			isFirst := seg.firstIndex+end == lo // The first entry is returned however large it is.
			if size > maxBytes && !isFirst {
				full = true
				break
			}
		}

		locs := seg.locs[from:end]
		if len(locs) > 0 {
			reads = append(reads, segmentRead{seg: seg, locs: locs, resultPos: int(index - lo)})
		}
		entries = slices.Grow(entries, len(locs))
		for _, location := range locs {
			entries = append(entries, raftpb.Entry{
				Index: index,
				Term:  l.terms.at(index),
				Type:  raftpb.EntryType(location.kind),
			})
			index++
		}
	}
	return entries, reads
}

// cutReads removes the cached entries (those with an index >= cached) from reads. It copies the
// remaining locations, because the log's index may change once the lock is released. lo is the
// index of the first requested entry, from which resultPos counts.
func cutReads(reads []segmentRead, lo, cached uint64) []segmentRead {
	out := reads[:0]
	for _, read := range reads {
		first := lo + uint64(read.resultPos)
		if first >= cached {
			break
		}

		uncached := min(uint64(len(read.locs)), cached-first)
		read.locs = slices.Clone(read.locs[:uncached])
		out = append(out, read)
	}
	return out
}

// checksumError is a checksum mismatch, which explain converts to a CorruptError with a location.
type checksumError struct {
	index uint64
	off   int64
}

func (e *checksumError) Error() string {
	return fmt.Sprintf("the checksum of entry %d does not match", e.index)
}

// readInto reads the data from the segment into entries and verifies its checksums.
func (r *segmentRead) readInto(entries []raftpb.Entry) error {
	for len(entries) > 0 {
		count := spanOf(r.locs)
		start := int64(r.locs[0].off)
		buf := make([]byte, r.locs[count-1].end()-start)
		if n, err := r.seg.file.ReadAt(buf, start); n < len(buf) {
			if errors.Is(err, io.EOF) {
				// A file that ends too early is damaged, like one with the wrong data.
				return &checksumError{index: entries[0].Index, off: start}
			}
			return err
		}

		for i, location := range r.locs[:count] {
			from := int64(location.off) - start
			to := location.end() - start
			data := buf[from:to:to]
			if checksum(data) != location.checksum {
				return &checksumError{index: entries[i].Index, off: int64(location.off)}
			}
			if len(data) > 0 {
				entries[i].Data = data
			}
		}

		entries = entries[count:]
		r.locs = r.locs[count:]
	}
	return nil
}

// spanOf returns how many of locs to cover with a single read. The result is at least 1.
func spanOf(locs []loc) int {
	start := int64(locs[0].off)
	for i := 1; i < len(locs); i++ {
		gap := int64(locs[i].off) - locs[i-1].end()
		span := locs[i].end() - start
		if gap > maxGapBytes || span > maxSpanBytes {
			return i
		}
	}
	return len(locs)
}

// readError returns the error for a failed read of seg. If the segment was recycled in the
// meantime, that error is ErrCompacted.
func (l *Log) readError(seg *segment, err error) error {
	l.mu.RLock()
	defer l.mu.RUnlock()

	if l.err != nil {
		return l.err
	}
	if seg.detached {
		return ErrCompacted
	}
	if bad, ok := errors.AsType[*checksumError](err); ok {
		return &CorruptError{File: seg.name, Offset: bad.off, Reason: bad.Error()}
	}
	return fmt.Errorf("wal: read %s: %w", seg.name, err)
}
