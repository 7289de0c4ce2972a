package volume

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"holdfast/internal/volume/content"
)

// storage describes the blocks that package content keeps under the number of a mapped file.
// Extents of any file or snapshot may refer to them. New blocks are added at the end, so the
// address of a block stands for its content for as long as the block is shared.
type storage struct {
	size, blocks uint64 // see content.File
	// refs is the total length of the extents that refer to the storage. extra is the part of that
	// which shares record.
	refs, extra uint64
}

// maxStorageBytes is the size of a storage from which its file cannot be changed.
const maxStorageBytes = 1 << 62

// extent maps the blocks [first, end) of a file to those of a storage. Blocks without an extent are
// holes, and so are those that are holes in the storage.
type extent struct {
	first, end uint64
	file       Ino    // whose storage has the blocks; 0 stands for a gap between extents
	at         uint64 // the first block there
	born       uint64 // see Inode.born; always the entry's index if there is a patch
	// patch replaces a part of the extent's only block. The block is shared, so the storage cannot
	// take the patch.
	patch []byte
}

func (e extent) blocks() uint64 { return e.end - e.first }

// stored returns the blocks of the storage.
func (e extent) stored() content.Range {
	return content.Range{File: uint64(e.file), First: e.at, End: e.at + e.blocks()}
}

// clip returns the part of e in [first, end), which may be empty.
func (e extent) clip(first, end uint64) extent {
	if first > e.first {
		e.first, e.at = first, e.at+first-e.first
	}
	e.end = max(min(e.end, end), e.first)
	return e
}

// cost returns the bytes charged to the volume for the record.
func (e extent) cost() uint64 { return extentCost + uint64(len(e.patch)) }

func (e extent) key(ino Ino, epoch uint64) versionKey {
	return versionKey{ino, epoch, versionExtent, e.end}
}

// appendBody appends the record without born: the uvarints length, file and block, and the patch.
func (e extent) appendBody(b []byte) []byte {
	return append(appendUvarints(b, e.blocks(), uint64(e.file), e.at), e.patch...)
}

func (tx *Tx) decodeExtent(k versionKey, born uint64, body []byte) (e extent, ok bool) {
	var blocks uint64
	patch, ok := cutUvarints(body, &blocks, (*uint64)(&e.file), &e.at)
	if !ok || blocks == 0 || blocks > k.n || k.n > content.MaxBlocks || e.at > content.MaxBlocks-blocks || e.file == 0 || len(patch) > 0 && blocks > 1 {
		return e, tx.corrupt("an extent", k.encode()) == OK
	}
	if e.first, e.end, e.born = k.n-blocks, k.n, born; len(patch) > 0 {
		e.patch = bytes.Clone(patch)
	}
	return e, true
}

// liveExtents returns up to limit current extents of a mapped file that overlap [first, end),
// whole.
func (tx *Tx) liveExtents(ino Ino, first, end uint64, limit int) (found []extent) {
	tx.scanVersions(versionKey{ino, liveEpoch, versionExtent, first + 1}, versionKey{ino, liveEpoch, versionExtent + 1, 0}, func(k versionKey, born uint64, body []byte) bool {
		e, ok := tx.decodeExtent(k, born, body)
		if ok && e.first < end {
			found = append(found, e)
		}
		return ok && e.end < end && len(found) < limit
	})
	return found
}

// extentPage returns the extents of a file, which may be in a snapshot, clipped to the blocks from
// first up to next. That is at most end, which must lie within the file. It reads at most limit
// records from each epoch.
func (tx *Tx) extentPage(n *Inode, first, end uint64, limit int) (found []extent, next uint64) {
	ino, mapped, index := n.Ino.real(), n.mapped, uint64(liveEpoch)
	if n.view != nil {
		record, errno := tx.record(ino)
		if errno != OK {
			return nil, end
		}
		mapped, index = record.mapped, n.view.index
	}
	if !mapped { // the first change after a snapshot would have mapped it
		return []extent{{first: first, end: end, file: ino, at: first}}, end
	}
	next = end
	if found = tx.liveExtents(ino, first, end, limit); len(found) == limit {
		next = min(end, found[limit-1].end)
	}
	found = slices.DeleteFunc(found, func(e extent) bool { return e.born > index })
	covered := uint64(0)
	for _, e := range found {
		covered += e.clip(first, next).blocks()
	}
	if covered < next-first {
		tx.scanEpochs(versionKey{ino, index, versionExtent, first + 1}, func(k versionKey, born uint64, body []byte, seen int) bool {
			e, ok := tx.decodeExtent(k, born, body)
			if ok && e.born <= index {
				found = append(found, e)
			}
			if seen+1 == limit {
				next = min(next, k.n)
			}
			return ok && e.end < next
		})
		slices.SortFunc(found, func(a, b extent) int { return cmp.Compare(a.end, b.end) })
	}
	for i := range found {
		found[i] = found[i].clip(first, next)
	}
	return slices.DeleteFunc(found, func(e extent) bool { return e.blocks() == 0 }), next
}

