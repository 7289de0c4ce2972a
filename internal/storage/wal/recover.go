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
	log       *Log
	ends      []int64     // for each segment, the offset at which its intact frames end
	tail      int         // position in segs of the last non-empty segment, or -1
	last      frameHeader // header of the last intact frame
	packed    []int64     // offsets of the frames with bulk in the segment at tail
	lastKnown bool        // whether Log.last is known; false while the entries that determine it lie before the oldest segment
}

// errCut means that recovery has removed a frame, and must start again.
var errCut = errors.New("wal: a frame was written without its payload")

// recoverLog returns the Log in dir, ready for writing.
func recoverLog(fsys vfs.FS, dir string, opts Options) (*Log, error) {
	for {
		l := &Log{fs: fsys, dir: dir, opts: opts, packs: make(map[uint64]*pack)}
		l.cache.limit = opts.CacheBytes
		err := l.recover()
		if err == nil {
			return l, nil
		}
		if closeErr := l.closeFiles(); closeErr != nil || !errors.Is(err, errCut) {
			return nil, errors.Join(err, closeErr)
		}
	}
}

// recover loads the contents of the directory and prepares the Log for writing.
func (l *Log) recover() error {
	if err := l.openDir(); err != nil {
		return err
	}
	r := recovery{log: l, tail: -1, lastKnown: len(l.segs) == 0 || l.segs[0].seq == 1}
	for i := range l.segs {
		if err := r.scan(i); err != nil {
			return err
		}
	}
	leftovers, err := r.checkTail()
	if err != nil {
		return err
	}
	if err := r.checkState(); err != nil {
		return err
	}
	if err := r.checkPayloads(); err != nil {
		return err
	}
	if err := r.startWriting(); err != nil {
		return err
	}
	l.rotate = leftovers
	if err := l.removePacks(l.releasePacks()); err != nil {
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
		full := path.Join(l.dir, name)
		if seq, ok := parseName(name, segmentSuffix); ok {
			if err := l.openSegment(full, seq); err != nil {
				return err
			}
		} else if n, ok := parseName(name, spareSuffix); ok {
			l.nextSpare = max(l.nextSpare, n+1)
			if err := l.openSpare(full); err != nil {
				return fmt.Errorf("wal: open spare segment: %w", err)
			}
		} else if id, ok := parseName(name, packSuffix); ok {
			info, err := l.fs.Stat(full)
			if err != nil {
				return fmt.Errorf("wal: examine a pack: %w", err)
			}
			l.packs[id] = &pack{size: info.Size}
		} else if name == prepareName {
			if err := l.fs.Remove(full); err != nil {
				return fmt.Errorf("wal: %w", err)
			}
		}
	}
	return nil
}

