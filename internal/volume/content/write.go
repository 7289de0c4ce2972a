package content

// Write writes data at off and extends file as needed. data must stay valid until the Ops have run.
// bulk is the part of the entry that the log stores in a pack, or nil.
func (t *Txn) Write(file *File, off uint64, data, bulk []byte) {
	if offInBlock := off % BlockBytes; offInBlock != 0 {
		headBytes := min(uint64(len(data)), BlockBytes-offInBlock)
		t.writePart(file, off, data[:headBytes])
		off += headBytes
		data = data[headBytes:]
	}

	if wholeBytes := uint64(len(data)) / BlockBytes * BlockBytes; wholeBytes > 0 {
		t.writeBlocks(file, off/BlockBytes, data[:wholeBytes], bulk)
		off += wholeBytes
		file.Size = max(file.Size, off)
		data = data[wholeBytes:]
	}

	if len(data) > 0 {
		t.writePart(file, off, data)
	}
}

// writeBlocks writes whole blocks. first is the number of the first block, and bulk is the part of
// the entry that the log stores in a pack, or nil. The caller extends the file.
func (t *Txn) writeBlocks(file *File, first uint64, data, bulk []byte) {
	span := Range{File: file.ID, First: first, End: first + uint64(len(data))/BlockBytes}
	occupied := t.renew(file, span, func(block uint64) uint32 {
		start := (block - first) * BlockBytes
		return t.Sums.of(data[start : start+BlockBytes])
	})

	// Blocks that the log has stored in a pack are not written again.
	if offInBulk, ok := OffsetIn(bulk, data); ok && offInBulk%BlockBytes == 0 {
		// The flag is replicated, so it is set whether or not this replica's log has a pack.
		file.Packed = true

		if pack, bulkOff, ok := t.packs.Locate(t.index); ok {
			offInPack := uint64(bulkOff + int64(offInBulk))
			inPack := extent{first: span.First, end: span.End, pack: pack, packBlock: offInPack / BlockBytes}
			t.placeInPack(span, inPack, data, occupied)
			return
		}
	}

	for _, where := range t.placesToWrite(file, span, occupied) {
		t.write(where.object, where.off, data[(where.first-first)*BlockBytes:(where.end-first)*BlockBytes])
	}
}

// writePart writes less than a block, within one block.
func (t *Txn) writePart(file *File, off uint64, data []byte) {
	block := off / BlockBytes
	offInBlock := off % BlockBytes
	end := off + uint64(len(data))

	chunkNum := block / ChunkBlocks
	i := block % ChunkBlocks
	var record chunk
	if block < BlocksTo(file.Size) {
		t.loadChunk(file.ID, chunkNum, &record)
	}

	isHole := !hasBit(record.dataMask, i)
	replacesAll := offInBlock == 0 && end >= file.Size
	appends := off >= file.Size
	sumIsCurrent := !hasBit(record.unsealedMask|record.patchedMask, i)
	switch {
	case isHole || replacesAll:
		// The rest of the block is known to be zero.
		t.replaceBlock(file, block, offInBlock, data)
	case appends && sumIsCurrent:
		// The new bytes replace zeros, and a CRC is linear. The block is not in a pack that the log
		// holds, because such a block is full until it is patched.
		record.sums[i] ^= sumAt(offInBlock, data) ^ zeroSum
		record.versions[i] = t.index
		t.putChunk(file.ID, chunkNum, &record)
		where := t.places(Range{File: file.ID, First: block, End: block + 1})[0]
		t.write(where.object, where.off+offInBlock, data)
	default:
		// A new checksum would need the rest of the block, and Apply never reads file data.
		t.patch(file, off, data, max(file.Size, end))
	}

	file.Size = max(file.Size, end)
}

// replaceBlock makes a block hold data at offInBlock, and zeros elsewhere.
func (t *Txn) replaceBlock(file *File, block, offInBlock uint64, data []byte) {
	span := Range{File: file.ID, First: block, End: block + 1}
	end := offInBlock + uint64(len(data))
	occupied := t.renew(file, span, func(uint64) uint32 { return sumAt(offInBlock, data) })

	where := t.placesToWrite(file, span, occupied)[0]

	// The zeros are written too, because an object may hold old bytes even where the file has a
	// hole. The last block of the largest file ends beyond the largest object.
	rest := min(BlockBytes, maxObjectBytes-where.off) - end
	t.op(opZero, where.object, where.off, offInBlock)
	t.write(where.object, where.off+offInBlock, data)
	t.op(opZero, where.object, where.off+end, rest)
}