// eachExtent yields the extents of the blocks [first, end), as extentPage returns them.
func (tx *Tx) eachExtent(n *Inode, first, end uint64) iter.Seq[extent] {
	return func(yield func(extent) bool) {
		for first < end {
			var page []extent
			if page, first = tx.extentPage(n, first, end, listPage); slices.ContainsFunc(page, func(e extent) bool { return !yield(e) }) {
				return
			}
		}
	}
}

// seekIn returns the first block of e that is a hole if hole is true, or that holds data if it is
// false, or else e.end. owner has the storage.
func (tx *Tx) seekIn(owner *Inode, e extent, hole bool) uint64 {
	switch {
	case e.patch != nil && hole:
		return e.end
	case e.patch != nil:
		return e.first
	}
	f, r := owner.file(), e.stored()
	return e.first + tx.blocks.Seek(&f, r.First, r.End, hole) - r.First
}

// storageOf returns the inode that has the storage of an extent.
func (tx *Tx) storageOf(e extent) *Inode {
	n, errno := tx.record(e.file)
	if errno != OK || !n.hasBlocks() {
		tx.corrupt("the storage of an extent", inodeKey(e.file))
		return &Inode{Ino: e.file, Type: TypeFile, mapped: true}
	}
	return n
}

// maxSeekExtents bounds the work of a SEEK. The rest of the file counts as data, which is always
// allowed.
const maxSeekExtents = 4096

// seekBlock returns the first block of n from first on that is a hole if hole is true, or that
// holds data if it is false, or else the end of the file.
func (tx *Tx) seekBlock(n *Inode, first uint64, hole bool) uint64 {
	end := content.BlocksTo(n.Size)
	if f := n.file(); !n.mapped && n.view == nil {
		return tx.blocks.Seek(&f, first, end, hole)
	}
	if hole && n.Used == end*blockBytes {
		return end
	}
	at, seen := first, 0
	for e := range tx.eachExtent(n, first, end) {
		found := tx.seekIn(tx.storageOf(e), e, hole)
		switch seen++; {
		case hole && at < e.first:
			return at
		case found < e.end:
			return found
		case seen == maxSeekExtents && hole:
			return end
		case seen == maxSeekExtents:
			return e.end
		}
		at = e.end
	}
	if hole {
		return at
	}
	return end
}

// share says that count more extents than one refer to each of the blocks [first, end) of a
// storage.
type share struct{ first, end, count uint64 }

func (s share) key(ino Ino) []byte { return versionKey{ino, liveEpoch, versionShare, s.end}.encode() }

// shares returns up to limit shares of the storage of owner that overlap r, whole.
func (tx *Tx) shares(owner *Inode, r content.Range, limit int) (found []share) {
	if owner.storage.extra == 0 {
		return nil
	}
	tx.scanVersions(versionKey{owner.Ino, liveEpoch, versionShare, r.First + 1}, versionKey{ino: owner.Ino + 1}, func(k versionKey, _ uint64, body []byte) bool {
		var blocks, count uint64
		if _, ok := cutUvarints(body, &blocks, &count); !ok || blocks == 0 || blocks > k.n || count == 0 {
			return tx.corrupt("a share", k.encode()) == OK
		}
		if k.n-blocks < r.End {
			found = append(found, share{k.n - blocks, k.n, count})
		}
		return k.n < r.End && len(found) < limit
	})
	return found
}

// recount adds one reference to each block of r if add is set, and otherwise removes one. It
// returns the blocks that have none left. owner must be an unpublished copy.
func (tx *Tx) recount(owner *Inode, r content.Range, add bool) (unused []content.Range) {
	var after []share
	note := func(first, end, count uint64) {
		switch last := len(after) - 1; {
		case first >= end || count == 0:
		case last >= 0 && after[last].end == first && after[last].count == count:
			after[last].end = end
		default:
			after = append(after, share{first, end, count})
		}
	}
	change := func(first, end, count uint64) {
		switch {
		case first >= end:
		case add:
			note(first, end, count+1)
		case count > 0:
			note(first, end, count-1)
		default:
			unused = append(unused, content.Range{File: r.File, First: first, End: end})
		}
	}
	at, st := r.First, &owner.storage
	before := tx.shares(owner, r, unlimited)
	for _, s := range before {
		tx.records.Delete(s.key(owner.Ino))
		note(s.first, r.First, s.count)
		change(at, s.first, 0)
		at = min(s.end, r.End)
		change(max(s.first, r.First), at, s.count)
		note(r.End, s.end, s.count)
	}
	change(at, r.End, 0)
	for _, s := range after {
		tx.records.Set(s.key(owner.Ino), appendUvarints(nil, 0, s.end-s.first, s.count))
	}
	tx.state.used += extentCost * uint64(len(after)-len(before))
	if add {
		st.refs, st.extra = st.refs+r.Blocks(), st.extra+r.Blocks()
	} else {
		st.refs, st.extra = st.refs-r.Blocks(), st.extra-r.Blocks()+content.Bytes(unused)/blockBytes
	}
	return unused
}