func (l *Log) openSegment(name string, seq uint64) error {
	f, err := l.fs.Open(name)
	if err != nil {
		return fmt.Errorf("wal: open segment: %w", err)
	}
	s := &segment{file: f, name: name, seq: seq}
	l.segs = append(l.segs, s)
	if n := len(l.segs); n > 1 && seq != l.segs[n-2].seq+1 {
		return &CorruptError{name, 0, fmt.Sprintf("the previous segment is missing; the last one present is number %d", l.segs[n-2].seq)}
	}
	size, err := f.Size()
	if err != nil {
		return fmt.Errorf("wal: %w", err)
	}
	if size < segmentHeaderBytes {
		return &CorruptError{name, size, "the segment header is truncated"}
	}
	b := make([]byte, segmentFieldBytes)
	if _, err := f.ReadAt(b, 0); err != nil {
		return fmt.Errorf("wal: read segment header: %w", err)
	}
	h, err := decodeSegmentHeader(b)
	if ve := (*VersionError)(nil); errors.As(err, &ve) {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err != nil {
		return &CorruptError{name, 0, err.Error()}
	}
	if h.seq != seq {
		return &CorruptError{name, 16, fmt.Sprintf("it is segment %d, but has the name of another segment", h.seq)}
	}
	if size < h.size {
		return &CorruptError{name, size, fmt.Sprintf("the file ends here, but was created with %d bytes", h.size)}
	}
	s.salt = h.salt
	s.size = h.size
	return nil
}

func (l *Log) openSpare(name string) error {
	f, err := l.fs.Open(name)
	if err != nil {
		return err
	}
	size, err := f.Size()
	if err != nil {
		return errors.Join(err, f.Close())
	}
	if size != l.opts.SegmentBytes || len(l.spares) >= l.opts.Spares {
		return errors.Join(f.Close(), l.fs.Remove(name))
	}
	l.spares = append(l.spares, spare{f, name, size})
	l.spareCount.Add(1)
	return nil
}

func (l *Log) scannerOf(s *segment) *scanner {
	return &scanner{file: s.file, size: s.size, salt: s.salt}
}

// scan applies the intact frames of segment i.
func (r *recovery) scan(i int) error {
	seg := r.log.segs[i]
	sc := r.log.scannerOf(seg)
	off := int64(segmentHeaderBytes)
	for {
		h, ds, ok, err := sc.frame(off)
		if err != nil {
			return fmt.Errorf("wal: scan %s: %w", seg.name, err)
		}
		if !ok {
			break
		}
		if err := r.checkChain(i, &h); err != nil {
			return err
		}
		if err := r.apply(seg, &h, ds); err != nil {
			return err
		}
		if r.tail != i {
			r.packed = nil
		}
		if slices.ContainsFunc(ds, func(d descriptor) bool { return d.pages > 0 }) {
			r.packed = append(r.packed, off)
		}
		r.tail = i
		r.last = h
		off += h.length
	}
	r.ends = append(r.ends, off)
	return nil
}

// checkChain checks that the previous segment has the length recorded in a frame of segment i.
func (r *recovery) checkChain(i int, h *frameHeader) error {
	if i == 0 || h.prevEnd == r.ends[i-1] {
		return nil
	}
	return &CorruptError{r.log.segs[i-1].name, r.ends[i-1],
		fmt.Sprintf("no intact frame found, but the next segment records that frames continue to %d", h.prevEnd)}
}

// apply replays a frame.
func (r *recovery) apply(seg *segment, h *frameHeader, ds []descriptor) error {
	if h.trunc.index < r.log.trunc.index {
		return &CorruptError{seg.name, h.offset, fmt.Sprintf("a truncation at %d follows one at %d", h.trunc.index, r.log.trunc.index)}
	}
	r.log.hard = h.hard
	r.log.trunc = h.trunc
	if h.flags&flagReset != 0 {
		r.log.resetLocked(h.trunc)
		r.lastKnown = true
	}
	if h.count > 0 {
		if err := r.applyEntries(seg, h, ds); err != nil {
			return err
		}
	}
	if r.lastKnown && h.trunc.index > r.log.last {
		return &CorruptError{seg.name, h.offset, fmt.Sprintf("the log was truncated at %d, but its last entry is %d", h.trunc.index, r.log.last)}
	}
	return nil
}

func (r *recovery) applyEntries(seg *segment, h *frameHeader, ds []descriptor) error {
	if !r.lastKnown {
		r.log.last = h.first - 1
		r.lastKnown = true
	}
	if h.first > r.log.last+1 || h.first <= h.trunc.index {
		return &CorruptError{seg.name, h.offset, fmt.Sprintf("entry %d follows entry %d", h.first, r.log.last)}
	}
	if h.first <= r.log.last {
		r.log.truncateLocked(h.first)
	}
	locs := make([]loc, len(ds))
	off := h.offset + h.dataOffset()
	for i, d := range ds {
		locs[i] = d.locAt(off)
		if d.pages > 0 {
			r.log.addBulkLocked(bulk{h.first + uint64(i), d.ref.pack, d.ref.off, d.pages})
		}
		off += int64(d.length)
		r.log.terms.add(h.first+uint64(i), d.term)
	}
	r.log.indexLocked(seg, h.first, locs)
	return nil
}

// checkTail looks for frames past the end of the log. It returns an error if one of them proves
// that the bad frame at the end was once durable. Otherwise it reports whether stale frames remain
// in the last non-empty segment.
func (r *recovery) checkTail() (leftovers bool, err error) {
	if r.tail < 0 && len(r.log.segs) > 0 && r.log.segs[0].seq > 1 {
		return false, &CorruptError{r.log.segs[0].name, segmentHeaderBytes, "no intact frame found, but earlier segments have been released"}
	}
	for i := max(r.tail, 0); i < len(r.log.segs); i++ {
		sc := r.log.scannerOf(r.log.segs[i])
		// Skip the bad frame at the end itself; the next frame written there replaces it.
		for off := r.ends[i] + frameAlign; ; off += frameAlign {
			h, ok, err := sc.find(off)
			if err != nil {
				return false, fmt.Errorf("wal: scan %s: %w", r.log.segs[i].name, err)
			}
			if !ok {
				break
			}
			if err := r.checkLeftover(i, &h); err != nil {
				return false, err
			}
			leftovers = leftovers || i == r.tail
			off = h.offset
		}
	}
	return leftovers, nil
}

// checkLeftover checks whether a frame header past the end of the log, in segment i, proves damage.
func (r *recovery) checkLeftover(i int, h *frameHeader) error {
	if h.synced > r.ends[i] {
		return &CorruptError{r.log.segs[i].name, r.ends[i],
			fmt.Sprintf("no intact frame found, but the frame at %d was written when everything before %d was durable", h.offset, h.synced)}
	}
	if i > r.tail+1 {
		return &CorruptError{r.log.segs[i-1].name, segmentHeaderBytes, "no intact frame found, but the next segment has frames"}
	}
	if i > r.tail && i > 0 {
		return r.checkChain(i, h)
	}
	return nil
}

// checkState checks that the recovered frames form a valid log.
func (r *recovery) checkState() error {
	name := r.log.dir
	if r.tail >= 0 {
		name = r.log.segs[r.tail].name
	}
	r.log.last = max(r.log.last, r.log.trunc.index)
	if r.log.hard.Commit > r.log.last {
		return &CorruptError{name, r.last.offset,
			fmt.Sprintf("the commit index is %d, but the last entry found is %d", r.log.hard.Commit, r.log.last)}
	}
	r.log.terms.forget(r.log.trunc.index)
	r.log.forgetBulksLocked(r.log.trunc.index)
	if r.log.last == r.log.trunc.index {
		return nil
	}
	for _, s := range r.log.segs {
		if len(s.locs) == 0 {
			continue
		}
		if s.first > r.log.trunc.index+1 {
			return &CorruptError{s.name, segmentHeaderBytes,
				fmt.Sprintf("the log starts with entry %d, but should start with %d", s.first, r.log.trunc.index+1)}
		}
		break
	}
	return nil
}

// checkPayloads verifies the payloads that no frame proves durable, and makes them durable. A frame
// whose payload is incomplete is torn. checkPayloads erases it and returns errCut.
func (r *recovery) checkPayloads() error {
	if r.tail < 0 || len(r.log.segs[r.tail].locs) == 0 {
		return nil
	}
	seg := r.log.segs[r.tail]
	var unproven bulks
	for _, b := range r.log.bulks[r.log.bulks.search(seg.first):] {
		off := int64(seg.locs[b.index-seg.first].off)
		if off < r.last.synced {
			continue
		}
		_, err := r.log.Entries(b.index, b.index+1, 0)
		if bad, ok := errors.AsType[*PayloadError](err); ok && !bad.Unreadable {
			next, _ := slices.BinarySearch(r.packed, off)
			if _, err := seg.file.WriteVSync([][]byte{zeros[:frameHeaderBytes]}, r.packed[next-1]); err != nil {
				return fmt.Errorf("wal: erase a torn frame of %s: %w", seg.name, err)
			}
			return errCut
		}
		if err != nil {
			return err
		}
		unproven = append(unproven, b)
	}
	for i, b := range unproven {
		if err := r.rewritePayload(b, i+1 == len(unproven) || unproven[i+1].pack != b.pack); err != nil {
			return fmt.Errorf("wal: rewrite the end of %s: %w", r.log.PackPath(b.pack), err)
		}
	}
	return nil
}

// rewritePayload rewrites a payload for the same reason as rewrite, and syncs its pack on request.
func (r *recovery) rewritePayload(b bulk, sync bool) error {
	f, err := r.log.fs.Open(r.log.PackPath(b.pack))
	if err != nil {
		return err
	}
	defer f.Close()
	payload := make([]byte, int(b.pages)*pageBytes)
	if n, err := f.ReadAt(payload, int64(b.off)); n < len(payload) {
		return err
	}
	if _, err := f.WriteAt(payload, int64(b.off)); err != nil || !sync {
		return err
	}
	return f.Sync()
}

// startWriting makes the recovered data durable and activates the last non-empty segment. Any later
// segments become spares, because the remains of a torn write in them must never follow a new
// frame.
func (r *recovery) startWriting() error {
	r.log.dirMu.Lock()
	unused := slices.Clone(r.log.segs[r.tail+1:])
	slices.Reverse(unused) // retire the newest first, so that a crash leaves no gap in the numbering
	r.log.segs = r.log.segs[:r.tail+1]
	if r.tail >= 0 {
		r.log.grown.Store(min(r.log.segs[r.tail].size, r.log.opts.SegmentBytes))
	}
	err := r.log.retire(unused)
	r.log.dirMu.Unlock()
	if err != nil {
		return fmt.Errorf("wal: release unused segments: %w", err)
	}
	if r.tail < 0 {
		seg, err := r.log.prepare(1)
		if err != nil {
			return fmt.Errorf("wal: prepare the first segment: %w", err)
		}
		r.log.segs = []*segment{seg}
		r.log.active = seg
		r.log.end = segmentHeaderBytes
		r.log.synced = segmentHeaderBytes
		return nil
	}
	r.log.active = r.log.segs[r.tail]
	r.log.end = r.ends[r.tail]
	r.log.prevEnd = r.last.prevEnd
	r.log.closed = r.last.flags&flagClosed != 0
	if err := r.rewrite(r.log.active, r.last.synced, r.log.end); err != nil {
		return fmt.Errorf("wal: rewrite the end of %s: %w", r.log.active.name, err)
	}
	r.log.synced = r.log.end
	return nil
}

// rewrite rewrites [off, end) of s and syncs it. A failed fdatasync in the previous process leaves
// pages that are readable and marked clean but are not on disk. Only a new write makes the next
// fdatasync effective.
func (r *recovery) rewrite(s *segment, off, end int64) error {
	sc := r.log.scannerOf(s)
	for off < end {
		b, err := sc.bytes(off, min(end-off, windowBytes))
		if err != nil {
			return err
		}
		if _, err := s.file.WriteAt(b, off); err != nil {
			return err
		}
		off += int64(len(b))
	}
	return s.file.Sync()
}
