package wal

import (
	"cmp"
	"errors"
	"fmt"

	"holdfast/internal/storage/vfs"

	"go.etcd.io/raft/v3/raftpb"
)

// Batch is the input of one Append. It combines all queued Raft Readys, in order.
type Batch struct {
	// Entries are the entries to append. If an entry's index is not greater than that of the
	// preceding entry, whether in the log or in this slice, it replaces all entries from that index
	// on. The Log retains the Data slices, so the caller must not modify them.
	Entries []raftpb.Entry
	// Sums holds precomputed checksums, which are stored without verification. An entry with a
	// wrong checksum is reported as damaged when it is read.
	Sums Sums
	// HardState is the new hard state; the zero value leaves it unchanged. Commit never decreases.
	HardState raftpb.HardState
	// NoSync skips the sync if the batch changes only Commit, so that the change may be lost in a
	// crash. It is ignored for any other batch.
	NoSync bool
	// Buffered allows Append to return once the entries are in the page cache, where they survive
	// the process but not the machine. The caller must call Sync soon. It is ignored if the term or
	// vote changes, or if too much is waiting for a sync already.
	Buffered bool
	// Cached indicates that the entries are likely to be read and belong in the page cache.
	Cached bool
}

// frame is the content of one frame to be written.
type frame struct {
	// entries are as the frame stores them, with references in place of the bulks. whole are the
	// same entries as they were appended.
	entries []raftpb.Entry
	whole   []raftpb.Entry
	bulks   bulks
	sums    Sums
	hard    raftpb.HardState
	trunc   point
	flags   uint32
	// freesSpace is set if the frame may use the reserve at the end of the segment.
	freesSpace bool
}

// frameLocation records where the entries of a frame were written.
type frameLocation struct {
	seg   *segment
	first uint64
	count int
}

// zeros pads frames and their last pages, and fills new segments.
var zeros [fillBytes]byte

// Append writes b and makes it durable, in one system call unless it has bulk. When it returns nil,
// b is durable (but see Batch.NoSync and Batch.Buffered). An invalid batch is rejected and changes
// nothing. If the disk is full, the same batch can be appended later. Any other error makes the Log
// unusable.
//
// An empty batch syncs any data that earlier batches left unsynced.
func (l *Log) Append(b Batch) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.Err(); err != nil {
		return err
	}
	l.cached = b.Cached
	entries, err := consecutive(b.Entries)
	if err != nil {
		return err
	}
	l.mu.RLock()
	old, trunc, last := l.hard, l.trunc, l.last
	l.mu.RUnlock()
	hard, err := nextHardState(old, b.HardState)
	if err != nil {
		return err
	}
	if len(entries) > 0 {
		if err := checkEntries(entries, old, trunc, last); err != nil {
			return err
		}
		last = entries[len(entries)-1].Index
	}
	if hard.Commit > last {
		return fmt.Errorf("wal: commit index %d is beyond the last entry %d", hard.Commit, last)
	}
	votes := hard.Term != old.Term || hard.Vote != old.Vote
	l.buffering = b.Buffered && len(entries) > 0 && !votes && !l.backlog.full(l.opts.Now())
	defer func() { l.buffering = false }()
	needSync := !l.buffering && (!b.NoSync || len(entries) > 0 || votes)
	if len(entries) > 0 || hard != old {
		f := frame{entries: entries, whole: entries, sums: b.Sums, hard: hard, trunc: trunc}
		defer l.dropPending()
		if err := l.packEntries(&f); err != nil {
			return err
		}
		return l.appendFrames(f, old, needSync)
	}
	if needSync {
		return l.sync()
	}
	return nil
}

// appendFrames writes f, syncs it if needSync is set, and publishes it to readers. A frame larger
// than a segment is split into parts. All parts but the last keep the old commit index, so that no
// frame claims to commit entries that have not been written.
func (l *Log) appendFrames(f frame, old raftpb.HardState, needSync bool) error {
	// In the usual case of one part, neither list needs an allocation.
	var onePart [1][]raftpb.Entry
	var onePlace [1]frameLocation
	parts, err := l.split(onePart[:0], f.entries)
	if err != nil {
		return err
	}
	if len(parts) > 1 {
		release, err := l.reserveSpares(len(parts))
		if err != nil {
			return err
		}
		defer release()
	}
	l.locs = l.locs[:0]
	where := onePlace[:0]
	for i, entries := range parts {
		part := f
		part.entries = entries
		if i < len(parts)-1 {
			part.hard.Commit = old.Commit
		}
		p, err := l.write(part, needSync && i == len(parts)-1)
		if err != nil {
			if i > 0 && l.Err() == nil {
				// Publish the parts already written, because entries in the file must also be in
				// the index. A retry of f replaces them.
				part.entries = f.entries[:len(l.locs)]
				part.hard.Commit = old.Commit
				l.publish(part, where)
			}
			return err
		}
		where = append(where, p)
	}
	l.publish(f, where)
	if m := l.opts.Memory; m != nil && len(f.entries) > 0 {
		m.account(l)
	}
	return nil
}

