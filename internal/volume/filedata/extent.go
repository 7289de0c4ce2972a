package filedata

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// maxStorageBytes is the size of a storage from which its file cannot be changed.
const maxStorageBytes = 1 << 62

// Extent maps the blocks [first, end) of a file to those of a storage. Blocks without an extent are
// holes, and so are those that are holes in the storage.
type Extent struct {
	First, End uint64
	File       schema.Ino // whose storage has the blocks; 0 stands for a gap between extents
	At         uint64     // the first block there
	born       uint64     // see Inode.born; always the entry's index if there is a patch
	// Patch replaces a part of the extent's only block. The block is shared, so the storage cannot
	// take the patch.
	Patch []byte
}

func (e Extent) blocks() uint64 { return e.End - e.First }

// Stored returns the blocks of the storage.
func (e Extent) Stored() content.Range {
	return content.Range{File: uint64(e.File), First: e.At, End: e.At + e.blocks()}
}

// Clip returns the part of e in [first, end), which may be empty.
func (e Extent) Clip(first, end uint64) Extent {
	if first > e.First {
		e.First, e.At = first, e.At+first-e.First
	}
	e.End = max(min(e.End, end), e.First)
	return e
}

// Cost returns the bytes charged to the volume for the record.
func (e Extent) Cost() uint64 { return schema.ExtentCost + uint64(len(e.Patch)) }

func (e Extent) key(ino schema.Ino, epoch uint64) schema.VersionKey {
	return schema.VersionKey{Ino: ino, Epoch: epoch, Kind: schema.VersionExtent, N: e.End}
}

// AppendBody appends the record without born: the uvarints length, file and block, and the patch.
func (e Extent) AppendBody(b []byte) []byte {
	return append(schema.AppendUvarints(b, e.blocks(), uint64(e.File), e.At), e.Patch...)
}

// DecodeExtent decodes the version of an extent. An invalid one fails the transaction.
func (fd *Files) DecodeExtent(k schema.VersionKey, born uint64, body []byte) (e Extent, ok bool) {
	var blocks uint64
	patch, ok := schema.CutUvarints(body, &blocks, (*uint64)(&e.File), &e.At)
	if !ok || blocks == 0 || blocks > k.N || k.N > content.MaxBlocks || e.At > content.MaxBlocks-blocks || e.File == 0 || (len(patch) > 0 && blocks > 1) {
		return e, fd.tx.Corrupt("an extent", k.Encode()) == nfsstatus.OK
	}
	e.First = k.N - blocks
	e.End = k.N
	e.born = born
	if len(patch) > 0 {
		e.Patch = bytes.Clone(patch)
	}
	return e, true
}

// liveExtents returns up to limit current extents of a mapped file that overlap [first, end),
// whole.
func (fd *Files) liveExtents(ino schema.Ino, first, end uint64, limit int) (found []Extent) {
	fd.tx.ScanVersions(schema.VersionKey{Ino: ino, Epoch: schema.LiveEpoch, Kind: schema.VersionExtent, N: first + 1}, schema.VersionKey{Ino: ino, Epoch: schema.LiveEpoch, Kind: schema.VersionExtent + 1, N: 0}, func(k schema.VersionKey, born uint64, body []byte) bool {
		e, ok := fd.DecodeExtent(k, born, body)
		if ok && e.First < end {
			found = append(found, e)
		}
		return ok && e.End < end && len(found) < limit
	})
	return found
}

