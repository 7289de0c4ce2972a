package content

import (
	"encoding/binary"
	"math/bits"
	"sync"

	"holdfast/internal/storage/store"
)

// chunk describes ChunkBlocks consecutive blocks of a file. Bit i of each mask stands for block i.
type chunk struct {
	version      uint64 // index of the last entry that changed the record
	dataMask     uint64 // the blocks that are not holes
	unsealedMask uint64 // adopted blocks that have no checksum yet
	patchedMask  uint64 // the blocks that have a patch
	// sums holds the checksum of each block, without its patch and padded with zeros. For an
	// unsealed block it holds the number of bytes that the host file had in the block.
	sums [ChunkBlocks]uint32
	// versions holds the index of the last entry that changed each block, not counting patches.
	versions [ChunkBlocks]uint64
}

// maskOf returns the bits, in a mask of the chunk chunkNum, of the file's blocks [first, end).
// Blocks outside that chunk are left out.
func maskOf(chunkNum, first, end uint64) uint64 {
	base := chunkNum * ChunkBlocks
	first = max(first, base)
	end = min(end, base+ChunkBlocks)
	if first >= end {
		return 0
	}

	ones := ^uint64(0) >> (ChunkBlocks - (end - first))
	return ones << (first - base)
}

// chunksTo returns the number of chunks that the blocks before end touch.
func chunksTo(end uint64) uint64 { return (end + ChunkBlocks - 1) / ChunkBlocks }

// countBlocks returns the number of blocks that mask selects.
func countBlocks(mask uint64) uint64 { return uint64(bits.OnesCount64(mask)) }

// hasBit reports whether mask selects block i of its chunk.
func hasBit(mask, i uint64) bool { return (mask>>i)&1 != 0 }

// withoutLowestBit returns mask without the first block that it selects.
func withoutLowestBit(mask uint64) uint64 { return mask & (mask - 1) }

// eachBit yields the numbers of the bits in mask, in order.
func eachBit(mask uint64) func(yield func(i uint64) bool) {
	return func(yield func(uint64) bool) {
		for rest := mask; rest != 0; rest = withoutLowestBit(rest) {
			if !yield(uint64(bits.TrailingZeros64(rest))) {
				return
			}
		}
	}
}

// eachRun yields the ranges of the file's blocks that mask selects in a chunk, in order.
func eachRun(chunkNum, mask uint64) func(yield func(first, end uint64) bool) {
	return func(yield func(uint64, uint64) bool) {
		for rest := mask; rest != 0; {
			first := uint64(bits.TrailingZeros64(rest))
			length := uint64(bits.TrailingZeros64(^(rest >> first))) // the ones from first on
			end := first + length
			if !yield(chunkNum*ChunkBlocks+first, chunkNum*ChunkBlocks+end) {
				return
			}
			rest &^= maskOf(0 /* chunkNum */, first, end)
		}
	}
}

// encode returns the record: the version and the three masks as uvarints, then for each block that
// holds data its sum (u32) and its age, the uvarint difference between the chunk's version and the
// block's.
func (c *chunk) encode(arena *store.Arena) []byte {
	b := arena.Buffer(32 + 8*int(countBlocks(c.dataMask)))
	for _, v := range [...]uint64{c.version, c.dataMask, c.unsealedMask, c.patchedMask} {
		b = binary.AppendUvarint(b, v)
	}

	for i := range eachBit(c.dataMask) {
		b = binary.BigEndian.AppendUint32(b, c.sums[i])
		b = binary.AppendUvarint(b, c.version-c.versions[i])
	}
	return b
}

// decodeMasks decodes the fields before the blocks, and returns the rest of the record.
func (c *chunk) decodeMasks(value []byte) (rest []byte, ok bool) {
	for _, field := range [...]*uint64{&c.version, &c.dataMask, &c.unsealedMask, &c.patchedMask} {
		v, n := binary.Uvarint(value)
		if n <= 0 {
			return nil, false
		}
		*field = v
		value = value[n:]
	}

	// A chunk without data is not stored, and a hole can be neither unsealed nor patched.
	markedHoles := (c.unsealedMask | c.patchedMask) &^ c.dataMask
	return value, c.dataMask != 0 && markedHoles == 0
}

// decode decodes a record and reports whether it is valid.
func (c *chunk) decode(value []byte) bool {
	value, ok := c.decodeMasks(value)
	if !ok {
		return false
	}

	for rest := c.dataMask; rest != 0; rest = withoutLowestBit(rest) {
		if len(value) < sumBytes {
			return false
		}
		sum := binary.BigEndian.Uint32(value)
		age, n := binary.Uvarint(value[sumBytes:])
		// A block's version is at least 1, because 0 stands for a hole.
		if n <= 0 || age >= c.version {
			return false
		}
		value = value[sumBytes+n:]

		i := uint64(bits.TrailingZeros64(rest))
		c.sums[i] = sum
		c.versions[i] = c.version - age

		// An unsealed block has a length in place of its checksum.
		if hasBit(c.unsealedMask, i) {
			if sum == 0 || sum > BlockBytes {
				return false
			}
		}
	}
	return len(value) == 0
}

// reset makes all blocks holes. The sums and versions of holes mean nothing, and are left alone.
func (c *chunk) reset() {
	c.dataMask = 0
	c.unsealedMask = 0
	c.patchedMask = 0
}

