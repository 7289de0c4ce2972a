package wal

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/invariants"
	"holdfast/internal/storage/vfs"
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
	// entries are as the frame stores them, with references in place of the bulks. wholeEntries are
	// the same entries as they were appended.
	entries      []raftpb.Entry
	wholeEntries []raftpb.Entry
	bulks        bulks
	sums         Sums
	hard         raftpb.HardState
	trunc        point
	flags        uint32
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

// Append writes batch and makes it durable, in one system call unless it has bulk. When it returns
// nil, batch is durable (but see Batch.NoSync and Batch.Buffered). An invalid batch is rejected and
// changes nothing. If the disk is full, the same batch can be appended later. A failed sync, or a
// write of the batch that fails for another reason, makes the Log unusable (see Err).
//
// An empty batch syncs any data that earlier batches left unsynced.
func (l *Log) Append(batch Batch) error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if err := l.Err(); err != nil {
		return err
	}

	l.batchWantsCache = batch.Cached
	entries, err := consecutive(batch.Entries)
	if err != nil {
		return err
	}

	l.mu.RLock()
	old := l.hard
	trunc := l.trunc
	last := l.lastIndex
	l.mu.RUnlock()

	hard, err := nextHardState(old, batch.HardState)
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

	// A new term or vote is always synced, because a replica that forgot it could vote twice.
	hasEntries := len(entries) > 0
	termOrVoteChanged := hard.Term != old.Term || hard.Vote != old.Vote
	mayBuffer := batch.Buffered && hasEntries && !termOrVoteChanged
	l.buffering = mayBuffer && !l.backlog.full(l.opts.Now())
	defer func() { l.buffering = false }()

	commitOnly := !hasEntries && !termOrVoteChanged
	syncWaived := batch.NoSync && commitOnly
	needSync := !l.buffering && !syncWaived

	if hasEntries || hard != old {
		content := frame{entries: entries, wholeEntries: entries, sums: batch.Sums, hard: hard, trunc: trunc}
		defer l.dropPending()
		if err := l.packEntries(&content); err != nil {
			return err
		}
		return l.appendFrames(content, old, needSync)
	}

	// There is nothing to write, but earlier batches may have left data unsynced.
	if needSync {
		return l.sync()
	}
	return nil
}

// appendFrames writes content, syncs it if needSync is set, and publishes it to readers. A frame
// larger than a segment is split into parts. All parts but the last keep the old commit index, so
// that no frame claims to commit entries that have not been written. old is the hard state before
// this append.
func (l *Log) appendFrames(content frame, old raftpb.HardState, needSync bool) error {
	// In the usual case of one part, neither list needs an allocation.
	var onePart [1][]raftpb.Entry
	var onePlace [1]frameLocation
	parts, err := l.split(onePart[:0], content.entries)
	if err != nil {
		return err
	}

	// The segments for all parts are reserved first, so that the disk cannot fill up in between.
	if len(parts) > 1 {
		release, err := l.reserveSpares(len(parts))
		if err != nil {
			return err
		}
		defer release()
	}

	l.locs = l.locs[:0]
	places := onePlace[:0]
	for i, entries := range parts {
		part := content
		part.entries = entries
		isLast := i == len(parts)-1
		if !isLast {
			part.hard.Commit = old.Commit
		}

		place, err := l.write(part, needSync && isLast)
		if err != nil {
			partlyWritten := i > 0
			if partlyWritten && l.Err() == nil {
				// Publish the parts already written, because entries in the file must also be in
				// the index. A retry of content replaces them.
				part.entries = content.entries[:len(l.locs)]
				part.hard.Commit = old.Commit
				l.publish(part, places)
			}
			return err
		}
		places = append(places, place)
	}

	l.publish(content, places)
	if invariants.Enabled {
		assertAppended(l, needSync)
	}

	if memory := l.opts.Memory; memory != nil && len(content.entries) > 0 {
		memory.account(l)
	}
	return nil
}

