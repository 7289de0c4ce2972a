package wal

import (
	"errors"
	"fmt"
	"path"
	"slices"

	"holdfast/internal/storage/vfs"
)

// recovery rebuilds a Log from its directory. The package documentation explains what it may
// conclude.
type recovery struct {
	log              *Log
	ends             []int64     // for each segment, the offset at which its intact frames end
	tailSegment      int         // position in segs of the last non-empty segment, or -1
	lastFrame        frameHeader // header of the last intact frame
	bulkFrameOffsets []int64     // offsets of the frames with bulk in the segment at tailSegment
	// lastIndexKnown reports whether Log.lastIndex is known. It is false while the entries that
	// determine it lie before the oldest segment.
	lastIndexKnown bool
}

// foundFrame reports whether any segment scanned so far has an intact frame.
func (r *recovery) foundFrame() bool { return r.tailSegment >= 0 }

// firstSeq is the number of a log's first segment.
const firstSeq = 1

// errFrameErased means that recovery has removed a frame, and must start again.
var errFrameErased = errors.New("wal: a frame was written without its payload")

// recoverLog returns the Log in dir, ready for writing. If recovery erases a torn frame
// (errFrameErased), it starts again with a new Log, because the index already includes that frame.
func recoverLog(fsys vfs.FS, dir string, opts Options) (*Log, error) {
	for {
		l := &Log{fs: fsys, dir: dir, opts: opts, packs: make(map[uint64]*pack)}
		l.cache.limit = opts.CacheBytes
		err := l.recover()
		if err == nil {
			return l, nil
		}

		closeErr := l.closeFiles()
		startAgain := errors.Is(err, errFrameErased) && closeErr == nil
		if !startAgain {
			return nil, errors.Join(err, closeErr)
		}
	}
}

// recover loads the contents of the directory and prepares the Log for writing.
func (l *Log) recover() error {
	if err := l.openDir(); err != nil {
		return err
	}

	fromBeginning := len(l.segs) == 0 || l.segs[0].seq == firstSeq
	replay := recovery{log: l, tailSegment: -1, lastIndexKnown: fromBeginning}
	for i := range l.segs {
		if err := replay.scan(i); err != nil {
			return err
		}
	}

	leftovers, err := replay.checkTail()
	if err != nil {
		return err
	}
	if err := replay.checkState(); err != nil {
		return err
	}
	if err := replay.checkPayloads(); err != nil {
		return err
	}

	if err := replay.startWriting(); err != nil {
		return err
	}
	// A new frame of just the right length could revive the stale frames in this segment.
	l.needsNewSegment = leftovers

	unusedPacks := l.releasePacks()
	if err := l.removePacks(unusedPacks); err != nil {
		return err
	}
	return l.recycle()
}

// openDir opens the segments and spares, lists the packs and removes a partly prepared segment.
func (l *Log) openDir() error {
	names, err := l.fs.List(l.dir)
	if err != nil {
		return fmt.Errorf("wal: list %s: %w", l.dir, err)
	}

	for _, name := range names {
		if err := l.openFile(name); err != nil {
			return err
		}
	}
	return nil
}

// openFile does openDir's work for one name in the directory. It ignores unknown names.
func (l *Log) openFile(name string) error {
	full := path.Join(l.dir, name)
	if seq, ok := parseName(name, segmentSuffix); ok {
		return l.openSegment(full, seq)
	}

	if number, ok := parseName(name, spareSuffix); ok {
		l.nextSpare = max(l.nextSpare, number+1)
		if err := l.openSpare(full); err != nil {
			return fmt.Errorf("wal: open spare segment: %w", err)
		}
		return nil
	}

	if id, ok := parseName(name, packSuffix); ok {
		info, err := l.fs.Stat(full)
		if err != nil {
			return fmt.Errorf("wal: examine a pack: %w", err)
		}
		l.packs[id] = &pack{size: info.Size}
		return nil
	}

	if name == prepareName {
		if err := l.fs.Remove(full); err != nil {
			return fmt.Errorf("wal: %w", err)
		}
	}
	return nil
}