// renew gives the blocks of span new checksums and versions, and counts the space that they take.
// It reports whether any of them took space before. sum returns the new checksum for the number of
// a block in the file. The caller writes the data.
func (t *Txn) renew(file *File, span Range, sum func(block uint64) uint32) (occupied bool) {
	allocated := t.allocated(file, span)
	var record chunk
	for chunkNum := span.First / ChunkBlocks; chunkNum < chunksTo(span.End); chunkNum++ {
		// A chunk beyond the end of the file has no record to read.
		record.reset()
		if chunkNum*ChunkBlocks < BlocksTo(file.Size) {
			t.loadChunk(file.ID, chunkNum, &record)
		}

		// Only blocks that neither held data nor were allocated take new space.
		mask := maskOf(chunkNum, span.First, span.End)
		reserved := uint64(0)
		for _, e := range allocated {
			reserved |= maskOf(chunkNum, e.first, e.end)
		}
		taken := record.dataMask | reserved
		if taken&mask != 0 {
			occupied = true
		}
		file.Blocks += countBlocks(mask &^ taken)
		file.Unwritten -= countBlocks(reserved &^ record.dataMask)

		t.dropPatches(file.ID, chunkNum, &record, mask)
		record.dataMask |= mask
		record.unsealedMask &^= mask
		for i := range eachBit(mask) {
			record.sums[i] = sum(chunkNum*ChunkBlocks + i)
			record.versions[i] = t.index
		}
		t.putChunk(file.ID, chunkNum, &record)
	}

	if occupied {
		// Blocks that are overwritten need no longer be fetched from another replica.
		t.ClearMissing(span)
	}
	if len(allocated) > 0 {
		t.trimAllocated(file)
	}
	return occupied
}

// allocated returns the parts of span that ALLOCATE has reserved, whether or not they hold data.
func (t *Txn) allocated(file *File, span Range) []extent {
	if file.Unwritten == 0 {
		// The ranges are dropped once they all hold data; see trimAllocated.
		return nil
	}
	return t.extents(PrefixAllocated, span)
}

// trimAllocated drops the allocated ranges of a file once they all hold data.
func (t *Txn) trimAllocated(file *File) {
	if file.Unwritten == 0 {
		t.records.DeleteRange(Key(PrefixAllocated, file.ID, 0), Key(PrefixAllocated, file.ID+1, 0))
	}
}

// BlocksNeeded returns the number of blocks by which writing or allocating [off, end) would raise
// file.Blocks.
func (t *Txn) BlocksNeeded(file *File, off, end uint64) (blocks uint64) {
	span := Range{File: file.ID, First: off / BlockBytes, End: BlocksTo(end)}
	for _, gap := range gaps(span, t.allocated(file, span)) {
		blocks += gap.Blocks() - t.countData(file, gap.First, gap.End)
	}
	return blocks
}

// Allocate reserves space for [off, end) and extends file as needed.
func (t *Txn) Allocate(file *File, off, end uint64) {
	span := Range{File: file.ID, First: off / BlockBytes, End: BlocksTo(end)}
	blocks := t.BlocksNeeded(file, off, end)
	if blocks > 0 {
		for _, gap := range gaps(span, t.allocated(file, span)) {
			t.addExtent(PrefixAllocated, file.ID, extent{first: gap.First, end: gap.End})
			t.reserve(gap)
		}
	}

	file.Blocks += blocks
	file.Unwritten += blocks
	file.Size = max(file.Size, end)
}

// reserve reserves the host's space for the blocks of span that are not in packs.
func (t *Txn) reserve(span Range) {
	for _, where := range t.places(span) {
		if where.object == span.File {
			t.opBlocks(opAllocate, Range{File: span.File, First: where.first, End: where.end})
		}
	}
}

// Punch makes [off, end) read as zeros, and frees the whole blocks in it. end must not exceed the
// size of file.
func (t *Txn) Punch(file *File, off, end uint64) {
	firstWhole := BlocksTo(off)
	endWhole := end / BlockBytes
	if end == file.Size {
		// The rest of the last block lies beyond the file, so the block can go as a whole.
		endWhole = BlocksTo(end)
	}

	// If the range lies within one block, the first call zeroes all of it.
	t.zeroPart(file, off, min(end, firstWhole*BlockBytes))
	if firstWhole <= endWhole {
		t.zeroPart(file, min(endWhole*BlockBytes, end), end)
	}

	if firstWhole < endWhole {
		span := Range{File: file.ID, First: firstWhole, End: endWhole}
		t.drop(file, span)
		t.opBlocks(opPunch, span)
	}
}