// ExtentPage returns the extents of a file, which may be in a snapshot, clipped to the blocks from
// first up to next. That is at most end, which must lie within the file. It reads at most limit
// records from each epoch.
func (fd *Files) ExtentPage(n *schema.Inode, first, end uint64, limit int) (found []Extent, next uint64) {
	ino := n.Ino.Real()
	mapped := n.Mapped
	index := uint64(schema.LiveEpoch)
	if n.View != nil {
		record, errno := fd.tx.Record(ino)
		if errno != nfsstatus.OK {
			return nil, end
		}
		mapped, index = record.Mapped, n.View.Index
	}
	if !mapped { // the first change after a snapshot would have mapped it
		return []Extent{{First: first, End: end, File: ino, At: first}}, end
	}
	next = end
	if found = fd.liveExtents(ino, first, end, limit); len(found) == limit {
		next = min(end, found[limit-1].End)
	}
	found = slices.DeleteFunc(found, func(e Extent) bool { return e.born > index })
	covered := uint64(0)
	for _, e := range found {
		covered += e.Clip(first, next).blocks()
	}
	if covered < next-first {
		fd.tx.ScanEpochs(schema.VersionKey{Ino: ino, Epoch: index, Kind: schema.VersionExtent, N: first + 1}, func(k schema.VersionKey, born uint64, body []byte, seen int) bool {
			e, ok := fd.DecodeExtent(k, born, body)
			if ok && e.born <= index {
				found = append(found, e)
			}
			if seen+1 == limit {
				next = min(next, k.N)
			}
			return ok && e.End < next
		})
		slices.SortFunc(found, func(a, b Extent) int { return cmp.Compare(a.End, b.End) })
	}
	for i := range found {
		found[i] = found[i].Clip(first, next)
	}
	return slices.DeleteFunc(found, func(e Extent) bool { return e.blocks() == 0 }), next
}

// eachExtent yields the extents of the blocks [first, end), as ExtentPage returns them.
func (fd *Files) eachExtent(n *schema.Inode, first, end uint64) iter.Seq[Extent] {
	return func(yield func(Extent) bool) {
		for first < end {
			var page []Extent
			page, first = fd.ExtentPage(n, first, end, txn.ListPage)
			if slices.ContainsFunc(page, func(e Extent) bool { return !yield(e) }) {
				return
			}
		}
	}
}

// SeekIn returns the first block of e that is a hole if hole is true, or that holds data if it is
// false, or else e.end. owner has the storage.
func (fd *Files) SeekIn(owner *schema.Inode, e Extent, hole bool) uint64 {
	switch {
	case e.Patch != nil && hole:
		return e.End
	case e.Patch != nil:
		return e.First
	}
	f, r := owner.File(), e.Stored()
	return e.First + fd.tx.Blocks.Seek(&f, r.First, r.End, hole) - r.First
}

// StorageOf returns the inode that has the storage of an extent.
func (fd *Files) StorageOf(e Extent) *schema.Inode {
	n, errno := fd.tx.Record(e.File)
	if errno != nfsstatus.OK || !n.HasBlocks() {
		fd.tx.Corrupt("the storage of an extent", schema.InodeKey(e.File))
		return &schema.Inode{Ino: e.File, Type: schema.TypeFile, Mapped: true}
	}
	return n
}

// maxSeekExtents and maxSeekBlocks bound the work of a SEEK: the extents, and the blocks of data in
// storages that have holes. The rest of the file counts as data, which is always allowed.
const maxSeekExtents, maxSeekBlocks = 4096, RequestExtents * countBlocks

// seekBlock returns the first block of n from first on that is a hole if hole is true, or that
// holds data if it is false, or else the end of the file.
func (fd *Files) seekBlock(n *schema.Inode, first uint64, hole bool) uint64 {
	end := content.BlocksTo(n.Size)
	left := uint64(maxSeekBlocks)
	if hole && !n.Trimming && n.Unwritten == 0 && n.Used == end*content.BlockBytes {
		return end
	}
	at, seen := first, 0
	for e := range fd.eachExtent(n, first, end) {
		owner := fd.StorageOf(e)
		if f := owner.File(); hole && !f.Dense() {
			e = e.Clip(0, e.First+left)
			left -= e.blocks()
		}
		found := fd.SeekIn(owner, e, hole)
		seen++
		switch {
		case hole && at < e.First:
			return at
		case found < e.End:
			return found
		case hole && (seen == maxSeekExtents || left == 0):
			return end
		case seen == maxSeekExtents:
			return e.End
		}
		at = e.End
	}
	if hole {
		return at
	}
	return end
}

// share says that count more extents than one refer to each of the blocks [first, end) of a
// storage.
type share struct{ First, End, Count uint64 }