// publish makes written entries and their hard state visible to readers. places gives the segment
// of each frame into which content was split, and l.locs the offset of each entry in its segment.
func (l *Log) publish(content frame, places []frameLocation) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.hard = content.hard
	l.stats.Appends++
	if len(content.entries) == 0 {
		return
	}

	if first := content.entries[0].Index; first <= l.lastIndex {
		l.truncateSuffixLocked(first)
	}

	locs := l.locs
	for _, place := range places {
		if place.count > 0 {
			l.addToIndexLocked(place.seg, place.first, locs[:place.count])
			locs = locs[place.count:]
		}
	}

	// After a failed write, content.entries is only a prefix of what bulks and wholeEntries
	// describe.
	writtenBulks := content.bulks[:content.bulks.search(l.lastIndex+1)]
	for _, b := range writtenBulks {
		l.addBulkLocked(b)
	}
	for _, e := range content.wholeEntries[:len(content.entries)] {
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

// merge is the slow path of consecutive. It returns a copy, or an error if entries has a gap.
func merge(entries []raftpb.Entry) ([]raftpb.Entry, error) {
	out := make([]raftpb.Entry, 0, len(entries))
	for _, entry := range entries {
		if n := len(out); n > 0 {
			if entry.Index > out[n-1].Index+1 {
				return nil, fmt.Errorf("wal: entry %d follows entry %d", entry.Index, out[n-1].Index)
			}

			// Only the entries before this one remain. There are none if it precedes the first.
			first := out[0].Index
			keep := max(entry.Index, first) - first
			out = out[:keep]
		}
		out = append(out, entry)
	}
	return out, nil
}

// checkEntries rejects entries that Raft would never append, because they would leave a gap or
// replace committed entries. hard, trunc and last describe the log before the append: its hard
// state, the point after which it starts, and its last index.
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
	unchanged := next == raftpb.HardState{}
	if unchanged {
		return old, nil
	}
	if next.Term < old.Term {
		return old, fmt.Errorf("wal: term %d follows term %d", next.Term, old.Term)
	}
	alreadyVoted := next.Term == old.Term && old.Vote != 0
	if alreadyVoted && next.Vote != old.Vote {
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
			start = i
			size = frameHeaderBytes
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

// write writes content at the end of the log and, if durable is set, makes the whole log durable.
// It appends the entries' locations to l.locs. If the disk is full, the Log is unchanged; any other
// failure to write or sync the frame makes it unusable. writeMu must be held.
func (l *Log) write(content frame, durable bool) (frameLocation, error) {
	length := frameBytes(content.entries)
	// The end of a segment is reserved for the frames that must be written even on a full disk.
	room := l.active.size - l.end
	mayUseReserve := content.freesSpace || content.flags&flagClosed != 0
	if !mayUseReserve {
		room -= tailReserveBytes
	}
	if l.needsNewSegment || length > room {
		if err := l.nextSegment(); err != nil {
			return frameLocation{}, err
		}
	}

	place := frameLocation{seg: l.active, count: len(content.entries)}
	if place.count > 0 {
		place.first = content.entries[0].Index
	}

	l.encode(content, length)
	l.gatherData(content.entries, length)

	start := l.opts.Now()
	syncWithWrite := durable && l.syncedEnd == l.end // no earlier data is waiting for a sync
	finishPack := l.beginPackWrite(syncWithWrite)
	written, err := l.put(syncWithWrite)
	clear(l.gather)
	l.gather = l.gather[:0]
	if err != nil {
		err = fmt.Errorf("write %d bytes at %d of %s: %w", length, l.end, l.active.name, err)
		if !isFull(err) {
			err = l.fail(err)
		}
	}

	// The pack's write may be in progress, so it is awaited even if the frame's write has failed.
	packedBytes, packErr := finishPack()
	if err == nil {
		err = packErr
	}
	if err != nil {
		// The locations that encode has added are taken back.
		l.locs = l.locs[:len(l.locs)-place.count]
		l.partialFrame = true
		if failed := l.Err(); failed != nil {
			return frameLocation{}, failed
		}

		// The disk is full. A copy-on-write file system (btrfs, ZFS) needs space even for an
		// overwrite. No durable data is lost, and the next frame overwrites this one.
		return frameLocation{}, err
	}

	if l.buffering {
		l.backlog.add(written+packedBytes, start)
	}
	l.partialFrame = false
	l.end += length
	l.pageCacheBytesLeft.Add(-length)
	l.endsWithCloseFrame = false

	l.mu.Lock()
	l.stats.AppendedBytes += uint64(written)
	l.mu.Unlock()

	if syncWithWrite {
		l.recordSync(l.unsynced(), start)
	} else if durable {
		err := l.sync()
		return place, err
	}
	return place, nil
}

// gatherData appends what follows l.header in a frame of the given length to l.gather: the entries'
// data, and zeros up to the end of the page.
func (l *Log) gatherData(entries []raftpb.Entry, length int64) {
	dataEnd := l.end + int64(len(l.header))
	for i := range entries {
		l.gather = append(l.gather, entries[i].Data)
		dataEnd += int64(len(entries[i].Data))
	}

	// A whole page need not be read before it is written.
	pageEnd := min(roundUp(l.end+length, pageBytes), l.active.size)
	l.gather = append(l.gather, zeros[:pageEnd-dataEnd])
}

// expectsReads reports whether the data that is written now is likely to be read, and so belongs in
// the page cache. writeMu must be held.
func (l *Log) expectsReads() bool {
	return l.batchWantsCache || l.pageCacheBytesLeft.Load() > 0
}

// put writes l.gather at the end of the log. A durable write bypasses the page cache where
// possible, unless the data is likely to be read. writeMu must be held.
func (l *Log) put(durable bool) (int64, error) {
	needsPageCache := !durable || l.expectsReads() || l.active.noDirectIO
	if !needsPageCache {
		if l.direct == nil {
			l.direct = vfs.OpenDirect(l.active.file)
		}
		n, err := l.direct.WriteVSync(l.gather, l.end)
		if !errors.Is(err, vfs.ErrNotDirect) {
			return n, err
		}
		l.active.noDirectIO = true
	}

	// This write would make the direct writer's copy of the last page stale.
	l.closeDirect()
	if durable {
		return l.active.file.WriteVSync(l.gather, l.end)
	}
	return l.active.file.WriteVAt(l.gather, l.end)
}

func (l *Log) closeDirect() {
	l.direct.Close()
	l.direct = nil
}

// encode writes the header and descriptors of content to l.header, appends l.header to l.gather,
// and appends the entries' locations to l.locs. length is the size of the whole frame, which will
// be written at l.end.
func (l *Log) encode(content frame, length int64) {
	header := frameHeader{
		salt:    l.active.salt,
		offset:  l.end,
		synced:  l.syncedEnd,
		prevEnd: l.prevEnd,
		hard:    content.hard,
		trunc:   content.trunc,
		count:   len(content.entries),
		length:  length,
		flags:   content.flags,
	}
	if header.count > 0 {
		header.first = content.entries[0].Index
	}

	if need := int(header.dataOffset()); cap(l.header) < need {
		l.header = make([]byte, need)
	} else {
		l.header = l.header[:need]
	}

	off := l.end + header.dataOffset()
	for i := range content.entries {
		entry := &content.entries[i]
		desc := descriptor{
			term:      entry.Term,
			length:    uint32(len(entry.Data)),
			checksum:  content.sums.Sum(entry.Data),
			kind:      entry.Type,
			bulkPages: content.bulks.of(entry.Index).pages,
		}
		desc.encode(l.header[frameHeaderBytes+i*descriptorBytes:])
		l.locs = append(l.locs, desc.locAt(off))
		off += int64(desc.length)
	}

	header.descriptorSum = checksum(l.header[frameHeaderBytes:])
	header.encode(l.header)
	l.gather = append(l.gather, l.header)
}
