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

// Extent maps the blocks [First, End) of a file to those of a storage. Blocks without an extent are
// holes, and so are those that are holes in the storage.
type Extent struct {
	First, End uint64
	File       schema.Ino // whose storage has the blocks; 0 stands for a gap between extents
	At         uint64     // the first block there
	born       uint64     // see Inode.Born; always the entry's index if there is a patch
	// Patch replaces a part of the extent's only block. The block is shared, so the storage cannot
	// take the patch.
	Patch []byte
}

// isGap reports whether e stands for blocks that no extent maps.
func (e Extent) isGap() bool { return e.File == 0 }

func (e Extent) blocks() uint64 { return e.End - e.First }

// Stored returns the blocks of the storage that e refers to.
func (e Extent) Stored() content.Range {
	return content.Range{File: uint64(e.File), First: e.At, End: e.At + e.blocks()}
}

// Clip returns the part of e in [first, end), which may be empty.
func (e Extent) Clip(first, end uint64) Extent {
	if first > e.First {
		e.At += first - e.First
		e.First = first
	}
	e.End = max(min(e.End, end), e.First)
	return e
}

// untilStored returns the part of e whose blocks lie before the block end of the storage.
func (e Extent) untilStored(end uint64) Extent {
	return e.Clip(0, e.First+end-e.At)
}

// Cost returns the bytes charged to the volume for the record.
func (e Extent) Cost() uint64 { return schema.ExtentCost + uint64(len(e.Patch)) }

// key returns the key of e as an extent of the file ino. Extents are stored under their ends, so
// that a forward scan finds the one that contains a block.
func (e Extent) key(ino schema.Ino, era uint64) schema.VersionKey {
	return schema.VersionKey{Ino: ino, Era: era, Kind: schema.VersionExtent, N: e.End}
}

// AppendBody appends the extent's record, apart from the index at which it was born: the uvarints
// length, file and block, and the patch.
func (e Extent) AppendBody(b []byte) []byte {
	return append(schema.AppendUvarints(b, e.blocks(), uint64(e.File), e.At), e.Patch...)
}

// DecodeExtent decodes the version of an extent. An invalid one fails the transaction.
func (fd *Files) DecodeExtent(key schema.VersionKey, born uint64, body []byte) (extent Extent, ok bool) {
	var blocks uint64
	patch, ok := schema.CutUvarints(body, &blocks, (*uint64)(&extent.File), &extent.At)
	fitsFile := blocks > 0 && blocks <= key.N && key.N <= content.MaxBlocks
	fitsStorage := extent.File != 0 && extent.At <= content.MaxBlocks-blocks
	fitsPatch := len(patch) == 0 || blocks == 1
	valid := fitsFile && fitsStorage && fitsPatch
	if !ok || !valid {
		_ = fd.tx.Corrupt("an extent", key.Encode()) // The Tx keeps the error.
		return extent, false
	}

	extent.First = key.N - blocks
	extent.End = key.N
	extent.born = born
	if len(patch) > 0 {
		extent.Patch = bytes.Clone(patch)
	}
	return extent, true
}

// liveExtents returns up to limit current extents of a mapped file that overlap [first, end). They
// are not clipped to that range.
func (fd *Files) liveExtents(ino schema.Ino, first, end uint64, limit int) (found []Extent) {
	// Extents are stored under their ends, so the scan starts at the first that ends after first.
	lo := schema.VersionKey{Ino: ino, Era: schema.LiveEra, Kind: schema.VersionExtent, N: first + 1}
	hi := schema.VersionKey{Ino: ino, Era: schema.LiveEra, Kind: schema.VersionExtent + 1}
	fd.tx.ScanVersions(lo, hi, func(key schema.VersionKey, born uint64, body []byte) bool {
		extent, ok := fd.DecodeExtent(key, born, body)
		if !ok {
			return false
		}

		if extent.First < end {
			found = append(found, extent)
		}
		return extent.End < end && len(found) < limit
	})
	return found
}

