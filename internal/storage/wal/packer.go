package wal

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
)

const (
	// packIDLimit bounds the IDs of packs, which leaves their users two bits for other purposes.
	packIDLimit = 1 << 62
	// pieceBytes is the maximum size of one write through the page cache. The kernel allocates a
	// folio as large as the write, and ext4 later walks all of its blocks on each small write.
	pieceBytes = 128 << 10
	// A pack is preallocated ahead of its end by 1/aheadDivisor of its size, up to maxAheadBytes. A
	// busy pack thus gets long extents, and one that stops growing wastes little.
	aheadDivisor  = 4
	maxAheadBytes = 4 << 20
)

// packer appends to the active pack. It is guarded by Log.writeMu.
type packer struct {
	id           uint64
	file         vfs.File
	direct       *vfs.Direct // nil if the pack does not support direct I/O
	end          int64       // end of the payloads, including the pending ones
	writtenEnd   int64       // end of the payloads in the file
	syncedEnd    int64       // end of the durable payloads
	allocatedEnd int64       // stays 0 unless it preallocates
	preallocates bool
	pending      [][]byte
	wantsCache   bool // Options.CacheBulk holds for a pending payload
}

// bulkOf returns the part of an entry's data that belongs in a pack. size is 0 if there is none.
func (o *Options) bulkOf(entry *raftpb.Entry) (off, size int) {
	if o.Bulk == nil || entry.Type != raftpb.EntryNormal || len(entry.Data) < pageBytes {
		return 0, 0
	}

	off, size = o.Bulk(entry.Data)
	inRange := off >= 0 && size > 0 && size <= len(entry.Data)-off
	maxBytes := min(o.SegmentBytes, math.MaxUint16*pageBytes) // A descriptor has 16 bits for the pages.
	packable := inRange && size%pageBytes == 0 && int64(size) <= maxBytes
	if !packable {
		return 0, 0
	}
	return off, size
}

// packEntries assigns the bulk of content's entries to packs, and replaces it with references. The
// payloads of the last pack stay pending, and are written with the frame. If the disk is full, the
// Log remains usable. writeMu must be held.
func (l *Log) packEntries(content *frame) error {
	for i := range content.wholeEntries {
		entry := &content.wholeEntries[i]
		start, size := l.opts.bulkOf(entry)
		if size == 0 {
			continue
		}
		if err := l.makePackRoom(int64(size)); err != nil {
			return err
		}

		active := l.packer
		ref := reference{
			pack:        active.id,
			packOffset:  uint32(active.end),
			entryOffset: uint32(start),
			checksum:    content.sums.Sum(entry.Data),
		}
		active.pending = append(active.pending, entry.Data[start:start+size])
		active.end += int64(size)
		if l.opts.CacheBulk != nil && l.opts.CacheBulk(entry.Data) {
			active.wantsCache = true
		}

		// Until the first bulk, entries and wholeEntries are the same slice, which must stay as it
		// is.
		if len(content.bulks) == 0 {
			content.entries = slices.Clone(content.wholeEntries)
		}
		content.entries[i].Data = slices.Concat(ref.encode(), entry.Data[:start], entry.Data[start+size:])
		content.bulks = append(content.bulks, bulk{
			index: entry.Index,
			pack:  ref.pack,
			off:   ref.packOffset,
			pages: uint16(size / pageBytes),
		})
	}
	return nil
}

// dropPending empties the list of payloads that wait to be written to the active pack. If an append
// has failed before writing them, the next payloads take their place in the pack.
func (l *Log) dropPending() {
	if active := l.packer; active != nil {
		clear(active.pending)
		active.pending = active.pending[:0]
		active.wantsCache = false
		active.end = active.writtenEnd
	}
}

// maxPackBytes returns the size at which a pack is full. A pack's disk space is freed only as a
// whole. If LimitBytes has set a limit for the log, a pack therefore gets 1/MinSegments of that
// limit, like a segment, within the range of sizes that segments may have.
func (l *Log) maxPackBytes() int64 {
	limit := l.limit.Load()
	if limit <= 0 {
		return l.opts.SegmentBytes
	}

	size := roundUp(limit/MinSegments, pageBytes)
	size = max(size, l.opts.FirstBytes)
	return min(size, l.opts.SegmentBytes)
}

// makePackRoom ensures that there is an active pack with room for n bytes.
func (l *Log) makePackRoom(n int64) error {
	if l.packer != nil && l.packer.end+n <= l.maxPackBytes() {
		return nil
	}

	// A sync covers only the active pack, so the full one must be durable before it is sealed.
	syncWithWrite := l.syncedEnd == l.end
	finishPack := l.beginPackWrite(syncWithWrite)
	if _, err := finishPack(); err != nil {
		return err
	}
	if err := l.sync(); err != nil {
		return err
	}
	l.sealPack()

	id := l.random() % packIDLimit
	for id == 0 || l.Holds(id) {
		id = l.random() % packIDLimit
	}
	file, err := l.fs.Create(l.PackPath(id))
	if err != nil {
		return fmt.Errorf("wal: create a pack: %w", err)
	}

	l.packer = &packer{
		id:     id,
		file:   file,
		direct: vfs.OpenDirect(file),
		// Btrfs would not free the unused end of a preallocation.
		preallocates: !vfs.KindOf(file).CopiesOnWrite(),
	}
	l.mu.Lock()
	l.packs[id] = new(pack)
	l.mu.Unlock()

	// The pack's name must be durable before a frame refers to it.
	if err := l.fs.SyncDir(l.dir); err != nil {
		return l.fail(fmt.Errorf("sync %s: %w", l.dir, err))
	}
	return nil
}

