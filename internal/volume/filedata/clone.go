package filedata

import (
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// CloneBlockBytes is the alignment that CloneRange requires.
const CloneBlockBytes = content.BlockBytes

// CloneRange makes the length bytes of dst at dstOff share the data of src at srcOff, which may be
// in a snapshot (RFC 7862 section 15.13). A length of 0 extends to the end of src. The caller must
// check permissions; cred is used as in Write. The results are the new version of dst and the
// number of bytes cloned.
//
// It returns ErrInval for ranges that overlap or exceed src. It returns ErrNotSupp for a range that
// does not consist of whole blocks, apart from the ends of both files, or that has too many extents
// for one entry. If partial is set, it clones a shorter range instead where possible.
func (fd *Files) CloneRange(
	cred *schema.Cred, dst *schema.Inode, dstOff uint64, src *schema.Inode, srcOff, length uint64, partial bool,
) (_ *schema.Inode, count uint64, status nfsstatus.Status) {
	dst, status = fd.WritableFile(dst)
	if status != nfsstatus.OK {
		return nil, 0, status
	}
	src, status = fd.tx.Current(src)
	if status != nfsstatus.OK {
		return nil, 0, status
	}

	if length == 0 && srcOff <= src.Size {
		length = src.Size - srcOff
	}
	if status := fd.checkCloneRanges(dst, dstOff, src, srcOff, length); status != nfsstatus.OK {
		return nil, 0, status
	}
	if length == 0 {
		return dst, 0, nfsstatus.OK
	}

	// An inline file has no blocks to share, so its bytes are copied.
	if src.Inline {
		data, status := fd.tx.InlineContent(src)
		if status != nfsstatus.OK {
			return dst, length, status
		}
		dst, status = fd.Write(cred, dst, dstOff, data[srcOff:srcOff+length])
		return dst, length, status
	}

	if srcOff%content.BlockBytes != 0 || dstOff%content.BlockBytes != 0 {
		return nil, 0, nfsstatus.ErrNotSupp
	}
	if status := fd.CheckExtend(dst, dstOff+length); status != nfsstatus.OK {
		return nil, 0, status
	}

	srcBlock := srcOff / content.BlockBytes
	dstBlock := dstOff / content.BlockBytes
	blocks := length / content.BlockBytes
	if srcOff+length == src.Size && dstOff+length >= dst.Size {
		// Neither file has data after the range, so a partly filled last block can be shared too.
		blocks = content.BlocksTo(length)
	}

	blocks = fd.ShareableBlocks(dst, dstBlock, src, srcBlock, blocks, RequestExtents)
	count = min(length, blocks*content.BlockBytes)
	tooShort := count < length && !partial
	if count == 0 || tooShort {
		return nil, 0, nfsstatus.ErrNotSupp
	}

	if status := fd.admitClone(dst, dstBlock, src, srcBlock, blocks); status != nfsstatus.OK {
		return nil, 0, status
	}
	if status := fd.tx.Clients.BreakDelegations(dst); status != nfsstatus.OK {
		return nil, 0, status
	}

	updated, status := fd.ShareBlocks(dst.Ino, dstBlock, src, srcBlock, blocks)
	if status != nfsstatus.OK {
		return nil, 0, status
	}
	updated.Size = max(updated.Size, dstOff+count)
	updated, status = fd.finishRangeChange(cred, updated, true /* done */)
	return updated, count, status
}

// checkCloneRanges checks that the source of a clone lies within a regular file, and that the
// destination neither makes its file too large nor overlaps the source.
func (fd *Files) checkCloneRanges(
	dst *schema.Inode, dstOff uint64, src *schema.Inode, srcOff, length uint64,
) nfsstatus.Status {
	maxSize := max(fd.MaxFile(), dst.Size)
	withinSource := srcOff <= src.Size && length <= src.Size-srcOff
	overlaps := src.Ino == dst.Ino && srcOff < dstOff+length && dstOff < srcOff+length

	switch {
	case src.Type == schema.TypeDir:
		return nfsstatus.ErrIsDir
	case src.Type != schema.TypeFile || !withinSource:
		return nfsstatus.ErrInval
	case dstOff > maxSize || length > maxSize-dstOff:
		return nfsstatus.ErrFBig
	case overlaps:
		return nfsstatus.ErrInval
	}
	return nfsstatus.OK
}

// admitClone checks that there is room for ShareBlocks. The volume grows only by the extents, which
// ShareableBlocks has counted in fd.recordsTouched, but a quota counts shared blocks for each file
// that has them.
func (fd *Files) admitClone(
	dst *schema.Inode, dstBlock uint64, src *schema.Inode, srcBlock, blocks uint64,
) nfsstatus.Status {
	extentBytes := schema.ExtentCost * uint64(1+fd.recordsTouched)
	if status := fd.tx.Space.Admit(extentBytes, dst); status != nfsstatus.OK {
		// A copy over existing blocks is an overwrite like any other.
		off, end := dstBlock*content.BlockBytes, (dstBlock+blocks)*content.BlockBytes
		if fd.tx.Space.OverwritesProceed() && !dst.Inline && fd.usedIn(dst, dstBlock, blocks) == end-off {
			return fd.tx.Space.AdmitOverwrite(extentBytes, dst)
		}
		return status
	}
	if fd.tx.Space.Quota(dst) == nil {
		return nfsstatus.OK
	}

	gained := fd.usedIn(src, srcBlock, blocks)
	lost := fd.usedIn(dst, dstBlock, blocks)
	inlineMovesToBlock := dst.Inline && dst.Size > 0 && dstBlock > 0
	if inlineMovesToBlock {
		gained += content.BlockBytes
		lost = dst.Used
	}

	growth := max(gained, lost) - lost
	return fd.tx.Space.CheckQuota(txn.Charge{Inode: dst, Usage: exportfs.Usage{Bytes: growth}})
}

// ShareableBlocks returns how many of the given blocks ShareBlocks can share by changing about
// budget records of each file. to and from are the first blocks in dst and src.
func (fd *Files) ShareableBlocks(
	dst *schema.Inode, to uint64, src *schema.Inode, from, blocks uint64, budget int,
) uint64 {
	blocks = fd.affordableBlocks(dst, to, blocks, budget, Count)

	// The blocks of a whole file need not be counted, because its inode has their number.
	if coversWholeFile(src, from, blocks) {
		if reached := fd.affordableBlocks(src, from, blocks, budget, Refer); reached == blocks {
			return blocks
		}
	}
	return fd.affordableBlocks(src, from, blocks, budget, Count)
}

// coversWholeFile reports whether the given blocks of inode are all that inode.Used accounts for. A
// file that is being trimmed has more beyond its end.
func coversWholeFile(inode *schema.Inode, first, blocks uint64) bool {
	return first == 0 && blocks >= content.BlocksTo(inode.Size) && !inode.Trimming
}

// affordableBlocks returns how many of the given blocks of inode, from first on, can be put to the
// given use by changing about budget records. The range may extend beyond the file.
func (fd *Files) affordableBlocks(inode *schema.Inode, first, blocks uint64, budget int, use Use) uint64 {
	if inode.Inline {
		// An inline file has no extents that would cost anything.
		return blocks
	}

	// The mapper only measures, so it needs no file of its own.
	mapper := Mapper{tx: fd.tx, files: fd, Inode: new(schema.Inode), Budget: budget}
	end := min(first+blocks, content.BlocksTo(inode.Size))
	for extent := range fd.eachExtent(inode, first, end) {
		part := mapper.SpendOn(extent, use)
		if part.End < extent.End || mapper.Budget <= 0 {
			return part.End - first
		}
	}
	return blocks
}

// usedIn returns the part of inode.Used that the given blocks account for.
func (fd *Files) usedIn(inode *schema.Inode, first, blocks uint64) (bytes uint64) {
	end := min(first+blocks, content.BlocksTo(inode.Size))
	switch {
	case first >= end:
		return 0
	case coversWholeFile(inode, first, blocks):
		return inode.Used
	}

	// The mapper only counts, so it needs no file of its own.
	mapper := Mapper{tx: fd.tx, files: fd, Inode: new(schema.Inode)}
	for extent := range fd.eachExtent(inode, first, end) {
		bytes += mapper.UsedBlocks(extent) * content.BlockBytes
	}
	return bytes
}

// ShareBlocks replaces blocks of the file dst by those of src. dstBlock and srcBlock are the first
// in each. It returns an unpublished copy of dst.
func (fd *Files) ShareBlocks(
	dst schema.Ino, dstBlock uint64, src *schema.Inode, srcBlock, blocks uint64,
) (*schema.Inode, nfsstatus.Status) {
	record, status := fd.tx.Record(src.Ino.Real())
	if status != nfsstatus.OK {
		return nil, status
	}

	// Only the storage of a mapped file counts the references to its blocks. Even an empty change
	// maps the file.
	if !record.Mapped {
		record = new(*record)
		_ = fd.Remap(record, func(*Mapper) {}) // The Tx keeps the error.
		fd.tx.ChangeQuietly(record)
	}
	if src.IsCurrent() {
		// The caller's copy of a current file may date from before the mapping.
		src = record
	}
	extents := slices.Collect(fd.eachExtent(src, srcBlock, srcBlock+blocks))

	// The destination is read only now, because it may be the source, which has just been mapped.
	inode, status := fd.tx.Newest(dst)
	if status != nfsstatus.OK {
		return nil, status
	}

	inode = new(*inode)
	status = fd.Remap(inode, func(mapper *Mapper) {
		// Extents that have only holes are left out, because no quota would limit their records.
		shared := extents[:0]
		if coversWholeFile(src, srcBlock, blocks) {
			// The blocks of a whole file need not be counted, because its inode has their number.
			inode.Used += src.Used
			for _, extent := range extents {
				if mapper.holdsData(extent) || mapper.UsedBlocks(extent) > 0 {
					shared = append(shared, extent)
				}
			}
		} else {
			for _, extent := range extents {
				if taken := mapper.UsedBlocks(extent); taken > 0 {
					inode.Used += taken * content.BlockBytes
					shared = append(shared, extent)
				}
			}
		}

		// The references are added first, because the cut may drop others to the same blocks.
		for _, extent := range shared {
			fd.recount(mapper.owner(extent), extent.Stored(), true /* add */)
		}

		// Shared blocks do not lie at their own offsets, so the file must stay mapped.
		inode.Interim = false
		mapper.parkingAllowed = true // A job frees the old blocks if they are too many.
		mapper.cut(dstBlock, dstBlock+blocks)
		for _, extent := range shared {
			extent.First = extent.First - srcBlock + dstBlock
			extent.End = extent.End - srcBlock + dstBlock
			mapper.add(extent)
		}
	})
	return inode, status
}