// loadChunk reads a chunk into record. A chunk that is not stored is all holes.
func (t *Txn) loadChunk(file, chunkNum uint64, record *chunk) {
	key := putKey(&t.keyBuf, PrefixChunk, file, chunkNum)
	value := t.records.Get(key)
	if value == nil {
		record.reset()
		return
	}

	if ok := record.decode(value); !ok {
		t.records.Fail(corrupt("chunk", key))
		*record = chunk{}
	}
}

// putChunk stores record as changed by the current entry. A chunk that is all holes is deleted.
func (t *Txn) putChunk(file, chunkNum uint64, record *chunk) {
	if record.dataMask == 0 {
		t.records.Delete(Key(PrefixChunk, file, chunkNum))
		return
	}

	record.version = t.index
	t.records.Set(t.key(PrefixChunk, file, chunkNum), record.encode(&t.arena))
}

var chunkPool = sync.Pool{New: func() any { return new(chunk) }}

// eachChunk calls fn for the records that touch span, until it returns false. The sums and versions
// are decoded only if whole is set. fn must not change the Txn.
func (t *Txn) eachChunk(span Range, whole bool, fn func(chunkNum uint64, record *chunk) bool) {
	if span.First >= span.End {
		return
	}

	record := chunkPool.Get().(*chunk)
	defer chunkPool.Put(record)

	lo := span.First / ChunkBlocks
	hi := chunksTo(span.End)
	if hi-lo <= 2 {
		// A lookup costs far less than an iterator.
		for chunkNum := lo; chunkNum < hi; chunkNum++ {
			t.loadChunk(span.File, chunkNum, record)
			if record.dataMask == 0 {
				continue
			}
			if !fn(chunkNum, record) {
				return
			}
		}
		return
	}

	t.records.Scan(Key(PrefixChunk, span.File, lo), Key(PrefixChunk, span.File, hi), func(key, value []byte) bool {
		_, chunkNum, err := splitKey(key)
		var ok bool
		if whole {
			ok = record.decode(value)
		} else {
			_, ok = record.decodeMasks(value)
		}
		if err != nil || !ok {
			t.records.Fail(corrupt("chunk", key))
			return false
		}
		return fn(chunkNum, record)
	})
}

// countData returns the number of blocks in [first, end) that hold data.
func (t *Txn) countData(file *File, first, end uint64) (blocks uint64) {
	end = min(end, BlocksTo(file.Size))

	// The inode's counts often give the answer without any records.
	switch {
	case first >= end || file.Blocks == file.Unwritten:
		return 0
	case file.Dense():
		return end - first
	case first == 0 && end == BlocksTo(file.Size):
		return file.Blocks - file.Unwritten
	}

	span := Range{File: file.ID, First: first, End: end}
	t.eachChunk(span, false /* whole */, func(chunkNum uint64, record *chunk) bool {
		blocks += countBlocks(record.dataMask & maskOf(chunkNum, first, end))
		return true
	})
	return blocks
}

// Weigh estimates the work of counting the blocks of span, or of freeing them if free is set, in
// blocks of data. It stops early if that work reaches limit, which must not be 0, and returns the
// block at which it stopped. It reads only replicated records, so all replicas get the same result.
func (t *Txn) Weigh(file *File, span Range, free bool, limit uint64) (end, work uint64) {
	if file.Dense() || span.Blocks() <= ChunkBlocks {
		// The number of blocks is a good enough estimate, so no record is read.
		work = min(span.Blocks(), limit)
		return span.First + work, work
	}

	var allocatedWork uint64
	if file.Unwritten > 0 {
		span.End, allocatedWork = t.weighAllocated(file, span, limit)
	}

	end = span.End
	t.eachChunk(span, false /* whole */, func(chunkNum uint64, record *chunk) bool {
		if work >= limit {
			end = chunkNum * ChunkBlocks
			return false
		}

		work += ChunkBlocks
		if free {
			// The host has an extent for each further run of blocks in a chunk.
			const runWork = 16
			runStarts := record.dataMask &^ (record.dataMask << 1)
			work += runWork * (countBlocks(runStarts) - 1)
		}
		return true
	})
	return end, work + allocatedWork
}

// weighAllocated is like Weigh, for the allocated ranges alone.
func (t *Txn) weighAllocated(file *File, span Range, limit uint64) (end, work uint64) {
	// An allocated range costs a scan, but the host frees its blocks in large pieces.
	const (
		rangeWork        = 8 * ChunkBlocks
		allocatedPerWork = 64
	)

	end = span.End

	// Extents are stored under their ends, so the scan starts at the first that ends after First.
	lo := Key(PrefixAllocated, file.ID, span.First+1)
	hi := Key(PrefixAllocated, file.ID+1, 0)
	t.scanExtents(lo, hi, func(_ uint64, allocated extent) bool {
		allocated = allocated.clip(span.First, end)
		if allocated.blocks() == 0 {
			return false
		}

		affordable := (limit - work) * allocatedPerWork
		allocated = allocated.clip(0, allocated.first+affordable)
		work += rangeWork + allocated.blocks()/allocatedPerWork
		if work >= limit {
			end = allocated.end
		}
		return allocated.end < end
	})
	return end, work
}

// holes returns the parts of span that hold no data.
func (t *Txn) holes(span Range) (holes []Range) {
	next := span.First
	t.eachChunk(span, false /* whole */, func(chunkNum uint64, record *chunk) bool {
		for first, end := range eachRun(chunkNum, record.dataMask&maskOf(chunkNum, span.First, span.End)) {
			if next < first {
				holes = append(holes, Range{File: span.File, First: next, End: first})
			}
			next = end
		}
		return true
	})

	if next < span.End {
		holes = append(holes, Range{File: span.File, First: next, End: span.End})
	}
	return holes
}