// Truncate shortens file to size, which must not be 0.
func (t *Txn) Truncate(file *File, size uint64) {
	span := Range{File: file.ID, First: BlocksTo(size), End: BlocksTo(file.Size)}
	if span.Blocks() > 0 {
		t.drop(file, span)
		t.Ops = append(t.Ops, Op{kind: opTruncate, object: file.ID, off: span.First * BlockBytes})
	}

	// The rest of the new last block must read as zeros if the file grows again.
	t.zeroPart(file, size, min(file.Size, span.First*BlockBytes))
	file.Size = size
}

// Resize sets the size of file, which must have no blocks beyond it. Unlike Truncate, it does not
// scan that range, where the store would be slow to skip the deleted records.
func (t *Txn) Resize(file *File, size uint64) {
	if end := BlocksTo(size); end < BlocksTo(file.Size) {
		t.Ops = append(t.Ops, Op{kind: opTruncate, object: file.ID, off: end * BlockBytes})
		file.Size = end * BlockBytes
	}

	// The rest of the new last block must read as zeros if the file grows again.
	t.zeroPart(file, size, file.Size)
	file.Size = size
}

// Remove frees all content of file.
func (t *Txn) Remove(file *File) {
	t.RemoveRest(file, Range{File: file.ID, First: 0, End: BlocksTo(file.Size)})
}

// RemoveRest is like Remove for a file that has no blocks outside span. It scans only span, because
// the store would be slow to skip the deleted records elsewhere.
func (t *Txn) RemoveRest(file *File, span Range) {
	t.drop(file, span)
	t.Ops = append(t.Ops, Op{kind: opRemove, object: file.ID})
	*file = File{ID: file.ID}
}

// zeroPart zeroes [off, end), which lies within one block and within the file.
func (t *Txn) zeroPart(file *File, off, end uint64) {
	if off >= end {
		return
	}

	var record chunk
	block := off / BlockBytes
	t.loadChunk(file.ID, block/ChunkBlocks, &record)
	if hasBit(record.dataMask, block%ChunkBlocks) {
		t.patch(file, off, zeros[:end-off], file.Size)
	}
}

// drop turns span into a hole. The caller frees the space in the home object.
func (t *Txn) drop(file *File, span Range) {
	dataBlocks := t.countData(file, span.First, span.End)
	unwritten := uint64(0)
	if file.Unwritten > 0 {
		for _, allocated := range t.cut(nil /* buf */, PrefixAllocated, span) {
			unwritten += allocated.blocks() - t.countData(file, allocated.first, allocated.end)
		}
		file.Unwritten -= unwritten
		t.trimAllocated(file)
	}
	file.Blocks -= dataBlocks + unwritten
	if dataBlocks == 0 {
		return
	}

	// The chunks in [lo, hi) are dropped without being read.
	lo := chunksTo(span.First)
	hi := span.End / ChunkBlocks
	if lo < hi {
		t.records.DeleteRange(Key(PrefixChunk, file.ID, lo), Key(PrefixChunk, file.ID, hi))
		t.records.DeleteRange(Key(PrefixPatch, file.ID, lo*ChunkBlocks), Key(PrefixPatch, file.ID, hi*ChunkBlocks))
	}

	// The chunks at both ends may keep some blocks.
	insideOneChunk := hi < lo
	if span.First%ChunkBlocks != 0 {
		t.dropInChunk(span, lo-1)
	}
	if span.End%ChunkBlocks != 0 && !insideOneChunk {
		t.dropInChunk(span, hi)
	}

	t.ClearMissing(span) // A hole need not be fetched.
	t.unplace(span)
}

// dropInChunk turns the blocks of span that lie in one chunk into holes.
func (t *Txn) dropInChunk(span Range, chunkNum uint64) {
	var record chunk
	t.loadChunk(span.File, chunkNum, &record)
	if mask := maskOf(chunkNum, span.First, span.End); record.dataMask&mask != 0 {
		t.dropPatches(span.File, chunkNum, &record, mask)
		record.dataMask &^= mask
		record.unsealedMask &^= mask
		t.putChunk(span.File, chunkNum, &record)
	}
}
