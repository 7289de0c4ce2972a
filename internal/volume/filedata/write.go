package filedata

import (
	"slices"
	"sort"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Files reads and changes file data within one transaction.
type Files struct {
	tx      *txn.Tx
	Bulk    []byte // the part of the log entry that is in a pack
	Omitted bool   // the entry lacks the data of its WRITE
	// OnWrite, if set, is called by PreviewWrite.
	OnWrite func(inode *schema.Inode, off, end uint64)
	// BytesRead and BytesWritten count the data of Read and Write.
	BytesRead, BytesWritten uint32
	// Damage is the first read that met damaged or missing blocks.
	Damage         *BlockError
	recordsTouched int          // the records that mappers have changed or looked at
	freeingWork    uint64       // see freeable
	opsDone        int          // tx.Blocks.Ops[:opsDone] have run
	changedFile    content.File // saves changeBlocks an allocation
}

// NewFiles returns the Files of a transaction, of which there must be only one.
func NewFiles(tx *txn.Tx) Files { return Files{tx: tx} }

// Inspect is like txn.Base.Inspect, and also provides the Files.
func Inspect(base *txn.Base, fn func(tx *txn.Tx, files *Files) error) error {
	return base.Inspect(func(tx *txn.Tx) error { return fn(tx, &Files{tx: tx}) })
}

// setContent replaces the content of an inline file.
func (fd *Files) setContent(inode *schema.Inode, data []byte) {
	// An empty file has no record, and nil deletes the one that it had.
	if len(data) == 0 {
		data = nil
	}
	if data != nil || inode.Size > 0 {
		fd.tx.Inline[inode.Ino] = data
	}

	inode.Size = uint64(len(data))
	inode.Used = InlineUsed(inode.Size)
}

// InlineUsed returns Used for an inline file of the given size.
func InlineUsed(size uint64) uint64 {
	const sectorBytes = 512
	return schema.RoundUp(size, sectorBytes)
}

// snapshotSeesBlocks reports whether a snapshot sees the blocks of inode, which must not be mapped.
func (fd *Files) snapshotSeesBlocks(inode *schema.Inode) bool {
	return !inode.Inline && inode.Size > 0 && fd.tx.Datasets.Get(inode.Dataset).SnapshotSees(inode.Written)
}

// inPlace reports whether the blocks of inode can be changed without a mapper.
func (fd *Files) inPlace(inode *schema.Inode) bool {
	return !inode.Mapped && !fd.snapshotSeesBlocks(inode)
}

// freesInPlace reports whether the blocks of inode that [off, end) touches can be freed without a
// mapper, and if so charges that work to the entry. A mapper leaves them to a job if they are too
// many.
func (fd *Files) freesInPlace(inode *schema.Inode, off, end uint64) bool {
	if !fd.inPlace(inode) {
		return false
	}

	file := inode.File()
	span := content.Range{File: uint64(inode.Ino), First: off / content.BlockBytes, End: content.BlocksTo(end)}
	reached, work := fd.freeable(&file, span)
	if reached != span.End {
		return false
	}

	fd.freeingWork += work
	return true
}

// CheckExtend returns ErrDelay if inode cannot grow to size yet, because a job has still to drop
// the extents that a truncation has left there.
func (fd *Files) CheckExtend(inode *schema.Inode, size uint64) nfsstatus.Status {
	first := content.BlocksTo(inode.Size)
	end := content.BlocksTo(size)
	if inode.Trimming && first < end && len(fd.liveExtents(inode.Ino, first, end, 1 /* limit */)) > 0 {
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

// Effort returns about the number of records of extents and shares that the transaction has changed
// or looked at. It is a measure of work, for comparison with a budget.
func (fd *Files) Effort() int { return fd.recordsTouched }

// TotalEffort is like Effort, but includes the records of the blocks themselves.
func (fd *Files) TotalEffort() int { return fd.recordsTouched + fd.tx.Blocks.Changes() }

// changeBlocks calls change with the blocks of inode, which must be an unpublished copy that can be
// changed in place. The content of an inline file is first moved to a block.
func (fd *Files) changeBlocks(inode *schema.Inode, change func(file *content.File)) nfsstatus.Status {
	file := &fd.changedFile
	*file = inode.File()
	if inode.Inline && inode.Size > 0 {
		data, status := fd.tx.InlineContent(inode)
		if status != nfsstatus.OK {
			return status
		}
		fd.tx.Blocks.Write(file, 0, data, nil /* bulk */)
		fd.tx.Inline[inode.Ino] = nil
	}

	change(file)
	inode.SetFile(file)
	if fd.tx.Datasets.Get(inode.Dataset).HasSnapshots() {
		// No existing snapshot sees these blocks, so the next change can be in place too.
		inode.Written = fd.tx.Index
	}
	return fd.tx.Status()
}

// MaxFile returns the maximum size in bytes to which a file may grow.
func (fd *Files) MaxFile() uint64 {
	return schema.MaxGrowBytes
}

// Write writes data at off. data must stay valid until the entry is finished. cred is used only to
// decide whether to clear setuid and setgid.
func (fd *Files) Write(
	cred *schema.Cred, inode *schema.Inode, off uint64, data []byte,
) (*schema.Inode, nfsstatus.Status) {
	inode, status := fd.WritableFile(inode)
	if status != nfsstatus.OK || len(data) == 0 {
		return inode, status
	}

	// A file that is larger than the limit already can still be overwritten.
	if limit := max(fd.MaxFile(), inode.Size); off > limit || uint64(len(data)) > limit-off {
		return nil, nfsstatus.ErrFBig
	}
	end := off + uint64(len(data))
	if status := fd.CheckExtend(inode, end); status != nfsstatus.OK {
		return nil, status
	}
	if status := fd.admitWrite(inode, off, end); status != nfsstatus.OK {
		return nil, status
	}
	return fd.store(cred, inode, off, data, Part{Off: off, End: end})
}

// Part is the bytes [Off, End) of a file.
type Part struct{ Off, End uint64 }

// store writes the given parts of data, which begins at off. Their space has been admitted.
func (fd *Files) store(
	cred *schema.Cred, inode *schema.Inode, off uint64, data []byte, parts ...Part,
) (*schema.Inode, nfsstatus.Status) {
	if status := fd.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return nil, status
	}

	updated := *inode
	written := 0
	for _, part := range parts {
		if status := fd.WriteData(&updated, part.Off, data[part.Off-off:part.End-off]); status != nfsstatus.OK {
			return nil, status
		}
		written += int(part.End - part.Off)
	}

	if cred != nil && cred.UID != 0 {
		updated.Mode = schema.WithoutPrivileges(cred, updated.Mode, updated.GID)
	}
	fd.markWritten(&updated)
	fd.tx.Base.OnIO(0 /* read */, written)
	fd.BytesWritten += uint32(written)
	return &updated, nfsstatus.OK
}

// WriteSome is like Write for a protocol that allows short writes, and also returns how many bytes
// it has written. Clients merge neighboring pages into one request, and drop them all after an
// error. So if there is no space for data to extend the file or to fill a hole, WriteSome still
// writes the parts that only overwrite. A leading part is a short write. If the data begins in a
// hole, the result is the error, although the later parts have been written.
func (fd *Files) WriteSome(
	cred *schema.Cred, inode *schema.Inode, off uint64, data []byte,
) (*schema.Inode, int, nfsstatus.Status) {
	updated, refusal := fd.Write(cred, inode, off, data)
	lacksSpace := refusal == nfsstatus.ErrNoSpace || refusal == nfsstatus.ErrDQuot
	if !lacksSpace || !fd.tx.Space.OverwritesProceed() {
		return updated, len(data), refusal
	}

	current, _ := fd.tx.Current(inode) // Write has got this far
	parts, sharedBytes := fd.Overwritten(current, off, off+uint64(len(data)))
	if len(parts) == 0 {
		return nil, 0, refusal
	}
	if status := fd.tx.Space.AdmitOverwrite(sharedBytes, current); status != nfsstatus.OK {
		return nil, 0, status
	}

	updated, status := fd.store(cred, current, off, data, parts...)
	switch {
	case status != nfsstatus.OK:
		return nil, 0, status
	case parts[0].Off > off:
		return nil, 0, refusal
	}
	return updated, int(parts[0].End - off), nfsstatus.OK
}

// Overwritten returns the parts of the bytes [off, end) that WriteSome writes if the file must not
// grow, and the space for replacing those of their blocks that are shared.
func (fd *Files) Overwritten(inode *schema.Inode, off, end uint64) (parts []Part, sharedBytes uint64) {
	used, _ := fd.BytesNeeded(inode, off, end)
	allNew := used == (content.BlocksTo(end)-off/content.BlockBytes)*content.BlockBytes
	if !inode.Inline && allNew {
		return nil, 0
	}

	for at := off; at < end; {
		stored := fd.overwriteEnd(inode, at, end)
		if stored == at {
			at = (at/content.BlockBytes + 1) * content.BlockBytes
			continue
		}

		_, bytes := fd.BytesNeeded(inode, at, stored)
		parts = append(parts, Part{Off: at, End: stored})
		sharedBytes += bytes
		if at == off {
			break // the client sends the rest again
		}
		at = stored
	}
	return parts, sharedBytes
}

// overwriteEnd returns the end of the leading part of the bytes [off, end) for which inode already
// has storage, shared or not. It returns off if writing the first byte would make the file grow.
func (fd *Files) overwriteEnd(inode *schema.Inode, off, end uint64) uint64 {
	if inode.Inline {
		return max(off, min(end, inode.Size))
	}
	if used, _ := fd.BytesNeeded(inode, off, off+1); used > 0 {
		return off
	}

	first := off / content.BlockBytes
	blocks := sort.Search(int(content.BlocksTo(end)-first), func(i int) bool {
		used, _ := fd.BytesNeeded(inode, off, (first+uint64(i)+1)*content.BlockBytes)
		return used > 0
	})
	return min(end, (first+uint64(blocks))*content.BlockBytes)
}

// WriteData writes to inode, which must be an unpublished copy. It neither checks for space nor
// updates the file's times, and the caller must record the inode in the transaction.
func (fd *Files) WriteData(inode *schema.Inode, off uint64, data []byte) nfsstatus.Status {
	switch {
	case inode.Inline && off+uint64(len(data)) <= schema.InlineBytes:
		return fd.writeInline(inode, off, data)
	case fd.inPlace(inode):
		return fd.changeBlocks(inode, func(file *content.File) { fd.tx.Blocks.Write(file, off, data, fd.Bulk) })
	}
	return fd.Remap(inode, func(mapper *Mapper) { mapper.write(off, data) })
}

// admitWrite checks that there is space to write [off, end). Blocks that hold data or are allocated
// take no new space unless they are shared, but Room.Exhausted stops even those.
func (fd *Files) admitWrite(inode *schema.Inode, off, end uint64) nfsstatus.Status {
	space := &fd.tx.Space
	if fd.Omitted {
		// The leader has left the data out of the entry, because there was no space for it. An
		// entry ahead of this one may have turned it into an overwrite.
		if space.OverwritesProceed() {
			if parts, _ := fd.Overwritten(inode, off, end); len(parts) > 0 {
				return nfsstatus.ErrDelay
			}
		}
		return space.Refuse(end - off)
	}

	// If the most that the write can take fits, the exact amount need not be looked up. That is
	// its length, a partial block at each end, and a block for inline content.
	worstCase := end - off + 3*content.BlockBytes
	if space.Quota(inode) == nil && space.AdmitData(worstCase, inode) == nfsstatus.OK {
		return nfsstatus.OK
	}

	used, bytes := fd.BytesNeeded(inode, off, end)
	extendsInline := inode.Inline && end > inode.Size
	if overwrites := used == 0 && !extendsInline; overwrites && space.OverwritesProceed() {
		return space.AdmitOverwrite(bytes, inode)
	}

	if status := space.AdmitData(bytes, inode); status != nfsstatus.OK {
		return status
	}
	if extendsInline && space.Room.Full {
		// The record of an inline file grows even if Used, which is rounded up, does not.
		return space.Refuse(bytes)
	}
	return space.CheckQuota(txn.Charge{Inode: inode, Usage: exportfs.Usage{Bytes: used}})
}

// WritableFile returns the current version of inode, or an error if the Tx cannot make changes or
// inode is not a regular file.
func (fd *Files) WritableFile(inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	if status := fd.tx.CheckWritable(inode); status != nfsstatus.OK {
		return nil, status
	}

	inode, status := fd.tx.Current(inode)
	switch {
	case status != nfsstatus.OK:
		return nil, status
	case inode.Type == schema.TypeDir:
		return nil, nfsstatus.ErrIsDir
	case inode.Type != schema.TypeFile:
		return nil, nfsstatus.ErrInval
	case fd.recordsTouched > RequestExtents && !fd.tx.Internal:
		// Earlier operations of the compound have used up the entry's budget.
		return nil, nfsstatus.ErrDelay
	case !fd.inPlace(inode) && inode.File().Size > maxStorageBytes:
		// Shared blocks are replaced by new ones at the end of the storage, which has no room left.
		return nil, nfsstatus.ErrFBig
	}
	return inode, nfsstatus.OK
}

// markWritten updates the times and change attribute of inode after its content has changed, and
// clears its create verifier.
func (fd *Files) markWritten(inode *schema.Inode) {
	inode.Mtime = fd.tx.Now
	inode.HasVerifier = false
	inode.Verifier = [8]byte{}
	fd.tx.Touch(inode)
}

// writeInline writes to an inline file that is still small enough to be one afterwards.
func (fd *Files) writeInline(inode *schema.Inode, off uint64, data []byte) nfsstatus.Status {
	old, status := fd.tx.InlineContent(inode)
	if status != nfsstatus.OK {
		return status
	}

	merged := make([]byte, max(inode.Size, off+uint64(len(data))))
	copy(merged, old)
	copy(merged[off:], data)
	fd.setContent(inode, merged)
	return nfsstatus.OK
}

// Resize truncates or extends inode, which must be an unpublished copy. It must not be extended
// unless CheckExtend allows it.
func (fd *Files) Resize(inode *schema.Inode, size uint64) {
	if size == inode.Size {
		return
	}

	if inode.Inline && size <= schema.InlineBytes {
		old, status := fd.tx.InlineContent(inode)
		if status != nfsstatus.OK {
			return // the error is in tx.Err
		}
		resized := make([]byte, size)
		copy(resized, old)
		fd.setContent(inode, resized)
		return
	}

	file := inode.File()
	inPlace := fd.resizesInPlace(inode, size)
	switch {
	case !inPlace:
		_ = fd.remapToFree(inode, func(mapper *Mapper) { mapper.resize(size) }) // The Tx keeps the error.
	case size == 0:
		fd.tx.Blocks.Remove(&file)
		inode.SetFile(&file)
		inode.Inline = true
	case size < inode.Size:
		// The Tx keeps the error.
		_ = fd.changeBlocks(inode, func(file *content.File) { fd.tx.Blocks.Truncate(file, size) })
	default:
		// The file grows by a hole, which has no records.
		_ = fd.changeBlocks(inode, func(file *content.File) { file.Size = size }) // The Tx keeps the error.
	}
}

// resizesInPlace reports whether inode can get a new size without a Mapper. Like freesInPlace, it
// charges the entry for the blocks that this will free.
func (fd *Files) resizesInPlace(inode *schema.Inode, size uint64) bool {
	if !fd.inPlace(inode) {
		return false
	}

	// Freeing blocks may be too much work for one entry, unless a simple file loses all of them.
	file := inode.File()
	freesNothing := size >= inode.Size
	cheapRemoval := size == 0 && file.Simple()
	if freesNothing || cheapRemoval {
		return true
	}
	return fd.freesInPlace(inode, size, inode.Size)
}

// Allocate implements ALLOCATE (RFC 7862 section 15.1). It reserves storage and extends the file to
// the end of the region.
func (fd *Files) Allocate(
	cred *schema.Cred, inode *schema.Inode, off, length uint64,
) (*schema.Inode, nfsstatus.Status) {
	inode, status := fd.WritableFile(inode)
	switch {
	case status != nfsstatus.OK:
		return nil, status
	case length == 0:
		return nil, nfsstatus.ErrInval
	case off > fd.MaxFile() || length > fd.MaxFile()-off:
		return nil, nfsstatus.ErrFBig
	case inode.Interim:
		// The allocation might have to free all the blocks that a job is still freeing in steps.
		return nil, nfsstatus.ErrDelay
	}

	end := off + length
	if status := fd.CheckExtend(inode, end); status != nfsstatus.OK {
		return nil, status
	}

	if inode.Mapped {
		dense := !inode.Trimming && inode.Used == schema.RoundUp(inode.Size, content.BlockBytes)
		if dense {
			// There are no holes to look for before the end of the file.
			off = max(off, min(inode.Size, end-1))
		}

		first := off / content.BlockBytes
		blocks := content.BlocksTo(end) - first
		if reached := fd.affordableBlocks(inode, first, blocks, maxAllocateExtents, Refer); reached < blocks {
			// The range has too many extents. ErrNotSupp would not do, because Linux would then
			// never try ALLOCATE again on that mount.
			return nil, nfsstatus.ErrInval
		}
	}

	if status := fd.admitAllocation(inode, off, end); status != nfsstatus.OK {
		return nil, status
	}
	if status := fd.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return nil, status
	}

	updated := *inode
	done := true
	switch {
	case updated.Inline && end <= schema.InlineBytes:
		fd.Resize(&updated, max(end, updated.Size))
	case fd.inPlace(&updated):
		status = fd.changeBlocks(&updated, func(file *content.File) { fd.tx.Blocks.Allocate(file, off, end) })
	default:
		status = fd.Remap(&updated, func(mapper *Mapper) { done = mapper.allocate(off, end) })
	}
	if status != nfsstatus.OK {
		return nil, status
	}
	return fd.finishRangeChange(cred, &updated, done)
}

// admitAllocation checks that there is space to allocate [off, end). If the space must first be
// claimed from the other volumes on the same disks, it asks for that and returns ErrDelay.
func (fd *Files) admitAllocation(inode *schema.Inode, off, end uint64) nfsstatus.Status {
	bytes, _ := fd.BytesNeeded(inode, off, end) // Shared data stays in place, so only holes take space.
	if status := fd.tx.Space.AdmitData(bytes, inode); status != nfsstatus.OK {
		return status
	}
	charge := txn.Charge{Inode: inode, Usage: exportfs.Usage{Bytes: bytes}}
	if status := fd.tx.Space.CheckQuota(charge); status != nfsstatus.OK {
		return status
	}

	if !txn.Within(fd.tx.Space.Room.Share, fd.tx.State.Used, bytes) {
		fd.tx.Base.WantedBytes.Store(bytes)
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

// finishRangeChange updates the attributes of inode after ALLOCATE, DEALLOCATE or CLONE, in the
// same way as after a write. If the range had too many extents for one entry, the caller passes
// false for done. The result is then ErrDelay, and the client's retry continues the work.
func (fd *Files) finishRangeChange(
	cred *schema.Cred, inode *schema.Inode, done bool,
) (*schema.Inode, nfsstatus.Status) {
	if cred != nil && cred.UID != 0 {
		inode.Mode = schema.WithoutPrivileges(cred, inode.Mode, inode.GID)
	}
	fd.markWritten(inode)
	if !done {
		return nil, nfsstatus.ErrDelay
	}
	return inode, nfsstatus.OK
}

// Deallocate implements DEALLOCATE (RFC 7862 section 15.4). It punches a hole without changing the
// size.
func (fd *Files) Deallocate(
	cred *schema.Cred, inode *schema.Inode, off, length uint64,
) (*schema.Inode, nfsstatus.Status) {
	inode, status := fd.WritableFile(inode)
	switch {
	case status != nfsstatus.OK:
		return nil, status
	case length == 0:
		return nil, nfsstatus.ErrInval
	case off > schema.MaxFileBytes || length > schema.MaxFileBytes-off:
		return nil, nfsstatus.ErrFBig
	}

	if status := fd.admitHole(inode, off, off+length); status != nfsstatus.OK {
		return nil, status
	}
	if status := fd.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return nil, status
	}

	updated := *inode
	done, status := fd.Punch(&updated, off, min(off+length, inode.Size))
	if status != nfsstatus.OK {
		return nil, status
	}
	return fd.finishRangeChange(cred, &updated, done)
}

// admitHole checks that there is space to make [off, end) a hole, which takes some if snapshots or
// clones share the file's blocks.
func (fd *Files) admitHole(inode *schema.Inode, off, end uint64) nfsstatus.Status {
	// A snapshot may have to keep the inode itself.
	if status := fd.tx.Space.AdmitTruncation(inode); status != nfsstatus.OK {
		return fd.refuseHole(status)
	}
	if fd.inPlace(inode) {
		return nfsstatus.OK
	}

	// A hole in shared blocks frees nothing, and takes extents. Without space for those, it is
	// allowed only if it also frees some of the file's own blocks.
	mayBeShared := !inode.Interim || fd.snapshotSeesBlocks(inode)
	if mayBeShared {
		if status := fd.tx.Space.AdmitTrim(2 * schema.ExtentCost); status != nfsstatus.OK {
			mapper := fd.Mapper(inode)
			if !mapper.frees(content.BlocksTo(off), min(end, inode.Size)/content.BlockBytes) {
				return fd.refuseHole(status)
			}
		}
	}

	if status := fd.admitEdge(inode, off); status != nfsstatus.OK {
		return status
	}
	return fd.admitEdge(inode, end)
}

// refuseHole returns the status of a hole that was not admitted. It zeroes existing data, and so
// waits for space as an overwrite does.
func (fd *Files) refuseHole(status nfsstatus.Status) nfsstatus.Status {
	if status == nfsstatus.ErrNoSpace && fd.tx.Space.OverwritesProceed() {
		return fd.tx.Space.DelayOverwrite()
	}
	return status
}

// admitEdge checks that there is space for a hole to begin or end at the offset edge. Zeroing a
// part of a shared block takes a new block.
func (fd *Files) admitEdge(inode *schema.Inode, edge uint64) nfsstatus.Status {
	splitsBlock := edge%content.BlockBytes != 0 && edge < inode.Size
	if !splitsBlock {
		return nfsstatus.OK
	}

	used, space := fd.BytesNeeded(inode, edge, edge+1)
	shared := used == 0 && space > 0
	switch {
	case !shared:
		return nfsstatus.OK
	case fd.tx.Space.OverwritesProceed():
		return fd.tx.Space.AdmitOverwrite(space, inode)
	}
	return fd.tx.Space.AdmitData(space)
}

// Punch makes [off, end) of inode a hole, or a part of it if done is false. inode must be an
// unpublished copy, and end must not exceed its size.
func (fd *Files) Punch(inode *schema.Inode, off, end uint64) (done bool, status nfsstatus.Status) {
	if off >= end {
		return true, nfsstatus.OK
	}

	if inode.Inline {
		old, status := fd.tx.InlineContent(inode)
		if status != nfsstatus.OK {
			return true, status
		}
		punched := slices.Clone(old)
		clear(punched[off:end])
		fd.setContent(inode, punched)
		return true, nfsstatus.OK
	}

	if inPlace := fd.freesInPlace(inode, off, end); inPlace {
		status = fd.changeBlocks(inode, func(file *content.File) { fd.tx.Blocks.Punch(file, off, end) })
		return true, status
	}

	status = fd.remapToFree(inode, func(mapper *Mapper) { done = mapper.punch(off, end) })
	return done, status
}

// Seek implements SEEK (RFC 7862 section 15.11). It returns the first offset at or after off that
// lies in a hole if hole is true, or that holds data if hole is false. If there is none, it returns
// the file size with eof set. If off is at or beyond the size, it returns ErrNXIO.
func (fd *Files) Seek(inode *schema.Inode, off uint64, hole bool) (found uint64, eof bool, status nfsstatus.Status) {
	inode, status = fd.tx.Current(inode)
	switch {
	case status != nfsstatus.OK:
		return 0, false, status
	case inode.Type == schema.TypeDir:
		return 0, false, nfsstatus.ErrIsDir
	case inode.Type != schema.TypeFile:
		return 0, false, nfsstatus.ErrInval
	case off >= inode.Size:
		return 0, false, nfsstatus.ErrNXIO
	}

	switch {
	case inode.Inline && hole:
		found = inode.Size
	case inode.Inline:
		found = off
	case hole:
		found = fd.seekHole(inode, off/content.BlockBytes) * content.BlockBytes
	default:
		found = fd.seekData(inode, off/content.BlockBytes) * content.BlockBytes
	}

	// The start of a block may lie before off, or beyond the end of the file.
	found = min(max(off, found), inode.Size)
	return found, found == inode.Size, fd.tx.Status()
}

// Growth returns the number of bytes by which inode.Used would grow if it were set to used, or 0 if
// it would not grow.
func Growth(inode *schema.Inode, used uint64) uint64 { return max(used, inode.Used) - inode.Used }

// UsedAfterResize returns an upper bound on Used after a size change.
func UsedAfterResize(inode *schema.Inode, size uint64) uint64 {
	switch {
	case size <= inode.Size || inode.Mapped:
		return inode.Used
	case inode.Inline && size <= schema.InlineBytes:
		return InlineUsed(size)
	}

	// Any inline content moves to a block, and the rest is a hole.
	return schema.RoundUp(inode.Used, content.BlockBytes)
}

// The "effects" of a log entry are its object changes. They are recorded in the metadata until a
// checkpoint has made them durable. After a crash the metadata may be newer than the objects, and
// Redo replays the effects in log order. Redo does not use the other metadata, which would be too
// new. Written data is not duplicated in the effects, because it is in the log entry.

// maxPostponedReservation is the size of the largest write, whose space is taken late too.
const maxPostponedReservation = 1 << 20

// PostponeObjects ends an entry by leaving its pending object changes to txn.Base.WriteBacklog.
func (fd *Files) PostponeObjects() {
	ops := fd.tx.Blocks.Ops[fd.opsDone:]

	// Once the changes have hidden a loss, only this entry's records show it. A replay after a
	// crash would not find it again, so the records must be durable first.
	if fd.noteLost() && fd.tx.Status() == nfsstatus.OK {
		fd.tx.PostponeUntilFlushed(ops)
		return
	}

	// A reservation can be huge, so it must not count as used while the disk reports it as free.
	if content.ReservedBytes(ops) > maxPostponedReservation && !fd.tx.ReplaysOnFullDisk() {
		fd.runOps()
		return
	}

	if fd.tx.Status() == nfsstatus.OK {
		fd.tx.Postpone(ops)
	}
}

// FlushObjects carries out the pending object changes with the lock released.
func (fd *Files) FlushObjects() {
	fd.noteLost()
	fd.runOps()
}

// noteLost records the blocks without checksums that an object has lost, if the pending changes
// would hide that. It reports whether there are any.
func (fd *Files) noteLost() bool {
	return fd.tx.Base.Unsealed.Load() && fd.tx.Blocks.NoteLost(fd.tx.Store, fd.opsDone)
}

// runOps implements FlushObjects, after noteLost.
func (fd *Files) runOps() {
	ops := fd.tx.Blocks.Ops[fd.opsDone:]
	if fd.tx.Status() != nfsstatus.OK || len(ops) == 0 || fd.tx.Err != nil {
		return
	}

	fd.opsDone = fd.tx.Blocks.Fence()

	// Reads that overlap the changes must learn that objects are ahead of the records.
	fd.tx.Base.NoteChanges(ops)
	fd.tx.Base.Changing = true

	var err error
	fd.tx.Unlocked(func() {
		err = fd.tx.Base.WriteBacklog(txn.AllEntries)
		if err == nil {
			err = content.Apply(ops, fd.tx.Base.Store, fd.tx.Base.Packs)
		}
	})
	if err != nil {
		_ = fd.tx.Fail("change", err) // The Tx keeps the error.
	}
}

// BytesNeeded returns two sizes for the bytes [off, end) of inode. used is by how much writing or
// reserving them would raise inode.Used, which counts against quotas. space is the disk space that
// writing them would take, which is more if some of the blocks are shared and must be replaced.
func (fd *Files) BytesNeeded(inode *schema.Inode, off, end uint64) (used, space uint64) {
	if inode.Mapped {
		mapper := fd.Mapper(inode)
		return mapper.needs(off/content.BlockBytes, content.BlocksTo(end))
	}

	used = fd.needsInPlace(inode, off, end)
	if fd.snapshotSeesBlocks(inode) {
		// A snapshot keeps the old blocks, so each block that is touched needs a new one.
		touched := content.BlocksTo(end) - off/content.BlockBytes
		return used, touched * content.BlockBytes
	}
	return used, used
}

// needsInPlace returns by how much writing [off, end) would raise Used of a file that is not
// mapped.
func (fd *Files) needsInPlace(inode *schema.Inode, off, end uint64) uint64 {
	if inode.Inline && end <= schema.InlineBytes {
		return Growth(inode, InlineUsed(end))
	}

	file := inode.File()
	blocks := fd.tx.Blocks.BlocksNeeded(&file, off, end)
	if !inode.Inline {
		return blocks * content.BlockBytes
	}

	if inode.Size > 0 && off >= content.BlockBytes {
		// The inline content moves to the first block, which is not among those counted.
		blocks++
	}
	return Growth(inode, blocks*content.BlockBytes)
}