// publish updates the state visible to readers.
func (l *Log) publish(f frame, where []frameLocation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hard = f.hard
	l.stats.Appends++
	if len(f.entries) == 0 {
		return
	}
	if first := f.entries[0].Index; first <= l.last {
		l.truncateLocked(first)
	}
	locs := l.locs
	for _, p := range where {
		if p.count > 0 {
			l.indexLocked(p.seg, p.first, locs[:p.count])
			locs = locs[p.count:]
		}
	}
	for _, b := range f.bulks[:f.bulks.search(l.last+1)] {
		l.addBulkLocked(b)
	}
	for _, e := range f.whole[:len(f.entries)] {
		l.terms.add(e.Index, e.Term)
		l.cache.add(e)
	}
}

// consecutive returns entries, omitting any that later entries replace.
func consecutive(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	for i := 1; i < len(entries); i++ {
		if entries[i].Index != entries[i-1].Index+1 {
			return merge(entries)
		}
	}
	return entries, nil
}

func merge(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	out := make([]raftpb.Entry, 0, len(entries))
	for _, e := range entries {
		if n := len(out); n > 0 {
			if e.Index > out[n-1].Index+1 {
				return nil, fmt.Errorf("wal: entry %d follows entry %d", e.Index, out[n-1].Index)
			}
			keep := max(e.Index, out[0].Index) - out[0].Index
			out = out[:keep]
		}
		out = append(out, e)
	}
	return out, nil
}

// checkEntries rejects entries that Raft would never append, because they would leave a gap or
// replace committed entries.
func checkEntries(entries []raftpb.Entry, hard raftpb.HardState, trunc point, last uint64) error {
	first := entries[0].Index
	switch {
	case first > last+1:
		return fmt.Errorf("wal: entry %d follows entry %d", first, last)
	case first <= trunc.index:
		return fmt.Errorf("wal: entry %d was removed by a truncation at %d: %w", first, trunc.index, ErrCompacted)
	case first <= hard.Commit:
		return fmt.Errorf("wal: entry %d would replace a committed entry: the commit index is %d", first, hard.Commit)
	}
	return nil
}

// nextHardState returns the hard state after applying next. It rejects a lower term or a changed
// vote.
func nextHardState(old, next raftpb.HardState) (raftpb.HardState, error) {
	if next == (raftpb.HardState{}) {
		return old, nil
	}
	if next.Term < old.Term {
		return old, fmt.Errorf("wal: term %d follows term %d", next.Term, old.Term)
	}
	if next.Term == old.Term && old.Vote != 0 && next.Vote != old.Vote {
		return old, fmt.Errorf("wal: vote for %d in term %d follows a vote for %d", next.Vote, next.Term, old.Vote)
	}
	next.Commit = max(next.Commit, old.Commit)
	return next, nil
}

// split divides entries into pieces that each fit in a frame and appends them to parts. There is
// nearly always just one piece.
func (l *Log) split(parts [][]raftpb.Entry, entries []raftpb.Entry) ([][]raftpb.Entry, error) {
	room := maxFrameBytes(l.newSegmentBytes())
	if frameBytes(entries) <= room {
		return append(parts, entries), nil
	}
	start := 0
	size := int64(frameHeaderBytes)
	for i := range entries {
		need := descriptorBytes + int64(len(entries[i].Data))
		if roundUp(frameHeaderBytes+need, frameAlign) > room {
			return nil, fmt.Errorf("wal: entry %d of %d bytes: %w", entries[i].Index, len(entries[i].Data), ErrTooLarge)
		}
		if roundUp(size+need, frameAlign) > room {
			parts = append(parts, entries[start:i])
			start, size = i, frameHeaderBytes
		}
		size += need
	}
	return append(parts, entries[start:]), nil
}

// tailReserveBytes is the space reserved at the end of each segment for two empty frames: the one
// that Close writes and one that releases segments. On a full disk, a new segment cannot be created
// for them.
const tailReserveBytes = 2 * frameHeaderBytes

// maxFrameBytes returns the length of the longest frame that fits in a new segment of size bytes.
func maxFrameBytes(size int64) int64 { return size - segmentHeaderBytes - tailReserveBytes }

