package content

// Write writes data at off and extends f as needed. data must stay valid until the Ops have run.
// bulk is the part of the entry that the log stores in a pack, or nil.
func (t *Txn) Write(f *File, off uint64, data, bulk []byte) {
	if at := off % BlockBytes; at != 0 {
		n := min(uint64(len(data)), BlockBytes-at)
		t.writePart(f, off, data[:n])
		off, data = off+n, data[n:]
	}
	if n := uint64(len(data)) / BlockBytes * BlockBytes; n > 0 {
		t.writeBlocks(f, off/BlockBytes, data[:n], bulk)
		off, data = off+n, data[n:]
	}
	if len(data) > 0 {
		t.writePart(f, off, data)
	}
}

// writeBlocks writes whole blocks.
func (t *Txn) writeBlocks(f *File, first uint64, data, bulk []byte) {
	r := Range{f.ID, first, first + uint64(len(data))/BlockBytes}
	had := t.renew(f, r, func(block uint64) uint32 { return sumAt(0, data[(block-first)*BlockBytes:][:BlockBytes]) })
	f.Size = max(f.Size, r.End*BlockBytes)

	if at, ok := OffsetIn(bulk, data); ok && at%BlockBytes == 0 {
		wasPacked := f.Packed
		f.Packed = true // on every replica, whether or not its own log has a pack
		if pack, off, ok := t.packs.Locate(t.index); ok {
			t.share(r, extent{r.First, r.End, pack, uint64(off+int64(at)) / BlockBytes}, data, had, wasPacked)
			return
		}
	}
	for _, p := range t.writable(f, r, had) {
		t.write(p.object, p.off, data[(p.first-first)*BlockBytes:(p.end-first)*BlockBytes])
	}
}

// writePart writes less than a block, within one block.
func (t *Txn) writePart(f *File, off uint64, data []byte) {
	block := off / BlockBytes
	at := off % BlockBytes
	end := off + uint64(len(data))
	n, i := block/ChunkBlocks, block%ChunkBlocks
	var c chunk
	if block < BlocksTo(f.Size) {
		t.chunk(f.ID, n, &c)
	}
	switch {
	case c.data>>i&1 == 0, at == 0 && end >= f.Size:
		t.replaceBlock(f, block, at, data)
	case off >= f.Size && (c.unsealed|c.patched)>>i&1 == 0:
		// The new bytes replace zeros, and a CRC is linear. The block is not in a pack that the log
		// holds, because such a block is full until it is patched.
		c.sums[i] ^= sumAt(at, data) ^ zeroSum
		c.versions[i] = t.index
		t.putChunk(f.ID, n, &c)
		p := t.places(f.Packed, Range{f.ID, block, block + 1})[0]
		t.write(p.object, p.off+at, data)
	default:
		t.patch(f, off, data, max(f.Size, end))
	}
	f.Size = max(f.Size, end)
}

// replaceBlock makes a block hold data at the offset at, and zeros elsewhere.
func (t *Txn) replaceBlock(f *File, block, at uint64, data []byte) {
	r := Range{f.ID, block, block + 1}
	end := at + uint64(len(data))
	had := t.renew(f, r, func(uint64) uint32 { return sumAt(at, data) })
	p := t.writable(f, r, had)[0]
	rest := min(BlockBytes, maxBytes-p.off) - end
	t.op(opZero, p.object, p.off, at)
	t.write(p.object, p.off+at, data)
	t.op(opZero, p.object, p.off+end, rest)
}

// renew gives the blocks of r new checksums and versions, and counts the space that they take. It
// reports whether any of them took space before.
func (t *Txn) renew(f *File, r Range, sum func(block uint64) uint32) (had bool) {
	allocated := t.allocated(f, r)
	var c chunk
	for n := r.First / ChunkBlocks; n < chunksTo(r.End); n++ {
		c.data = 0
		c.unsealed = 0
		c.patched = 0
		if n*ChunkBlocks < BlocksTo(f.Size) {
			t.chunk(f.ID, n, &c)
		}
		mask := maskOf(n, r.First, r.End)
		reserved := uint64(0)
		for _, e := range allocated {
			reserved |= maskOf(n, e.first, e.end)
		}
		had = had || (c.data|reserved)&mask != 0
		f.Blocks += count(mask &^ c.data &^ reserved)
		f.Unwritten -= count(reserved &^ c.data)
		t.dropPatches(f.ID, n, &c, mask)
		c.data |= mask
		c.unsealed &^= mask
		for i := range eachBit(mask) {
			c.sums[i], c.versions[i] = sum(n*ChunkBlocks+i), t.index
		}
		t.putChunk(f.ID, n, &c)
	}
	if had {
		t.Received(r)
	}
	if len(allocated) > 0 {
		t.trimAllocated(f)
	}
	return had
}

// allocated returns the parts of r that ALLOCATE has reserved, whether or not they hold data.
func (t *Txn) allocated(f *File, r Range) []extent {
	if f.Unwritten == 0 {
		return nil
	}
	return t.extents(PrefixAllocated, r)
}

// trimAllocated drops the allocated ranges of a file once they all hold data.
func (t *Txn) trimAllocated(f *File) {
	if f.Unwritten == 0 {
		t.records.DeleteRange(Key(PrefixAllocated, f.ID, 0), Key(PrefixAllocated, f.ID+1, 0))
	}
}