// ExtentPage returns a page of the extents in the blocks [first, end) of a file, which may be in a
// snapshot. end must lie within the file. The extents are clipped to [first, next), and next is end
// on the last page. It reads at most limit records from each era.
func (fd *Files) ExtentPage(inode *schema.Inode, first, end uint64, limit int) (found []Extent, next uint64) {
	ino := inode.Ino.Real()
	mapped := inode.Mapped
	index := uint64(schema.LiveEra) // The current file sees extents of any age.
	if !inode.IsCurrent() {
		record, status := fd.tx.Record(ino)
		if status != nfsstatus.OK {
			return nil, end
		}
		mapped = record.Mapped
		index = inode.View.Index
	}
	if !mapped {
		// This holds for a snapshot too, because the first change after it would have mapped the
		// file.
		return []Extent{{First: first, End: end, File: ino, At: first}}, end
	}

	next = end
	found = fd.liveExtents(ino, first, end, limit)
	if len(found) == limit {
		next = min(end, found[limit-1].End)
	}
	found = slices.DeleteFunc(found, func(extent Extent) bool { return extent.born > index })

	// Where no current extent is old enough, one may have been kept as a version.
	covered := uint64(0)
	for _, extent := range found {
		covered += extent.Clip(first, next).blocks()
	}
	if covered < next-first {
		from := schema.VersionKey{Ino: ino, Era: index, Kind: schema.VersionExtent, N: first + 1}
		fd.tx.ScanEras(from, func(key schema.VersionKey, born uint64, body []byte, seen int) bool {
			extent, ok := fd.DecodeExtent(key, born, body)
			if ok && extent.born <= index {
				found = append(found, extent)
			}
			if seen+1 == limit {
				// This era may have more extents than were read, so the page ends here.
				next = min(next, key.N)
			}
			return ok && extent.End < next
		})
		slices.SortFunc(found, func(a, b Extent) int { return cmp.Compare(a.End, b.End) })
	}

	for i := range found {
		found[i] = found[i].Clip(first, next)
	}
	found = slices.DeleteFunc(found, func(extent Extent) bool { return extent.blocks() == 0 })
	return found, next
}

// eachExtent yields the extents of the blocks [first, end), as ExtentPage returns them.
func (fd *Files) eachExtent(inode *schema.Inode, first, end uint64) iter.Seq[Extent] {
	return func(yield func(Extent) bool) {
		for first < end {
			var page []Extent
			page, first = fd.ExtentPage(inode, first, end, txn.ListPage)
			for _, extent := range page {
				if !yield(extent) {
					return
				}
			}
		}
	}
}

// SeekIn returns the first block of extent that is a hole if hole is true, or that holds data if it
// is false, or else extent.End. owner has the storage.
func (fd *Files) SeekIn(owner *schema.Inode, extent Extent, hole bool) uint64 {
	// An extent with a patch is one block of data.
	switch {
	case extent.Patch != nil && hole:
		return extent.End
	case extent.Patch != nil:
		return extent.First
	}

	file := owner.File()
	stored := extent.Stored()
	found := fd.tx.Blocks.Seek(&file, stored.First, stored.End, hole)
	return extent.First + (found - stored.First)
}

// StorageOf returns the inode that has the storage of an extent. If there is none, it fails the
// transaction and returns an empty storage.
func (fd *Files) StorageOf(extent Extent) *schema.Inode {
	inode, status := fd.tx.Record(extent.File)
	if status != nfsstatus.OK || !inode.HasBlocks() {
		_ = fd.tx.Corrupt("the storage of an extent", schema.InodeKey(extent.File)) // The Tx keeps the error.
		return &schema.Inode{Ino: extent.File, Type: schema.TypeFile, Mapped: true}
	}
	return inode
}

// maxSeekExtents and maxSeekBlocks bound the work of a SEEK: the extents, and the blocks of data in
// storages that have holes. The rest of the file counts as data, which is always allowed.
const (
	maxSeekExtents = 4096
	maxSeekBlocks  = RequestExtents * blocksCountedPerRecord
)