// openSegment adds a segment's file to the log and checks its header. The segments must be opened
// in order.
func (l *Log) openSegment(name string, seq uint64) error {
	file, err := l.fs.Open(name)
	if err != nil {
		return fmt.Errorf("wal: open segment: %w", err)
	}

	// The segment is added before it is checked, so that closeFiles closes it after an error.
	seg := &segment{file: file, name: name, seq: seq}
	l.segs = append(l.segs, seg)
	if n := len(l.segs); n > 1 && seq != l.segs[n-2].seq+1 {
		return corruptf(name, 0, "the previous segment is missing; the last one present is number %d", l.segs[n-2].seq)
	}

	size, err := file.Size()
	if err != nil {
		return fmt.Errorf("wal: %w", err)
	}
	if size < segmentHeaderBytes {
		return corruptf(name, size, "the segment header is truncated")
	}

	buf := make([]byte, segmentFieldBytes)
	if _, err := file.ReadAt(buf, 0); err != nil {
		return fmt.Errorf("wal: read segment header: %w", err)
	}
	header, err := decodeSegmentHeader(buf)
	if _, otherVersion := errors.AsType[*VersionError](err); otherVersion {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err != nil {
		return corruptf(name, 0, "%v", err)
	}

	if header.seq != seq {
		const seqOffset = 16
		return corruptf(name, seqOffset, "it is segment %d, but has the name of another segment", header.seq)
	}
	if size < header.size {
		return corruptf(name, size, "the file ends here, but was created with %d bytes", header.size)
	}

	seg.salt = header.salt
	seg.size = header.size
	return nil
}

// openSpare keeps a spare's file for reuse, or removes it if it has the wrong size or is one too
// many.
func (l *Log) openSpare(name string) error {
	file, err := l.fs.Open(name)
	if err != nil {
		return err
	}
	size, err := file.Size()
	if err != nil {
		return errors.Join(err, file.Close())
	}

	if size != l.opts.SegmentBytes || len(l.spares) >= l.opts.Spares {
		closeErr := file.Close()
		removeErr := l.fs.Remove(name)
		return errors.Join(closeErr, removeErr)
	}

	l.spares = append(l.spares, spare{file: file, name: name, size: size})
	l.spareCount.Add(1)
	return nil
}

func scannerOf(seg *segment) *scanner {
	return &scanner{file: seg.file, size: seg.size, salt: seg.salt}
}

// scan replays the frames of the segment at position i, up to the first that is not intact, and
// appends the offset at which they end to r.ends. Segments must be scanned in order.
func (r *recovery) scan(i int) error {
	seg := r.log.segs[i]
	reader := scannerOf(seg)
	off := int64(segmentHeaderBytes)
	for {
		header, descriptors, intact, err := reader.frame(off)
		if err != nil {
			return fmt.Errorf("wal: scan %s: %w", seg.name, err)
		}
		if !intact {
			break
		}

		if err := r.checkChain(i, &header); err != nil {
			return err
		}
		if err := r.apply(seg, &header, descriptors); err != nil {
			return err
		}

		// checkPayloads may have to erase a frame with bulk, but only in the last non-empty
		// segment.
		if r.tailSegment != i {
			r.bulkFrameOffsets = nil
		}
		if slices.ContainsFunc(descriptors, descriptor.hasBulk) {
			r.bulkFrameOffsets = append(r.bulkFrameOffsets, off)
		}
		r.tailSegment = i
		r.lastFrame = header
		off += header.length
	}

	r.ends = append(r.ends, off)
	return nil
}

// checkChain checks that the intact frames of segment i-1 end where header, which was found in
// segment i, says that they do.
func (r *recovery) checkChain(i int, header *frameHeader) error {
	if i == 0 || header.prevEnd == r.ends[i-1] {
		return nil
	}
	return corruptf(r.log.segs[i-1].name, r.ends[i-1],
		"no intact frame found, but the next segment records that frames continue to %d", header.prevEnd)
}

// apply replays a frame.
func (r *recovery) apply(seg *segment, header *frameHeader, descriptors []descriptor) error {
	if header.trunc.index < r.log.trunc.index {
		return corruptf(seg.name, header.offset, "a truncation at %d follows one at %d",
			header.trunc.index, r.log.trunc.index)
	}

	r.log.hard = header.hard
	r.log.trunc = header.trunc
	if header.flags&flagReset != 0 {
		r.log.resetLocked(header.trunc)
		r.lastIndexKnown = true
	}

	if header.count > 0 {
		if err := r.applyEntries(seg, header, descriptors); err != nil {
			return err
		}
	}
	if r.lastIndexKnown && header.trunc.index > r.log.lastIndex {
		return corruptf(seg.name, header.offset, "the log was truncated at %d, but its last entry is %d",
			header.trunc.index, r.log.lastIndex)
	}
	return nil
}

// applyEntries adds the entries of a frame to the index, in place of any that they replace.
func (r *recovery) applyEntries(seg *segment, header *frameHeader, descriptors []descriptor) error {
	// The earlier segments have been released, so the first entry found has nothing to be checked
	// against.
	if !r.lastIndexKnown {
		r.log.lastIndex = header.first - 1
		r.lastIndexKnown = true
	}

	leavesGap := header.first > r.log.lastIndex+1
	alreadyTruncated := header.first <= header.trunc.index
	if leavesGap || alreadyTruncated {
		return corruptf(seg.name, header.offset, "entry %d follows entry %d", header.first, r.log.lastIndex)
	}
	if header.first <= r.log.lastIndex {
		r.log.truncateSuffixLocked(header.first)
	}

	locs := make([]loc, len(descriptors))
	off := header.offset + header.dataOffset()
	for i, desc := range descriptors {
		index := header.first + uint64(i)
		locs[i] = desc.locAt(off)
		if desc.hasBulk() {
			r.log.addBulkLocked(bulk{
				index: index,
				pack:  desc.ref.pack,
				off:   desc.ref.packOffset,
				pages: desc.bulkPages,
			})
		}
		off += int64(desc.length)
		r.log.terms.add(index, desc.term)
	}
	r.log.addToIndexLocked(seg, header.first, locs)
	return nil
}

// checkTail looks for frames past the end of the log. It returns an error if one of them proves
// that the bad frame at the end was once durable. Otherwise it reports whether stale frames remain
// in the last non-empty segment.
func (r *recovery) checkTail() (leftovers bool, err error) {
	// Segments are released only after a durable frame in a later one, so that frame must exist.
	releasedSegments := len(r.log.segs) > 0 && r.log.segs[0].seq > firstSeq
	if !r.foundFrame() && releasedSegments {
		return false, corruptf(r.log.segs[0].name, segmentHeaderBytes,
			"no intact frame found, but earlier segments have been released")
	}

	for i := max(r.tailSegment, 0); i < len(r.log.segs); i++ {
		reader := scannerOf(r.log.segs[i])
		// Skip the bad frame at the end itself; the next frame written there replaces it.
		off := r.ends[i] + frameAlign
		for {
			header, found, err := reader.find(off)
			if err != nil {
				return false, fmt.Errorf("wal: scan %s: %w", r.log.segs[i].name, err)
			}
			if !found {
				break
			}

			if err := r.checkLeftover(i, &header); err != nil {
				return false, err
			}
			if i == r.tailSegment {
				leftovers = true
			}
			off = header.offset + frameAlign
		}
	}
	return leftovers, nil
}

// checkLeftover examines a frame header that was found past the end of the log, in segment i. It
// returns a CorruptError if the header proves that a frame which is now unreadable was once
// durable. Otherwise the header is only the remains of an interrupted write.
func (r *recovery) checkLeftover(i int, header *frameHeader) error {
	if header.synced > r.ends[i] {
		return corruptf(r.log.segs[i].name, r.ends[i],
			"no intact frame found, but the frame at %d was written when everything before %d was durable",
			header.offset, header.synced)
	}

	// A frame in a later segment proves that the segment before it was completely durable.
	followsEmptySegment := i > r.tailSegment+1
	if followsEmptySegment {
		return corruptf(r.log.segs[i-1].name, segmentHeaderBytes,
			"no intact frame found, but the next segment has frames")
	}
	followsTail := r.foundFrame() && i == r.tailSegment+1
	if followsTail {
		return r.checkChain(i, header)
	}
	return nil
}

// checkState checks that the recovered frames form a valid log, and drops the terms and bulks
// before its start.
func (r *recovery) checkState() error {
	name := r.log.dir
	if r.foundFrame() {
		name = r.log.segs[r.tailSegment].name
	}

	// If the remaining segments have no entries, the log ends where it was truncated.
	r.log.lastIndex = max(r.log.lastIndex, r.log.trunc.index)
	if r.log.hard.Commit > r.log.lastIndex {
		return corruptf(name, r.lastFrame.offset,
			"the commit index is %d, but the last entry found is %d", r.log.hard.Commit, r.log.lastIndex)
	}

	r.log.terms.forget(r.log.trunc.index)
	r.log.forgetBulksLocked(r.log.trunc.index)
	if r.log.lastIndex == r.log.trunc.index {
		return nil
	}

	// The oldest segment with entries must reach back to the start of the log.
	for _, seg := range r.log.segs {
		if len(seg.locs) == 0 {
			continue
		}
		if seg.firstIndex > r.log.trunc.index+1 {
			return corruptf(seg.name, segmentHeaderBytes,
				"the log starts with entry %d, but should start with %d", seg.firstIndex, r.log.trunc.index+1)
		}
		break
	}
	return nil
}

// checkPayloads verifies the payloads that no frame proves durable, and makes them durable. A frame
// whose payload is incomplete is torn. checkPayloads erases it and returns errFrameErased.
func (r *recovery) checkPayloads() error {
	if !r.foundFrame() || len(r.log.segs[r.tailSegment].locs) == 0 {
		return nil
	}

	seg := r.log.segs[r.tailSegment]
	var unproven bulks
	firstInTail := r.log.bulks.search(seg.firstIndex)
	for _, payload := range r.log.bulks[firstInTail:] {
		off := int64(seg.locs[payload.index-seg.firstIndex].off)
		// The last frame records up to which offset the frames, and so their payloads, were
		// durable.
		if off < r.lastFrame.synced {
			continue
		}

		// Reading the entry verifies its payload. An I/O error does not show that the frame is
		// torn.
		_, err := r.log.Entries(payload.index, payload.index+1, 0 /* maxBytes */)
		if bad, ok := errors.AsType[*PayloadError](err); ok && !bad.Unreadable {
			return r.eraseTornFrame(seg, off)
		}
		if err != nil {
			return err
		}
		unproven = append(unproven, payload)
	}

	for i, payload := range unproven {
		lastInPack := i+1 == len(unproven) || unproven[i+1].pack != payload.pack
		if err := r.rewritePayload(payload, lastInPack); err != nil {
			return fmt.Errorf("wal: rewrite the end of %s: %w", r.log.PackPath(payload.pack), err)
		}
	}
	return nil
}

// eraseTornFrame erases the frame with bulk whose data includes offset off of seg, the last
// non-empty segment. It returns errFrameErased if it succeeds.
func (r *recovery) eraseTornFrame(seg *segment, off int64) error {
	nextFrame, _ := slices.BinarySearch(r.bulkFrameOffsets, off)
	frameStart := r.bulkFrameOffsets[nextFrame-1]
	if _, err := seg.file.WriteVSync([][]byte{zeros[:frameHeaderBytes]}, frameStart); err != nil {
		return fmt.Errorf("wal: erase a torn frame of %s: %w", seg.name, err)
	}
	return errFrameErased
}

// rewritePayload writes a payload back to its place, because it may exist only in the page cache
// (see rewrite). It syncs the pack on request.
func (r *recovery) rewritePayload(place bulk, sync bool) error {
	file, err := r.log.fs.Open(r.log.PackPath(place.pack))
	if err != nil {
		return err
	}
	defer file.Close()

	payload := make([]byte, int(place.pages)*pageBytes)
	if n, err := file.ReadAt(payload, int64(place.off)); n < len(payload) {
		return err
	}
	if _, err := file.WriteAt(payload, int64(place.off)); err != nil {
		return err
	}

	if !sync {
		return nil
	}
	return file.Sync()
}

// startWriting makes the recovered data durable and activates the last non-empty segment. Any later
// segments become spares, because the remains of a torn write in them must never follow a new
// frame.
func (r *recovery) startWriting() error {
	if err := r.retireUnused(); err != nil {
		return fmt.Errorf("wal: release unused segments: %w", err)
	}

	if r.tailSegment < 0 {
		// No segment has a frame, so the log is new.
		seg, err := r.log.prepare(firstSeq)
		if err != nil {
			return fmt.Errorf("wal: prepare the first segment: %w", err)
		}
		r.log.segs = []*segment{seg}
		r.log.active = seg
		r.log.end = segmentHeaderBytes
		r.log.syncedEnd = segmentHeaderBytes
		return nil
	}

	r.log.active = r.log.segs[r.tailSegment]
	r.log.end = r.ends[r.tailSegment]
	r.log.prevEnd = r.lastFrame.prevEnd
	r.log.endsWithCloseFrame = r.lastFrame.flags&flagClosed != 0

	if err := r.rewrite(r.log.active, r.lastFrame.synced, r.log.end); err != nil {
		return fmt.Errorf("wal: rewrite the end of %s: %w", r.log.active.name, err)
	}
	r.log.syncedEnd = r.log.end
	return nil
}

// retireUnused turns the segments after the last non-empty one into spares, or deletes them. It
// first sets the size of new segments to that of the last non-empty segment, because retire keeps
// only files of at least that size.
func (r *recovery) retireUnused() error {
	r.log.dirMu.Lock()
	defer r.log.dirMu.Unlock()

	// The newest is retired first, so that a crash leaves no gap in the numbering.
	unused := slices.Clone(r.log.segs[r.tailSegment+1:])
	slices.Reverse(unused)

	r.log.segs = r.log.segs[:r.tailSegment+1]
	if r.tailSegment >= 0 {
		r.log.grownSegmentBytes.Store(min(r.log.segs[r.tailSegment].size, r.log.opts.SegmentBytes))
	}
	return r.log.retire(unused)
}

// rewrite rewrites [off, end) of seg and syncs it. A failed fdatasync in the previous process
// leaves pages that are readable and marked clean but are not on disk. Only a new write makes the
// next fdatasync effective.
func (r *recovery) rewrite(seg *segment, off, end int64) error {
	reader := scannerOf(seg)
	for off < end {
		window, err := reader.bytes(off, min(end-off, windowBytes))
		if err != nil {
			return err
		}
		if _, err := seg.file.WriteAt(window, off); err != nil {
			return err
		}
		off += int64(len(window))
	}
	return seg.file.Sync()
}