// Needs returns the number of blocks by which writing or allocating [off, end) would raise
// f.Blocks.
func (t *Txn) Needs(f *File, off, end uint64) (blocks uint64) {
	r := Range{f.ID, off / BlockBytes, BlocksTo(end)}
	for _, gap := range gaps(r, t.allocated(f, r)) {
		blocks += gap.Blocks() - t.countData(f, gap.First, gap.End)
	}
	return blocks
}

// Allocate reserves space for [off, end) and extends f as needed.
func (t *Txn) Allocate(f *File, off, end uint64) {
	r := Range{f.ID, off / BlockBytes, BlocksTo(end)}
	blocks := t.Needs(f, off, end)
	if blocks > 0 {
		for _, gap := range gaps(r, t.allocated(f, r)) {
			t.add(PrefixAllocated, f.ID, extent{first: gap.First, end: gap.End})
			t.reserve(gap, f.Packed)
		}
	}
	f.Blocks = f.Blocks + blocks
	f.Unwritten = f.Unwritten + blocks
	f.Size = max(f.Size, end)
}

// reserve reserves the host's space for the blocks of r that are not in packs.
func (t *Txn) reserve(r Range, packed bool) {
	for _, p := range t.places(packed, r) {
		if p.object == r.File {
			t.opBlocks(opAllocate, Range{r.File, p.first, p.end})
		}
	}
}

// Punch makes [off, end) read as zeros, and frees the whole blocks in it. end must not exceed the
// size of f.
func (t *Txn) Punch(f *File, off, end uint64) {
	first, last := BlocksTo(off), end/BlockBytes
	if end == f.Size {
		last = BlocksTo(end)
	}
	t.zeroPart(f, off, min(end, first*BlockBytes))
	if first <= last {
		t.zeroPart(f, min(last*BlockBytes, end), end)
	}
	if r := (Range{f.ID, first, last}); first < last {
		t.drop(f, r)
		t.opBlocks(opPunch, r)
	}
}

// Truncate shortens f to size, which must not be 0.
func (t *Txn) Truncate(f *File, size uint64) {
	r := Range{f.ID, BlocksTo(size), BlocksTo(f.Size)}
	if r.Blocks() > 0 {
		t.drop(f, r)
		t.Ops = append(t.Ops, Op{kind: opTruncate, object: f.ID, off: r.First * BlockBytes})
	}
	t.zeroPart(f, size, min(f.Size, r.First*BlockBytes))
	f.Size = size
}

// Resize sets the size of f, which must have no blocks beyond it. Unlike Truncate, it does not pass
// over the records that were deleted there.
func (t *Txn) Resize(f *File, size uint64) {
	if end := BlocksTo(size); end < BlocksTo(f.Size) {
		t.Ops = append(t.Ops, Op{kind: opTruncate, object: f.ID, off: end * BlockBytes})
		f.Size = end * BlockBytes
	}
	t.zeroPart(f, size, f.Size)
	f.Size = size
}

// Remove frees all content of f.
func (t *Txn) Remove(f *File) { t.RemoveRest(f, Range{f.ID, 0, BlocksTo(f.Size)}) }

// RemoveRest is like Remove for a file that has no blocks outside r. It does not pass over the
// records that were deleted there.
func (t *Txn) RemoveRest(f *File, r Range) {
	t.drop(f, r)
	t.Ops = append(t.Ops, Op{kind: opRemove, object: f.ID})
	*f = File{ID: f.ID}
}

// zeroPart zeroes [off, end), which lies within one block and within the file.
func (t *Txn) zeroPart(f *File, off, end uint64) {
	if off >= end {
		return
	}
	var c chunk
	block := off / BlockBytes
	t.chunk(f.ID, block/ChunkBlocks, &c)
	if c.data>>(block%ChunkBlocks)&1 != 0 {
		t.patch(f, off, zeros[:end-off], f.Size)
	}
}

// drop turns r into a hole. The caller frees the space in the home object.
func (t *Txn) drop(f *File, r Range) {
	data := t.countData(f, r.First, r.End)
	unwritten := uint64(0)
	if f.Unwritten > 0 {
		for _, e := range t.cut(PrefixAllocated, r) {
			unwritten += e.blocks() - t.countData(f, e.first, e.end)
		}
		f.Unwritten -= unwritten
		t.trimAllocated(f)
	}
	f.Blocks -= data + unwritten
	if data == 0 {
		return
	}
	// The chunks in [lo, hi) are dropped without being read.
	lo := chunksTo(r.First)
	hi := r.End / ChunkBlocks
	if lo < hi {
		t.records.DeleteRange(Key(PrefixChunk, f.ID, lo), Key(PrefixChunk, f.ID, hi))
		t.records.DeleteRange(Key(PrefixPatch, f.ID, lo*ChunkBlocks), Key(PrefixPatch, f.ID, hi*ChunkBlocks))
	}
	if r.First%ChunkBlocks != 0 {
		t.dropInChunk(r, lo-1)
	}
	if r.End%ChunkBlocks != 0 && hi >= lo {
		t.dropInChunk(r, hi)
	}
	t.Received(r)
	if f.Packed {
		t.unplace(r)
	}
}

// dropInChunk turns the blocks of r in chunk n into holes.
func (t *Txn) dropInChunk(r Range, n uint64) {
	var c chunk
	t.chunk(r.File, n, &c)
	if mask := maskOf(n, r.First, r.End); c.data&mask != 0 {
		t.dropPatches(r.File, n, &c, mask)
		c.data &^= mask
		c.unsealed &^= mask
		t.putChunk(r.File, n, &c)
	}
}