// seekData returns the first block of a file from first on that holds data, or else the end of the
// file.
func (fd *Files) seekData(inode *schema.Inode, first uint64) uint64 {
	end := content.BlocksTo(inode.Size)
	seen := 0
	for extent := range fd.eachExtent(inode, first, end) {
		if found := fd.SeekIn(fd.StorageOf(extent), extent, false /* hole */); found < extent.End {
			return found
		}

		seen++
		if seen == maxSeekExtents {
			// The search has cost enough. The rest of the file counts as data, which is always
			// allowed.
			return extent.End
		}
	}
	return end
}

// seekHole returns the first block of a file from first on that is a hole, or else the end of the
// file.
func (fd *Files) seekHole(inode *schema.Inode, first uint64) uint64 {
	end := content.BlocksTo(inode.Size)
	dense := !inode.Trimming && inode.Unwritten == 0 && inode.Used == end*content.BlockBytes
	if dense {
		return end
	}

	dataEnd := first
	budget := holeBudget{extents: maxSeekExtents, blocks: maxSeekBlocks}
	for extent := range fd.eachExtent(inode, first, end) {
		owner := fd.StorageOf(extent)
		extent = budget.take(owner, extent)
		firstHole := fd.SeekIn(owner, extent, true /* hole */)

		switch {
		case dataEnd < extent.First:
			// There is a gap before this extent.
			return dataEnd
		case firstHole < extent.End:
			return firstHole
		case budget.exhausted():
			// The search has cost enough. The rest of the file counts as data, which is always
			// allowed.
			return end
		}
		dataEnd = extent.End
	}

	return dataEnd
}

// holeBudget is how many more extents and blocks a search for a hole may examine.
type holeBudget struct{ extents, blocks uint64 }

// take charges for an extent in the storage of owner, and returns the part that may be searched.
func (b *holeBudget) take(owner *schema.Inode, extent Extent) Extent {
	b.extents--

	// Only a storage with holes has to be searched, so only its blocks are charged.
	if file := owner.File(); !file.Dense() {
		extent = extent.Clip(0, extent.First+b.blocks)
		b.blocks -= extent.blocks()
	}
	return extent
}

func (b *holeBudget) exhausted() bool { return b.extents == 0 || b.blocks == 0 }

// Share says that Count+1 extents refer to each of the blocks [First, End) of a storage.
type Share struct{ First, End, Count uint64 }

func (s Share) key(ino schema.Ino) []byte {
	return schema.VersionKey{Ino: ino, Era: schema.LiveEra, Kind: schema.VersionShare, N: s.End}.Encode()
}

// Shares returns up to limit shares of the storage of owner that overlap the given blocks. A share
// is a range of blocks to which several extents refer. The shares are not clipped to stored.
func (fd *Files) Shares(owner *schema.Inode, stored content.Range, limit int) (found []Share) {
	if owner.Storage.Extra == 0 {
		// No block of the storage has more than one reference.
		return nil
	}

	// Shares are stored under their ends, and are the last of an inode's records.
	lo := schema.VersionKey{Ino: owner.Ino, Era: schema.LiveEra, Kind: schema.VersionShare, N: stored.First + 1}
	hi := schema.VersionKey{Ino: owner.Ino + 1}
	fd.tx.ScanVersions(lo, hi, func(key schema.VersionKey, _ uint64, body []byte) bool {
		var blocks, count uint64
		_, ok := schema.CutUvarints(body, &blocks, &count)
		valid := blocks > 0 && blocks <= key.N && count > 0
		if !ok || !valid {
			_ = fd.tx.Corrupt("a share", key.Encode()) // The Tx keeps the error.
			return false
		}

		if first := key.N - blocks; first < stored.End {
			found = append(found, Share{First: first, End: key.N, Count: count})
		}
		return key.N < stored.End && len(found) < limit
	})
	return found
}

// appendShare appends the blocks [first, end), which have count references beyond the first, to a
// sorted list of shares, or extends the last share. An empty range needs no share, and neither do
// blocks with only one reference.
func appendShare(shares []Share, first, end, count uint64) []Share {
	if first >= end || count == 0 {
		return shares
	}

	if last := len(shares) - 1; last >= 0 && shares[last].End == first && shares[last].Count == count {
		shares[last].End = end
		return shares
	}
	return append(shares, Share{First: first, End: end, Count: count})
}