// beginPackWrite prepares the write of the pending payloads to the active pack. The caller must
// call finish, which completes the write and returns the payloads' size in bytes. If durable is
// set, the write starts in the background and includes a sync, so no Sync may be running.
func (l *Log) beginPackWrite(durable bool) (finish func() (int64, error)) {
	active := l.packer
	if active == nil || len(active.pending) == 0 {
		return func() (int64, error) { return 0, nil }
	}

	cached := l.expectsReads() || active.wantsCache
	write := func() error {
		if err := active.allocate(max(l.maxPackBytes(), active.end)); err != nil {
			return err
		}
		return active.write(cached, durable)
	}
	// A durable write runs concurrently with that of the frame, so that the append waits for the
	// disk only once.
	if durable {
		write = l.alongside(write)
	}

	return func() (int64, error) {
		size := active.end - active.writtenEnd
		if err := write(); err != nil {
			return 0, l.abandonPack(fmt.Errorf("write %d bytes to %s: %w", size, l.PackPath(active.id), err))
		}

		active.writtenEnd = active.end
		if durable {
			active.syncedEnd = active.end
		}
		l.dropPending()
		l.pageCacheBytesLeft.Add(-size)

		l.mu.Lock()
		defer l.mu.Unlock()
		l.packs[active.id].size = max(active.allocatedEnd, active.end)
		l.stats.AppendedBytes += uint64(size)
		return size, nil
	}
}

// abandonPack ends the active pack after a failed write, because a retry would overwrite whatever
// that write has left. It returns the error for Append.
func (l *Log) abandonPack(cause error) error {
	active := l.packer
	if !isFull(cause) {
		return l.fail(cause)
	}

	// Earlier payloads must be durable before the pack is sealed, because a sync covers only the
	// active pack.
	if err := l.sync(); err != nil {
		return err
	}
	l.sealPack()
	if active.writtenEnd > 0 {
		return cause
	}

	// No frame refers to the pack, and retries must not fill the directory.
	l.mu.Lock()
	delete(l.packs, active.id)
	l.mu.Unlock()
	removeErr := l.removePacks([]uint64{active.id})
	return errors.Join(cause, removeErr)
}

// sealPack closes the active pack, if there is one. Nothing is ever written to it again.
func (l *Log) sealPack() {
	if active := l.packer; active != nil {
		active.direct.Close()
		_ = active.file.Close() // everything that a frame refers to is durable
		l.packer = nil
	}
}

// allocate preallocates disk space for the pending payloads and some more, but not beyond the
// offset limit in the pack.
func (p *packer) allocate(limit int64) error {
	if !p.preallocates || p.end <= p.allocatedEnd {
		return nil
	}

	// The extra space is in proportion to what the pack holds, so an empty pack gets none.
	from := max(p.allocatedEnd, p.writtenEnd)
	ahead := min(p.writtenEnd/aheadDivisor, maxAheadBytes)
	to := min(p.end+roundUp(ahead, pageBytes), limit)
	err := p.file.Preallocate(from, to-from)
	if isFull(err) {
		return nil // The payloads alone may still fit.
	}
	if err != nil {
		return err
	}

	p.allocatedEnd = to
	return nil
}

// write writes the pending payloads, and syncs the pack if durable is set. A durable write bypasses
// the page cache where possible, unless cached is set.
func (p *packer) write(cached, durable bool) error {
	// A direct write makes only its own data durable, so no earlier payload may be waiting for a
	// sync. Nor may it lengthen the file: before Linux 6.7 (commit 91562895f803), ext4 could leave
	// the new length out of the sync.
	canWriteDirect := p.direct != nil && p.syncedEnd == p.writtenEnd && p.end <= p.allocatedEnd
	if durable && !cached && canWriteDirect {
		_, err := p.direct.WriteVSync(p.pending, p.writtenEnd)
		if !errors.Is(err, vfs.ErrNotDirect) {
			return err
		}
		p.direct.Close()
		p.direct = nil
	}

	off := p.writtenEnd
	for _, payload := range p.pending {
		for piece := range slices.Chunk(payload, pieceBytes) {
			if _, err := p.file.WriteAt(piece, off); err != nil {
				return err
			}
			off += int64(len(piece))
		}
	}

	if !durable {
		return nil
	}
	return p.file.Sync()
}
