package repository

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// Records lie in the order of their IDs, and so does the data that each backup has added. Where
// files were created in many directories in turn, a walk would read a block and a frame for each.
// Selection.FilesFirst therefore sends all but the directories in one pass over the tables, and
// leaves only directories and names to the walk. That also knows the paths for reporting losses.

// The order of the changes depends on these constants, so they must stay as they are for a restore
// that another release continues.
const (
	// sortedBytes is the size of the records that are put in the order of their data at once.
	sortedBytes = 8 << 20
	// sortedRecordBytes is what each counts for, without the attributes whose length varies.
	sortedRecordBytes = 256
	// maxSeenDirWords takes the place of maxSeenWords.
	maxSeenDirWords = 1 << 16
)

// idFilter is a set of IDs with a fixed size. It also reports those that have the same remainder as
// a member.
type idFilter []uint64

func (f idFilter) add(id schema.FileID) { f[uint64(id/64)%uint64(len(f))] |= 1 << (id % 64) }
func (f idFilter) mayHave(id schema.FileID) bool {
	return f[uint64(id/64)%uint64(len(f))]&(1<<(id%64)) != 0
}

// filePass sends the files ahead of a walk.
type filePass struct {
	walk *walker
	// end is the first ID that is left to the walk, because of damage in the tables.
	end schema.FileID
	// files and dirs spare the walk most lookups.
	files, dirs idFilter

	inode       record // the last one that was read
	queue       []queuedRecord
	queuedBytes int
}

// queuedRecord is an inode or an extent, with the place of the first queued data of its file.
type queuedRecord struct {
	record
	start place
}

func (w *walker) newFilePass() *filePass {
	// A block has a few hundred files. The rest is for the gaps between their IDs.
	const wordsPerBlock, wordBytes = 128, 8

	blocks := 1
	for _, index := range w.indexes {
		blocks += len(index.blocks)
	}
	words := min(blocks*wordsPerBlock, w.frames.repo.cacheBytes/wordBytes)
	return &filePass{walk: w, end: math.MaxUint64, files: make(idFilter, words), dirs: make(idFilter, words)}
}

// covers reports whether the pass has sent a file, unless that is a directory. p may be nil.
func (p *filePass) covers(id schema.FileID) bool { return p != nil && id < p.end }

// knowsSent reports whether a file counts as sent without a look at its inode. p may be nil.
func (p *filePass) knowsSent(id schema.FileID) bool {
	return p.covers(id) && p.files.mayHave(id) && !p.dirs.mayHave(id)
}

// run sends the files, up to the first damage in the tables.
func (p *filePass) run(ctx context.Context) error {
	records := p.walk.frames.repo.newScanReader().scan(ctx, p.walk.indexes, 0, math.MaxUint64)
	err := records.each(func(rec *record) error { return p.add(ctx, rec) })
	if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	if err := p.flush(ctx); err != nil {
		return err
	}
	p.queue = nil

	if err != nil {
		// The last file may be incomplete, so the walk sends it again. Counting a loss lets a
		// resumed restore notice if the damage has come or gone.
		p.end = p.inode.id
		delete(p.walk.holes, p.end)
		p.walk.losses++
	}
	return nil
}

// add queues a record, unless it belongs to a directory.
func (p *filePass) add(ctx context.Context, rec *record) error {
	if rec.isTombstone() {
		return nil
	}
	if rec.kind == kindInode {
		p.inode = *rec
	}

	queued := queuedRecord{record: *rec}
	switch attr := p.inode.attr; {
	case attr == nil || rec.id != p.inode.id:
		return nil // the walk reports the missing inode, if the file has a name
	case attr.Type == schema.TypeDir:
		p.dirs.add(rec.id)
		return nil
	case rec.kind == kindInode:
		p.files.add(rec.id)
		queued.attr = cloneAttr(attr) // the original keeps its whole block in memory
		p.queuedBytes += attr.Bytes()
	case rec.kind != kindExtent || rec.end() > attr.Size:
		return errStrayRecord
	}

	p.queue = append(p.queue, queued)
	p.queuedBytes += sortedRecordBytes
	if p.queuedBytes < sortedBytes {
		return nil
	}
	return p.flush(ctx)
}

// sort puts the queued files in the order of their data. The extents of a file stay together and in
// order, so that the volume writes it sequentially.
func (p *filePass) sort() {
	// A file without data stays with the next one.
	var start place
	for end := len(p.queue); end > 0; {
		first := end
		for first > 0 && p.queue[first-1].id == p.queue[end-1].id {
			first--
			start = cmp.Or(p.queue[first].frame, start)
		}
		for i := first; i < end; i++ {
			p.queue[i].start = start
		}
		end = first
	}

	slices.SortFunc(p.queue, func(a, b queuedRecord) int {
		return cmp.Or(a.start.compare(b.start), a.compare(&b.key))
	})
}

// flush sends the queued records.
func (p *filePass) flush(ctx context.Context) error {
	p.sort()
	stop := p.walk.frames.prefetch(ctx, func(yield func(place) bool) {
		for i := range p.queue {
			if frame := p.queue[i].frame; frame != (place{}) && !yield(frame) {
				return
			}
		}
	})
	defer stop()

	for i := range p.queue {
		if err := p.send(ctx, &p.queue[i].record); err != nil {
			return err
		}
	}
	p.queue = p.queue[:0]
	p.queuedBytes = 0
	return context.Cause(ctx)
}

// send sends an inode or an extent. It leaves lost data for the walk to report.
func (p *filePass) send(ctx context.Context, rec *record) error {
	walk := p.walk
	if rec.kind == kindInode {
		return walk.emitInode(ctx, rec)
	}

	err := walk.emitExtent(ctx, rec)
	if !errors.Is(err, ErrDamaged) {
		return err
	}
	walk.holes[rec.id] = append(walk.holes[rec.id], Loss{Kind: LostData, Off: rec.off, Len: rec.len, Err: err})
	walk.losses++
	return nil
}

// Measure returns the amount that Changes yields for a selection from its beginning. It reads no
// file data. Unlike the other methods, it may be called while the Reader is in use.
func (rd *Reader) Measure(ctx context.Context, sel Selection) (total snapdiff.Amount, _ error) {
	own := Reader{Backup: rd.Backup, trees: rd.trees, frames: rd.frames.repo.newScanReader()}
	walk, top, err := own.find(ctx, Selection{Export: sel.Export, Path: sel.Path, OnLoss: func(Loss) {}})
	if err != nil {
		return total, err
	}

	if sel.Path != "" {
		walk.preview = func(change *snapdiff.Change, _ *record) error {
			total.Add(change)
			return nil
		}
		err = walk.run(ctx, top, sel.As)
		return total, err
	}

	err = own.frames.scan(ctx, walk.indexes, 0, math.MaxUint64).each(func(rec *record) error {
		switch {
		case rec.attr != nil:
			total.Files++
		case rec.child != 0:
			total.Names++
		case rec.frame != place{}:
			total.Bytes += rec.len
		}
		return nil
	})
	return total, err
}