// recount adds one reference to each of the given blocks if add is set, and otherwise removes one.
// It returns the blocks that have none left. owner must be an unpublished copy.
func (fd *Files) recount(owner *schema.Inode, stored content.Range, add bool) (unused []content.Range) {
	// A share counts the references beyond the first, so the count 0 means one reference.
	var after []Share
	change := func(first, end, oldCount uint64) {
		if first >= end {
			return
		}
		switch {
		case add:
			after = appendShare(after, first, end, oldCount+1)
		case oldCount > 0:
			after = appendShare(after, first, end, oldCount-1)
		default:
			unused = append(unused, content.Range{File: stored.File, First: first, End: end})
		}
	}

	// The blocks between the old shares have the count 0. The parts of a share that stick out of
	// the range on either side keep their count.
	before := fd.Shares(owner, stored, Unlimited)
	next := stored.First
	for _, old := range before {
		fd.tx.Records.Delete(old.key(owner.Ino))

		overlapFirst := max(old.First, stored.First)
		overlapEnd := min(old.End, stored.End)
		after = appendShare(after, old.First, stored.First, old.Count)
		change(next, old.First, 0)
		change(overlapFirst, overlapEnd, old.Count)
		after = appendShare(after, stored.End, old.End, old.Count)
		next = overlapEnd
	}
	change(next, stored.End, 0)

	for _, s := range after {
		fd.tx.Records.Set(s.key(owner.Ino), schema.AppendUvarints(nil, 0 /* born */, s.End-s.First, s.Count))
	}
	// If there are fewer shares now, the unsigned sum wraps around to the right value.
	fd.tx.State.Used += schema.ExtentCost * uint64(len(after)-len(before))

	if add {
		owner.Storage.Refs += stored.Blocks()
		owner.Storage.Extra += stored.Blocks()
		owner.Interim = false // Only a mapped file counts references, so it must stay mapped.
	} else {
		// A block's last reference was never part of Extra.
		lastRefs := content.Bytes(unused) / content.BlockBytes
		owner.Storage.Refs -= stored.Blocks()
		owner.Storage.Extra -= stored.Blocks() - lastRefs
	}
	return unused
}

// UnsharedBytes returns the bytes that dropping a version would free: those of its record, and of
// the blocks to which nothing else refers. It counts the blocks of an extent from firstBlock on,
// until the transaction's Effort reaches budget. next is where to continue, or 0 at the end. key,
// born and body are the version as txn.Tx.ScanVersions yields it.
func (fd *Files) UnsharedBytes(
	key schema.VersionKey, born uint64, body []byte, firstBlock uint64, budget int,
) (bytes, next uint64) {
	if key.Kind != schema.VersionExtent {
		return schema.VersionCost(body), 0
	}

	extent, ok := fd.DecodeExtent(key, born, body)
	owner, status := fd.tx.Record(extent.File)
	if !ok || status != nfsstatus.OK || firstBlock >= extent.End {
		return 0, 0
	}

	mapper := Mapper{tx: fd.tx, files: fd, Inode: owner, Budget: budget - fd.recordsTouched}
	extent = mapper.SpendOn(extent.Clip(firstBlock, extent.End), Count)
	if extent.End < key.N {
		next = extent.End
	} else {
		// The record itself is counted once, with the last part of the extent.
		bytes = extent.Cost()
	}

	stored := extent.Stored()
	blocks := fd.takenIn(owner, stored)
	for _, shared := range fd.Shares(owner, stored, Unlimited) {
		overlap := min(shared.End, stored.End) - max(shared.First, stored.First)
		blocks -= min(blocks, overlap)
	}
	return bytes + blocks*content.BlockBytes, next
}

// takenIn returns how many of the given blocks of the storage of owner hold data or are allocated.
func (fd *Files) takenIn(owner *schema.Inode, stored content.Range) uint64 {
	file := owner.File()
	// The blocks that a write would add are exactly those that take no space yet.
	holes := fd.tx.Blocks.BlocksNeeded(&file, stored.First*content.BlockBytes, stored.End*content.BlockBytes)
	return stored.Blocks() - holes
}