// write writes f at the end of the log and, if durable is set, makes the whole log durable. It
// appends the entries' locations to l.locs. If the disk is full, the Log is unchanged; any other
// error makes it unusable. writeMu must be held.
func (l *Log) write(f frame, durable bool) (frameLocation, error) {
	length := frameBytes(f.entries)
	reserve := int64(tailReserveBytes)
	if f.freesSpace || f.flags&flagClosed != 0 {
		reserve = 0
	}
	if l.rotate || length > l.active.size-l.end-reserve {
		if err := l.nextSegment(); err != nil {
			return frameLocation{}, err
		}
	}
	p := frameLocation{seg: l.active, count: len(f.entries)}
	if p.count > 0 {
		p.first = f.entries[0].Index
	}
	l.encode(f, length)
	padding := min(roundUp(l.end+length, pageBytes), l.active.size) - (l.end + length)
	align := length - int64(len(l.header))
	for i := range f.entries {
		l.gather = append(l.gather, f.entries[i].Data)
		align -= int64(len(f.entries[i].Data))
	}
	l.gather = append(l.gather, zeros[:align+padding])
	start := l.opts.Now()
	syncWithWrite := durable && l.synced == l.end // no earlier data is waiting for a sync
	finishPack := l.beginPackWrite(syncWithWrite)
	n, err := l.put(syncWithWrite)
	clear(l.gather)
	l.gather = l.gather[:0]
	if err != nil {
		err = fmt.Errorf("write %d bytes at %d of %s: %w", length, l.end, l.active.name, err)
		if !isFull(err) {
			err = l.fail(err)
		}
	}
	packed, packErr := finishPack()
	err = cmp.Or(err, packErr)
	if err != nil {
		// Unless the Log has failed, the disk is full. A copy-on-write file system (btrfs, ZFS)
		// needs space even for an overwrite. No durable data is lost, and the next frame overwrites
		// this one.
		l.locs = l.locs[:len(l.locs)-p.count]
		l.partialFrame = true
		return frameLocation{}, cmp.Or(l.Err(), err)
	}
	if l.buffering {
		l.backlog.add(n+packed, start)
	}
	l.partialFrame = false
	l.end += length
	l.bufferedBytesLeft.Add(-length)
	l.closed = false
	l.mu.Lock()
	l.stats.AppendedBytes += uint64(n)
	l.mu.Unlock()
	if syncWithWrite {
		l.recordSync(l.unsynced(), start)
	} else if durable {
		return p, l.sync()
	}
	return p, nil
}

// put writes l.gather at the end of the log. It bypasses the page cache unless a follower lags far
// enough to need the data from disk. writeMu must be held.
func (l *Log) put(durable bool) (int64, error) {
	if durable && !l.cached && l.bufferedBytesLeft.Load() <= 0 && !l.active.noDirectIO {
		if l.direct == nil {
			l.direct = vfs.OpenDirect(l.active.file)
		}
		n, err := l.direct.WriteVSync(l.gather, l.end)
		if !errors.Is(err, vfs.ErrNotDirect) {
			return n, err
		}
		l.active.noDirectIO = true
	}
	l.closeDirect() // this write would make the direct writer's copy of the last page stale
	if durable {
		return l.active.file.WriteVSync(l.gather, l.end)
	}
	return l.active.file.WriteVAt(l.gather, l.end)
}

func (l *Log) closeDirect() {
	l.direct.Close()
	l.direct = nil
}

// encode writes the header and descriptors of f to l.header, appends l.header to l.gather, and
// appends the entries' locations to l.locs.
func (l *Log) encode(f frame, length int64) {
	h := frameHeader{
		salt:    l.active.salt,
		offset:  l.end,
		synced:  l.synced,
		prevEnd: l.prevEnd,
		hard:    f.hard,
		trunc:   f.trunc,
		count:   len(f.entries),
		length:  length,
		flags:   f.flags,
	}
	if h.count > 0 {
		h.first = f.entries[0].Index
	}
	if need := int(h.dataOffset()); cap(l.header) < need {
		l.header = make([]byte, need)
	} else {
		l.header = l.header[:need]
	}
	off := l.end + h.dataOffset()
	for i := range f.entries {
		e := &f.entries[i]
		d := descriptor{
			term:     e.Term,
			length:   uint32(len(e.Data)),
			checksum: f.sums.sum(e.Data),
			kind:     e.Type,
			pages:    f.bulks.of(e.Index).pages,
		}
		d.encode(l.header[frameHeaderBytes+i*descriptorBytes:])
		l.locs = append(l.locs, d.locAt(off))
		off += int64(d.length)
	}
	h.descriptorSum = checksum(l.header[frameHeaderBytes:])
	h.encode(l.header)
	l.gather = append(l.gather, l.header)
}
