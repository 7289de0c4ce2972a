package filedata

import (
	"math"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

const (
	// Unlimited is a budget or a limit that is never reached.
	Unlimited = math.MaxInt32
	// RequestExtents is the number of extents and shares that a client's request may change.
	RequestExtents = 2048
	// maxAllocateExtents is the number that an ALLOCATE may look at.
	maxAllocateExtents = 16 * RequestExtents
	// TrimExtents is the number that a truncation drops at once. A job drops the others.
	TrimExtents = 64
	// blocksCountedPerRecord is the number of blocks that cost about as much to count, in a storage
	// that has holes, as it costs to change one extent.
	blocksCountedPerRecord = 2048

	// An extent that is too expensive to free at once is parked: it moves beyond the end of its
	// file, to firstParkedBlock plus its address in the storage, where the job that trims files
	// finds it. It is born at parkedBorn, so that no snapshot ever sees it.
	firstParkedBlock = maxStorageBytes / content.BlockBytes
	parkedBorn       = math.MaxUint64
)

// blocksFreedPerRecord returns the number of blocks that cost about as much to free as it costs to
// change one extent. That is 2 MiB, and less in tests.
func (fd *Files) blocksFreedPerRecord() uint64 { return 2 * uint64(fd.tx.Base.StepRecords) }

// freeable returns up to which block of span the entry can still afford to free, and the
// work that the caller must then add to fd.freeingWork. An entry may free as much as a step of a
// job.
func (fd *Files) freeable(file *content.File, span content.Range) (end, work uint64) {
	limit := fd.blocksFreedPerRecord() * uint64(fd.tx.Base.StepRecords) / 2
	if fd.freeingWork >= limit {
		return span.First, 0
	}
	return fd.tx.Blocks.Weigh(file, span, true /* free */, limit-fd.freeingWork)
}

// removable reports whether freeing extent removes the whole storage of owner, at the cost of about
// one record. The extent must cover the storage, and no block may have another reference.
func (fd *Files) removable(owner *schema.Inode, extent Extent) bool {
	// A replica may have defragmented a file that had these blocks in another order. It then has a
	// record for the place of each.
	mayHaveMoved := fd.tx.Base.State.Version >= clusterversion.Bundles
	if mayHaveMoved && extent.blocks() > fd.blocksFreedPerRecord() {
		return false
	}

	file := owner.File()
	return extent.blocks() == content.BlocksTo(file.Size) && owner.Storage.Extra == 0 && file.Simple()
}

// Mapper changes the blocks of a mapped file. It changes a block in place only if the block is in
// the file's own storage, and no snapshot or other extent refers to it.
type Mapper struct {
	tx      *txn.Tx
	files   *Files
	Inode   *schema.Inode
	dataset *schema.Dataset
	// otherOwners holds copies of the other inodes whose storage was used.
	otherOwners []*schema.Inode
	// Budget is the number of records that may still be changed. Counting and freeing many blocks
	// takes from it too.
	Budget         int
	parkingAllowed bool // cut parks the extents that the entry cannot afford to free
	changeCount    int  // counts the calls of unset
}

// Mapper returns a Mapper for inode, which must be mapped. Its Budget is Unlimited.
func (fd *Files) Mapper(inode *schema.Inode) Mapper {
	return Mapper{tx: fd.tx, files: fd, Inode: inode, dataset: fd.tx.Datasets.Get(inode.Dataset), Budget: Unlimited}
}

// Remap calls change with a mapper for inode, which must be an unpublished copy of a regular file.
// It maps the file first if necessary.
func (fd *Files) Remap(inode *schema.Inode, change func(mapper *Mapper)) nfsstatus.Status {
	mapper := fd.Mapper(inode)
	if !inode.Mapped {
		mapper.begin()
	}

	// A snapshot makes an interim mapping permanent.
	if inode.Interim && mapper.dataset.SnapshotSees(inode.Written) {
		inode.Interim = false
	}

	change(&mapper)
	mapper.End()
	return fd.tx.Status()
}

// remapToFree is like Remap for a change that frees blocks. A file that is mapped only because they
// are too many is unmapped again by the job that frees them.
func (fd *Files) remapToFree(inode *schema.Inode, change func(mapper *Mapper)) nfsstatus.Status {
	// Extents are parked from maxStorageBytes on, which must be beyond the end of the file.
	interim := fd.inPlace(inode) && inode.Size <= maxStorageBytes
	return fd.Remap(inode, func(mapper *Mapper) {
		if interim {
			inode.Interim = true
			mapper.startTrim()
		}
		change(mapper)
	})
}

// begin makes the file mapped: its blocks become its storage, to which a single extent refers.
func (m *Mapper) begin() {
	inode := m.Inode
	if inode.Inline {
		// Even an empty change moves the inline content to a block.
		_ = m.files.changeBlocks(inode, func(*content.File) {}) // The Tx keeps the error.
	}

	file := inode.File()
	if file.Blocks == 0 {
		// A file that is all holes starts with an empty storage, and needs no extent.
		m.tx.Blocks.Remove(&file)
	}
	inode.Mapped = true
	inode.SetFile(&file)

	if file.Size > 0 {
		inode.Storage.Refs = content.BlocksTo(file.Size)
		m.set(Extent{End: inode.Storage.Refs, File: inode.Ino, born: inode.Written})
	}
}

// unmap is the inverse of begin, for an interim mapping that has no extents beyond the end of the
// file. If the extents are too many, it merges the first of them instead and returns false.
func (m *Mapper) unmap() (done bool) {
	// Merging makes progress only with at least two extents.
	limit := max(m.Budget, 2)
	inode := m.Inode
	page := m.files.liveExtents(inode.Ino, 0, content.BlocksTo(inode.Size), limit)
	for _, extent := range page {
		m.unset(extent)
		inode.Storage.Refs -= extent.blocks()
	}
	m.Budget -= len(page)

	if len(page) == limit {
		// The merged extent can span the gaps, because they are holes in the storage.
		merged := Extent{End: page[limit-1].End, File: inode.Ino, born: inode.Written}
		inode.Storage.Refs += merged.blocks()
		m.set(merged)
		return false
	}

	file := inode.File()
	if inode.Size == 0 {
		m.tx.Blocks.Remove(&file)
	} else {
		m.tx.Blocks.Resize(&file, inode.Size)
	}

	inode.Mapped = false
	inode.Storage = schema.Storage{}
	inode.SetFile(&file)
	inode.Inline = inode.Size == 0

	// The inode stays Versioned, so that an image deletes the extents.
	inode.Born = m.tx.Index
	return true
}

// End records the changes to the other inodes whose storage the mapper has used.
func (m *Mapper) End() {
	for _, other := range m.otherOwners {
		m.tx.ChangeQuietly(other)
	}
}

// owner returns the mapper's copy of the inode that has the storage of extent.
func (m *Mapper) owner(extent Extent) *schema.Inode {
	if extent.File == m.Inode.Ino {
		return m.Inode
	}
	for _, other := range m.otherOwners {
		if other.Ino == extent.File {
			return other
		}
	}

	owner := new(*m.files.StorageOf(extent))
	m.otherOwners = append(m.otherOwners, owner)
	return owner
}

// UsedBlocks returns the number of blocks of extent that count as used, because they hold data or
// are allocated.
func (m *Mapper) UsedBlocks(extent Extent) uint64 {
	switch {
	case extent.isGap():
		return 0
	case extent.Patch != nil:
		return 1 // The patch is data, even if it lies over a hole.
	}

	return m.files.takenIn(m.owner(extent), extent.Stored())
}

// holdsData reports whether any block of an extent, which must not be a gap, holds data.
func (m *Mapper) holdsData(extent Extent) bool {
	return m.files.SeekIn(m.owner(extent), extent, false /* hole */) < extent.End
}

// set stores the record of a current extent, and queues its patch to be folded.
func (m *Mapper) set(extent Extent) {
	const typicalBytes = 24
	value := make([]byte, 0, typicalBytes+len(extent.Patch))
	value = schema.AppendUvarints(value, extent.born)
	value = extent.AppendBody(value)

	tx := m.tx
	tx.Records.Set(extent.key(m.Inode.Ino, schema.LiveEra).Encode(), value)
	tx.State.Used += extent.Cost()

	if extent.Patch != nil {
		tx.Records.Set(schema.JobKey{Kind: schema.QueuePatch, ID: m.Inode.Ino, N: extent.First}.Encode(),
			schema.Present)
		tx.Blocks.Patched = true
	}
}

// unset is the inverse of set.
func (m *Mapper) unset(extent Extent) {
	tx := m.tx
	m.changeCount++
	tx.Records.Delete(extent.key(m.Inode.Ino, schema.LiveEra).Encode())
	tx.State.Used -= extent.Cost()

	if extent.Patch != nil {
		tx.Records.Delete(schema.JobKey{Kind: schema.QueuePatch, ID: m.Inode.Ino, N: extent.First}.Encode())
	}
}

// add stores an extent for blocks of the file that no extent maps. The caller must already have
// counted the extent's references to its storage.
func (m *Mapper) add(extent Extent) {
	// The index matters only to existing snapshots, and as the version of a patch.
	extent.born = 0
	if extent.Patch != nil || m.dataset.HasSnapshots() {
		extent.born = m.tx.Index
	}

	// Extend the preceding extent, so that a file that is written in order needs only one.
	if before, ok := m.continuedBy(extent); ok {
		m.unset(before)
		extent.First = before.First
		extent.At = before.At
		extent.born = before.born
	}

	m.set(extent)
}

// continuedBy returns the current extent that ends where next begins, both in the file and in the
// storage, if the two can be merged. They cannot if either has a patch, or if a snapshot sees the
// first.
func (m *Mapper) continuedBy(next Extent) (Extent, bool) {
	key := schema.VersionKey{Ino: m.Inode.Ino, Era: schema.LiveEra, Kind: schema.VersionExtent, N: next.First}
	var born uint64
	body, found := schema.CutUvarints(m.tx.Records.Get(key.Encode()), &born)
	if !found || next.Patch != nil || m.dataset.SnapshotSees(born) {
		return Extent{}, false
	}

	before, ok := m.files.DecodeExtent(key, born, body)
	if !ok || before.Patch != nil {
		return Extent{}, false
	}
	return before, before.File == next.File && before.Stored().End == next.At
}

// Use is what is to be done with the blocks of an extent.
type Use int

// The values of Use.
const (
	Refer Use = iota // only their references change
	Count            // it must also be known how many of them hold data
	Free             // those that lose their last reference are freed
)

// SpendOn returns the longest leading part of extent that m.Budget pays for, and at least one
// block. use says what the caller will do with the blocks, which decides their cost. The cost is
// taken from m.Budget, which may become negative.
func (m *Mapper) SpendOn(extent Extent, use Use) Extent {
	owner := m.owner(extent)
	file := owner.File()
	budgetBefore := m.Budget
	m.Budget-- // for the extent's own record

	// A cheap use takes the same time for any number of blocks.
	var cheap bool
	blocksPerRecord := uint64(blocksCountedPerRecord)
	switch use {
	case Refer:
		cheap = true
	case Count:
		countedByInode := extent.blocks() == content.BlocksTo(file.Size) && file.Unwritten == 0
		cheap = file.Dense() || countedByInode
	case Free:
		cheap = m.files.removable(owner, extent)
		blocksPerRecord = m.files.blocksFreedPerRecord()
	}

	if !cheap && extent.blocks() > blocksPerRecord {
		maxWork := uint64(max(m.Budget, 1)) * blocksPerRecord
		end, work := m.tx.Blocks.Weigh(&file, extent.Stored(), use == Free, maxWork)
		extent = extent.untilStored(end)
		m.Budget -= int(work / blocksPerRecord)
	}

	// Each range that other extents refer to as well has a record (a Share), which counts against
	// the budget too.
	limit := max(m.Budget, 1)
	shares := m.files.Shares(owner, extent.Stored(), limit)
	m.Budget -= len(shares)
	if len(shares) == limit {
		// More shares may follow, so the extent ends with the last one that was paid for.
		extent = extent.untilStored(shares[limit-1].End)
	}

	m.files.recordsTouched += budgetBefore - m.Budget
	return extent
}

// cut removes the blocks [first, end) from the file's extents, leaving a gap. It returns the block
// at which it stopped, which is end unless m.Budget has run out.
func (m *Mapper) cut(first, end uint64) (next uint64) {
	for first < end {
		limit := min(max(m.Budget, 1), txn.ListPage)
		page := m.files.liveExtents(m.Inode.Ino, first, end, limit)
		for _, extent := range page {
			if m.Budget <= 0 {
				return first
			}

			part := extent.Clip(first, end)
			switch {
			case m.dataset.SnapshotSees(extent.born):
				// A snapshot takes over the blocks, so they are only counted.
				part = m.SpendOn(part, Count)
				m.cutPart(extent, part)
			case m.parkingAllowed && m.mayPark(part):
				m.freeOrPark(extent, part)
			default:
				part = m.SpendOn(part, Free)
				m.cutPart(extent, part)
			}

			first = part.End
			if first < min(extent.End, end) {
				// The budget has run out within the extent.
				return first
			}
		}

		if len(page) < limit {
			break
		}
	}
	return end
}

// parked returns e moved beyond the end of its file, where it waits to be freed; see
// firstParkedBlock.
func (e Extent) parked() Extent {
	first := firstParkedBlock + e.At
	return Extent{First: first, End: first + e.blocks(), File: e.File, At: e.At, born: parkedBorn}
}

// mayPark reports whether a part of a current extent may be parked, that is, moved beyond the end
// of the file for a job to free. It may not if it is cheap to free at once, or if its place there
// is not available.
func (m *Mapper) mayPark(part Extent) bool {
	cheapToFree := part.Patch != nil || m.files.removable(m.owner(part), part)
	if cheapToFree {
		return false
	}
	placeBeyondLargestFile := part.Stored().End > firstParkedBlock
	fileReachesPlace := content.BlocksTo(m.Inode.Size) > firstParkedBlock
	if placeBeyondLargestFile || fileReachesPlace {
		return false
	}
	if !m.Inode.Trimming {
		// Nothing is parked yet.
		return true
	}

	// An extent of another storage may be parked in the same place.
	place := part.parked()
	return len(m.files.liveExtents(m.Inode.Ino, place.First, place.End, 1 /* limit */)) == 0
}

// freeOrPark frees as much of a part of a current extent as the entry can afford, and parks the
// rest, which counts as used by the file until it is freed.
func (m *Mapper) freeOrPark(extent, part Extent) {
	file := m.owner(part).File()
	end, work := m.files.freeable(&file, part.Stored())
	m.files.freeingWork += max(work, m.files.blocksFreedPerRecord()) // Even a short part costs one record.

	freeNow := part.untilStored(end)
	if freeNow.blocks() > 0 {
		// The work of freeing was counted above, so only the records remain to be paid for.
		freeNow = m.SpendOn(freeNow, Refer)
	} else {
		// Parking alone still changes a record.
		m.Budget--
		m.files.recordsTouched++
	}

	m.remove(extent, part)
	if freeNow.blocks() > 0 {
		m.Inode.Used -= m.UsedBlocks(freeNow) * content.BlockBytes
		m.Release(freeNow)
	}

	if freeNow.End < part.End {
		m.set(part.Clip(freeNow.End, part.End).parked())
		m.startTrim()
	}
}

// startTrim leaves the extents beyond the end of the file to a job.
func (m *Mapper) startTrim() {
	m.Inode.Trimming = true
	m.tx.Jobs.Add(schema.JobKey{Kind: schema.JobTrim, Dataset: m.Inode.Ino})
}

// remove deletes the record of a current extent, and stores records for what lies before and after
// part. It leaves the references to the blocks of part to the caller.
func (m *Mapper) remove(extent, part Extent) {
	m.unset(extent)
	for _, rest := range [...]Extent{extent.Clip(0, part.First), extent.Clip(part.End, content.MaxBlocks)} {
		if rest.blocks() > 0 {
			m.set(rest)
		}
	}
}

// cutPart removes a part of a current extent. A snapshot that sees it takes over its blocks.
func (m *Mapper) cutPart(extent, part Extent) {
	m.remove(extent, part)
	bytes := m.UsedBlocks(part) * content.BlockBytes
	m.Inode.Used -= bytes

	if !m.dataset.SnapshotSees(extent.born) {
		m.Release(part)
		return
	}

	// The version refers to the storage, so the file must stay mapped.
	m.Inode.Interim = false
	m.tx.State.Used += part.Cost()
	key := part.key(m.Inode.Ino, 0) // KeepVersion sets the era
	m.tx.KeepVersion(m.dataset, key, extent.born, part.AppendBody(nil), part.Cost()+bytes)
}

// Release drops the references of an extent, and frees the blocks that have none left.
func (m *Mapper) Release(extent Extent) {
	owner := m.owner(extent)
	unused := m.files.recount(owner, extent.Stored(), false /* add */)

	file := owner.File()
	if owner.Storage.Refs == 0 {
		// That was the last extent to refer to the storage.
		m.tx.Blocks.RemoveRest(&file, extent.Stored())
	} else {
		for _, span := range unused {
			m.tx.Blocks.Punch(&file, span.First*content.BlockBytes, min(span.End*content.BlockBytes, file.Size))
		}
	}
	owner.SetFile(&file)
}

// piece is a part of a file that is all gap, all shared or all the file's own.
type piece struct {
	Extent
	own bool
	// whole is the extent that the piece lay in when the mapper had made changeCount changes. It
	// saves most writes a second lookup.
	whole       Extent
	changeCount int
}

// pieces divides the blocks [first, end) into pieces, each of which is all gap, all shared or all
// the file's own. It reads at most limit extents, and the pieces may stop short of end if there are
// that many.
func (m *Mapper) pieces(first, end uint64, limit int) (all []piece) {
	extents := m.files.liveExtents(m.Inode.Ino, first, end, limit)
	for _, whole := range extents {
		add := func(extent Extent, own bool) {
			if extent.blocks() > 0 {
				all = append(all, piece{Extent: extent, own: own, whole: whole, changeCount: m.changeCount})
			}
		}

		rest := whole.Clip(first, end)
		gap := Extent{First: first, End: rest.First}
		add(gap, false /* own */)
		first = rest.End

		own := rest.File == m.Inode.Ino && rest.Patch == nil && !m.dataset.SnapshotSees(rest.born)
		if own {
			// Other extents may still refer to some of the blocks. Shares are in terms of the
			// storage.
			for _, shared := range m.files.Shares(m.Inode, rest.Stored(), Unlimited) {
				sharedFirst := rest.First + max(shared.First, rest.At) - rest.At
				sharedEnd := rest.First + shared.End - rest.At
				add(rest.Clip(0, sharedFirst), true /* own */)
				add(rest.Clip(sharedFirst, sharedEnd), false /* own */)
				rest = rest.Clip(sharedEnd, end)
			}
		}
		add(rest, own)
	}

	// A gap follows the last extent, unless the limit has hidden further ones.
	if first < end && len(extents) < limit {
		all = append(all, piece{Extent: Extent{First: first, End: end}})
	}
	return all
}

// needs implements Files.BytesNeeded for the blocks [first, end).
func (m *Mapper) needs(first, end uint64) (used, space uint64) {
	for _, part := range m.pieces(first, end, Unlimited) {
		holes := part.blocks() - m.UsedBlocks(part.Extent)
		used += holes * content.BlockBytes
		if part.own {
			space += holes * content.BlockBytes
		} else {
			// Writing to a gap or to shared blocks takes new blocks for all of the piece.
			space += part.blocks() * content.BlockBytes
		}
	}
	return used, space
}

// change calls fn with the file's storage and the byte offset of part in it, and then updates the
// inode. If the blocks of part are not the file's own, part first gets new ones. Those are holes
// that may lie beyond the end of the storage, so fn must write or allocate up to the last of them.
func (m *Mapper) change(part piece, fn func(file *content.File, off uint64)) {
	inode := m.Inode
	if !part.own {
		part.At = m.relocate(part)
	}

	file := inode.File()
	fn(&file, part.At*content.BlockBytes)
	inode.Used += (file.Blocks - inode.Storage.Blocks) * content.BlockBytes
	inode.SetFile(&file)
}

// relocate maps a piece that is not the file's own to new blocks of the file's storage, and returns
// the first of them.
func (m *Mapper) relocate(part piece) uint64 {
	if !part.isGap() {
		if m.changeCount == part.changeCount {
			m.cutPart(part.whole, part.Extent)
		} else {
			// part.whole may be out of date, so the extent is looked up again.
			m.cut(part.First, part.End)
		}
	}

	inode := m.Inode
	address := content.BlocksTo(inode.Storage.Size)
	if inode.Interim {
		// Each block must stay at its own offset, where the job may not have freed the old one yet.
		address = part.First
		m.cut(firstParkedBlock+part.First, firstParkedBlock+part.End)
	}

	inode.Storage.Refs += part.blocks()
	m.add(Extent{First: part.First, End: part.End, File: inode.Ino, At: address})
	return address
}

// write writes data at off, and extends the file as needed.
func (m *Mapper) write(off uint64, data []byte) {
	m.Inode.Size = max(m.Inode.Size, off+uint64(len(data)))
	for len(data) > 0 {
		block := off / content.BlockBytes
		offInBlock := off % content.BlockBytes
		size := uint64(len(data))
		if offInBlock != 0 || size < content.BlockBytes {
			size = min(size, content.BlockBytes-offInBlock)
			m.writePart(m.block(block), offInBlock, data[:size])
		} else {
			size -= size % content.BlockBytes
			m.writeBlocks(block, data[:size])
		}

		off += size
		data = data[size:]
	}
}

// writeBlocks writes whole blocks. It leaves the size of the file alone.
func (m *Mapper) writeBlocks(first uint64, data []byte) {
	end := first + uint64(len(data))/content.BlockBytes
	for _, part := range m.pieces(first, end, Unlimited) {
		partData := data[(part.First-first)*content.BlockBytes : (part.End-first)*content.BlockBytes]
		m.change(part, func(file *content.File, off uint64) {
			m.tx.Blocks.Write(file, off, partData, m.files.Bulk)
		})
	}
}

// writePart writes less than a block to part, which consists of one block.
func (m *Mapper) writePart(part piece, offInBlock uint64, data []byte) {
	if part.isGap() || part.own {
		m.change(part, func(file *content.File, off uint64) {
			m.tx.Blocks.Write(file, off+offInBlock, data, nil /* bulk */)
		})
		return
	}

	// Apply cannot copy the rest of a shared block, because it never reads file data.
	patch, block := content.AddPatch(part.Patch, offInBlock, data)
	if block != nil {
		// The patch has come to cover the whole block.
		m.writeBlocks(part.First, block)
		return
	}

	// The new extent's reference is added first, so that cutting the old one does not free the
	// block.
	m.files.recount(m.owner(part.Extent), part.Stored(), true /* add */)
	m.cutPart(part.whole, part.Extent)
	part.Patch = patch
	m.add(part.Extent)
	m.Inode.Used += content.BlockBytes // cutPart has subtracted the old block.
}

// block returns the piece that consists of one block.
func (m *Mapper) block(number uint64) piece {
	if all := m.pieces(number, number+1, Unlimited); len(all) == 1 {
		return all[0]
	}
	return piece{Extent: Extent{First: number, End: number + 1}} // the error is in tx.Err
}

// zeroPart zeroes [off, end), which lies within one block.
func (m *Mapper) zeroPart(off, end uint64) {
	if off >= end {
		return
	}

	// Gaps and holes read as zeros already.
	part := m.block(off / content.BlockBytes)
	if !part.isGap() && m.holdsData(part.Extent) {
		m.writePart(part, off%content.BlockBytes, make([]byte, end-off))
	}
}

// punch makes the bytes [off, end) a hole. done is false if they have too many extents for one
// request.
func (m *Mapper) punch(off, end uint64) (done bool) {
	firstWhole := content.BlocksTo(off)
	endWhole := end / content.BlockBytes
	if end == m.Inode.Size {
		// The rest of the last block lies beyond the file, so the block can go as a whole.
		endWhole = content.BlocksTo(end)
	}

	m.zeroPart(off, min(end, firstWhole*content.BlockBytes))
	if firstWhole > endWhole {
		// The range lies within one block.
		return true
	}
	m.zeroPart(endWhole*content.BlockBytes, end)

	m.Budget = RequestExtents
	m.parkingAllowed = true
	reached := m.cut(firstWhole, endWhole)
	return reached == endWhole
}

// resize truncates or extends the file. A truncation drops about TrimExtents extents, and leaves
// the others to a job.
func (m *Mapper) resize(size uint64) {
	old := m.Inode.Size
	m.Inode.Size = size
	if size >= old {
		return
	}

	// The rest of the new last block must read as zeros if the file grows again.
	m.zeroPart(size, min(old, schema.RoundUp(size, content.BlockBytes)))

	end := content.BlocksTo(old)
	m.Budget = TrimExtents
	m.parkingAllowed = end <= firstParkedBlock // A larger file has its own extents where they would be parked.
	if reached := m.cut(content.BlocksTo(size), end); reached < end {
		m.startTrim()
	}
}

// Trim drops extents beyond the end of the file, as many as m.Budget allows. firstBlock is the
// result of the previous call, or 0. If work remains, the inode's Trimming stays set, and next is
// where to continue.
func (m *Mapper) Trim(firstBlock uint64) (next uint64) {
	next = m.cut(max(firstBlock, content.BlocksTo(m.Inode.Size)), content.MaxBlocks)
	if next < content.MaxBlocks {
		m.Inode.Trimming = true
		return next
	}

	mappedOnlyForJob := m.Inode.Interim && !m.Inode.Remnant
	if mappedOnlyForJob {
		if done := m.unmap(); !done {
			m.Inode.Trimming = true
			return next
		}
	}

	m.Inode.Trimming = false
	m.Inode.Interim = false
	return next
}

// frees reports whether a hole in the blocks [first, end) is known to free some of them.
func (m *Mapper) frees(first, end uint64) bool {
	if first >= end {
		return false
	}
	return slices.ContainsFunc(m.pieces(first, end, txn.ListPage), func(part piece) bool {
		return part.own && m.holdsData(part.Extent)
	})
}

// allocate reserves space for the holes in [off, end), and extends the file as needed. It returns
// false if it has stopped early, after RequestExtents changes.
func (m *Mapper) allocate(off, end uint64) (done bool) {
	m.Inode.Size = max(m.Inode.Size, end)

	next := off / content.BlockBytes
	endBlock := content.BlocksTo(end)
	changes := 0

	for next < endBlock && m.tx.Status() == nfsstatus.OK {
		for _, part := range m.pieces(next, endBlock, txn.ListPage) {
			next = part.End
			// The piece still has holes for as long as some of its blocks take no space.
			for m.UsedBlocks(part.Extent) < part.blocks() {
				changes++
				m.files.recordsTouched++
				if changes > RequestExtents {
					return false
				}

				reached := m.allocateStep(part)
				part.Extent = part.Clip(reached, part.End)
			}
		}
	}
	return true
}

// allocateStep reserves space for a piece, and returns the block that it has reached. Shared data
// stays where it is, so in a shared piece it reserves only the first hole.
func (m *Mapper) allocateStep(part piece) (reached uint64) {
	if shared := !part.own && !part.isGap(); shared {
		owner := m.owner(part.Extent)
		holeFirst := m.files.SeekIn(owner, part.Extent, true /* hole */)
		part.Extent = part.Clip(holeFirst, part.End)
		holeEnd := m.files.SeekIn(owner, part.Extent, false /* hole */)
		part.Extent = part.Clip(0, holeEnd)
	}

	m.change(part, func(file *content.File, off uint64) {
		m.tx.Blocks.Allocate(file, off, off+part.blocks()*content.BlockBytes)
	})
	return part.End
}
