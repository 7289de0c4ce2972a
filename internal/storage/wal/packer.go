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
	// A pack is preallocated ahead of its end by 1/aheadShare of its size, up to maxAheadBytes. A
	// busy pack thus gets long extents, and one that stops growing wastes little.
	aheadShare    = 4
	maxAheadBytes = 4 << 20
)

// packer appends to the active pack. It is guarded by Log.writeMu.
type packer struct {
	id        uint64
	file      vfs.File
	direct    *vfs.Direct // nil if the pack does not support direct I/O
	end       int64       // end of the payloads, including the pending ones
	written   int64       // end of the payloads in the file
	synced    int64       // end of the durable payloads
	allocated int64
	pending   [][]byte
}

// bulkOf returns the part of an entry's data that belongs in a pack.
func (l *Log) bulkOf(e *raftpb.Entry) (off, n int) {
	if l.opts.Bulk == nil || e.Type != raftpb.EntryNormal || len(e.Data) < pageBytes {
		return 0, 0
	}
	off, n = l.opts.Bulk(e.Data)
	if off < 0 || n <= 0 || n > len(e.Data)-off || n%pageBytes != 0 ||
		int64(n) > min(l.opts.SegmentBytes, math.MaxUint16*pageBytes) {
		return 0, 0
	}
	return off, n
}

// packEntries assigns the bulk of f's entries to packs, and replaces it with references. The
// payloads of the last pack stay pending, and are written with the frame. If the disk is full, the
// Log remains usable. writeMu must be held.
func (l *Log) packEntries(f *frame) error {
	for i := range f.whole {
		e := &f.whole[i]
		at, n := l.bulkOf(e)
		if n == 0 {
			continue
		}
		if err := l.makePackRoom(int64(n)); err != nil {
			return err
		}
		p := l.packer
		ref := reference{pack: p.id, off: uint32(p.end), at: uint32(at), checksum: f.sums.sum(e.Data)}
		p.pending = append(p.pending, e.Data[at:at+n])
		p.end += int64(n)
		if len(f.bulks) == 0 {
			f.entries = slices.Clone(f.whole)
		}
		f.entries[i].Data = slices.Concat(ref.encode(), e.Data[:at], e.Data[at+n:])
		f.bulks = append(f.bulks, bulk{e.Index, ref.pack, ref.off, uint16(n / pageBytes)})
	}
	return nil
}

// dropPending forgets the payloads of an append that failed before it wrote them.
func (l *Log) dropPending() {
	if p := l.packer; p != nil {
		clear(p.pending)
		p.pending = p.pending[:0]
		p.end = p.written
	}
}

// packBytes returns the size at which a pack is full. Its space comes back only as a whole.
func (l *Log) packBytes() int64 {
	if limit := l.limit.Load(); limit > 0 {
		return min(max(roundUp(limit/MinSegments, pageBytes), l.opts.FirstBytes), l.opts.SegmentBytes)
	}
	return l.opts.SegmentBytes
}

// makePackRoom ensures that there is an active pack with room for n bytes.
func (l *Log) makePackRoom(n int64) error {
	if l.packer != nil && l.packer.end+n <= l.packBytes() {
		return nil
	}
	if _, err := l.beginPackWrite(l.synced == l.end)(); err != nil {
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
	l.packer = &packer{id: id, file: file, direct: vfs.OpenDirect(file)}
	l.mu.Lock()
	l.packs[id] = new(pack)
	l.mu.Unlock()
	if err := l.fs.SyncDir(l.dir); err != nil {
		return l.fail(fmt.Errorf("sync %s: %w", l.dir, err))
	}
	return nil
}

// beginPackWrite starts to write the pending payloads, and makes them durable on request, which
// requires that no Sync is running. The result must be called, and returns their size.
func (l *Log) beginPackWrite(durable bool) (finish func() (int64, error)) {
	p := l.packer
	if p == nil || len(p.pending) == 0 {
		return func() (int64, error) { return 0, nil }
	}
	cached := l.cached || l.bufferedBytesLeft.Load() > 0 ||
		(l.opts.CacheBulk != nil && l.opts.CacheBulk())
	write := func() error {
		if err := p.allocate(max(l.packBytes(), p.end)); err != nil {
			return err
		}
		return p.write(cached, durable)
	}
	if durable {
		write = l.alongside(write)
	}
	return func() (int64, error) {
		n := p.end - p.written
		if err := write(); err != nil {
			return 0, l.abandonPack(fmt.Errorf("write %d bytes to %s: %w", n, l.PackPath(p.id), err))
		}
		p.written = p.end
		if durable {
			p.synced = p.end
		}
		l.dropPending()
		l.bufferedBytesLeft.Add(-n)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.packs[p.id].size = max(p.allocated, p.end)
		l.stats.AppendedBytes += uint64(n)
		return n, nil
	}
}

// abandonPack ends the active pack after a failed write, because a retry would overwrite whatever
// that write has left. It returns the error for Append.
func (l *Log) abandonPack(cause error) error {
	p := l.packer
	if !isFull(cause) {
		return l.fail(cause)
	}
	if err := l.sync(); err != nil {
		return err
	}
	l.sealPack()
	if p.written > 0 {
		return cause
	}
	// No frame refers to the pack, and retries must not fill the directory.
	l.mu.Lock()
	delete(l.packs, p.id)
	l.mu.Unlock()
	return errors.Join(cause, l.removePacks([]uint64{p.id}))
}

// sealPack closes the active pack, if there is one. Nothing is ever written to it again.
func (l *Log) sealPack() {
	if p := l.packer; p != nil {
		p.direct.Close()
		_ = p.file.Close() // everything that a frame refers to is durable
		l.packer = nil
	}
}

// allocate reserves space for the pending payloads and some more, but not beyond limit.
func (p *packer) allocate(limit int64) error {
	if p.end <= p.allocated || p.written == 0 {
		return nil
	}
	from := max(p.allocated, p.written)
	to := min(p.end+roundUp(min(p.written/aheadShare, maxAheadBytes), pageBytes), limit)
	switch err := p.file.Preallocate(from, to-from); {
	case err == nil:
		p.allocated = to
	case !isFull(err): // the payloads alone may still fit
		return err
	}
	return nil
}

// write writes the pending payloads, and syncs the pack if durable is set.
func (p *packer) write(cached, durable bool) error {
	if durable && !cached && p.direct != nil && p.synced == p.written {
		_, err := p.direct.WriteVSync(p.pending, p.written)
		if !errors.Is(err, vfs.ErrNotDirect) {
			return err
		}
		p.direct.Close()
		p.direct = nil
	}
	off := p.written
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