func (s share) key(ino schema.Ino) []byte {
	return schema.VersionKey{Ino: ino, Epoch: schema.LiveEpoch, Kind: schema.VersionShare, N: s.End}.Encode()
}

// Shares returns up to limit shares of the storage of owner that overlap r, whole.
func (fd *Files) Shares(owner *schema.Inode, r content.Range, limit int) (found []share) {
	if owner.Storage.Extra == 0 {
		return nil
	}
	fd.tx.ScanVersions(schema.VersionKey{Ino: owner.Ino, Epoch: schema.LiveEpoch, Kind: schema.VersionShare, N: r.First + 1}, schema.VersionKey{Ino: owner.Ino + 1}, func(k schema.VersionKey, _ uint64, body []byte) bool {
		var blocks, count uint64
		if _, ok := schema.CutUvarints(body, &blocks, &count); !ok || blocks == 0 || blocks > k.N || count == 0 {
			return fd.tx.Corrupt("a share", k.Encode()) == nfsstatus.OK
		}
		if k.N-blocks < r.End {
			found = append(found, share{k.N - blocks, k.N, count})
		}
		return k.N < r.End && len(found) < limit
	})
	return found
}

// recount adds one reference to each block of r if add is set, and otherwise removes one. It
// returns the blocks that have none left. owner must be an unpublished copy.
func (fd *Files) recount(owner *schema.Inode, r content.Range, add bool) (unused []content.Range) {
	var after []share
	note := func(first, end, count uint64) {
		switch last := len(after) - 1; {
		case first >= end || count == 0:
		case last >= 0 && after[last].End == first && after[last].Count == count:
			after[last].End = end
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
	at, st := r.First, &owner.Storage
	before := fd.Shares(owner, r, Unlimited)
	for _, s := range before {
		fd.tx.Records.Delete(s.key(owner.Ino))
		note(s.First, r.First, s.Count)
		change(at, s.First, 0)
		at = min(s.End, r.End)
		change(max(s.First, r.First), at, s.Count)
		note(r.End, s.End, s.Count)
	}
	change(at, r.End, 0)
	for _, s := range after {
		fd.tx.Records.Set(s.key(owner.Ino), schema.AppendUvarints(nil, 0, s.End-s.First, s.Count))
	}
	fd.tx.State.Used += schema.ExtentCost * uint64(len(after)-len(before))
	if add {
		st.Refs, st.Extra, owner.Interim = st.Refs+r.Blocks(), st.Extra+r.Blocks(), false
	} else {
		st.Refs, st.Extra = st.Refs-r.Blocks(), st.Extra-r.Blocks()+content.Bytes(unused)/content.BlockBytes
	}
	return unused
}

// Unshared returns the bytes of a version, and of the blocks to which nothing else refers. It
// counts the blocks of an extent from the block from on, until the transaction's Effort reaches
// budget. next is where to continue, or 0 at the end of the version.
func (fd *Files) Unshared(k schema.VersionKey, born uint64, body []byte, from uint64, budget int) (bytes, next uint64) {
	if k.Kind != schema.VersionExtent {
		return schema.VersionCost(body), 0
	}
	e, ok := fd.DecodeExtent(k, born, body)
	owner, errno := fd.tx.Record(e.File)
	if !ok || errno != nfsstatus.OK || from >= e.End {
		return 0, 0
	}
	m := Mapper{tx: fd.tx, files: fd, N: owner, Budget: budget - fd.effort}
	e = m.Afford(e.Clip(from, e.End), Count)
	if e.End < k.N {
		next = e.End
	} else {
		bytes = e.Cost()
	}
	r, f := e.Stored(), owner.File()
	blocks := r.Blocks() - fd.tx.Blocks.Needs(&f, r.First*content.BlockBytes, r.End*content.BlockBytes)
	for _, s := range fd.Shares(owner, r, Unlimited) {
		blocks -= min(blocks, min(s.End, r.End)-max(s.First, r.First))
	}
	return bytes + blocks*content.BlockBytes, next
}
