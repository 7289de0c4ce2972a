package content

import (
	"encoding/binary"
	"math/bits"
	"sync"
)

// chunk describes ChunkBlocks consecutive blocks of a file. Bit i of each mask stands for block i.
type chunk struct {
	version  uint64 // index of the last entry that changed the record
	data     uint64 // the blocks that are not holes
	unsealed uint64 // adopted blocks that have no checksum yet
	patched  uint64 // the blocks that have a patch
	// sums holds the checksum of each block, without its patch and padded with zeros. For an
	// unsealed block it holds the number of bytes that the host file had in the block.
	sums [ChunkBlocks]uint32
	// versions holds the index of the last entry that changed each block, not counting patches.
	versions [ChunkBlocks]uint64
}

// maskOf returns the mask of the blocks in [first, end) that belong to chunk n.
func maskOf(n, first, end uint64) uint64 {
	base := n * ChunkBlocks
	first = max(first, base)
	end = min(end, base+ChunkBlocks)
	if first >= end {
		return 0
	}
	return ^uint64(0) >> (ChunkBlocks - (end - first)) << (first - base)
}

// chunksTo returns the number of chunks that the blocks before end touch.
func chunksTo(end uint64) uint64 { return (end + ChunkBlocks - 1) / ChunkBlocks }

func count(mask uint64) uint64 { return uint64(bits.OnesCount64(mask)) }

// eachBit yields the numbers of the bits in mask, in order.
func eachBit(mask uint64) func(yield func(i uint64) bool) {
	return func(yield func(uint64) bool) {
		for m := mask; m != 0 && yield(uint64(bits.TrailingZeros64(m))); m &= m - 1 {
		}
	}
}

// eachRun yields the ranges of blocks that mask selects in chunk n, in order.
func eachRun(n, mask uint64) func(yield func(first, end uint64) bool) {
	return func(yield func(uint64, uint64) bool) {
		for m := mask; m != 0; {
			first := uint64(bits.TrailingZeros64(m))
			end := first + uint64(bits.TrailingZeros64(^(m >> first)))
			if !yield(n*ChunkBlocks+first, n*ChunkBlocks+end) {
				return
			}
			m &^= maskOf(0, first, end)
		}
	}
}

// encode returns the record: the version and the three masks as uvarints, then for each block that
// holds data its sum (u32) and its age, the uvarint difference between the two versions.
func (c *chunk) encode() []byte {
	b := make([]byte, 0, 32+8*count(c.data))
	for _, v := range [...]uint64{c.version, c.data, c.unsealed, c.patched} {
		b = binary.AppendUvarint(b, v)
	}
	for i := range eachBit(c.data) {
		b = binary.BigEndian.AppendUint32(b, c.sums[i])
		b = binary.AppendUvarint(b, c.version-c.versions[i])
	}
	return b
}

// decodeMasks decodes the fields before the blocks, and returns the rest of the record.
func (c *chunk) decodeMasks(b []byte) (rest []byte, ok bool) {
	for _, field := range [...]*uint64{&c.version, &c.data, &c.unsealed, &c.patched} {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			return nil, false
		}
		*field, b = v, b[n:]
	}
	return b, c.data != 0 && (c.unsealed|c.patched)&^c.data == 0
}

// decode decodes a record and reports whether it is valid.
func (c *chunk) decode(b []byte) bool {
	b, ok := c.decodeMasks(b)
	if !ok {
		return false
	}
	for m := c.data; m != 0; m &= m - 1 {
		i := bits.TrailingZeros64(m)
		if len(b) < 4 {
			return false
		}
		age, n := binary.Uvarint(b[4:])
		if n <= 0 || age >= c.version {
			return false
		}
		c.sums[i], c.versions[i], b = binary.BigEndian.Uint32(b), c.version-age, b[4+n:]
		if c.unsealed>>i&1 != 0 && (c.sums[i] == 0 || c.sums[i] > BlockBytes) {
			return false
		}
	}
	return len(b) == 0
}

// chunk reads the record of chunk n into c. A chunk without a record is all holes.
func (t *Txn) chunk(file, n uint64, c *chunk) {
	key := putKey(&t.keyBuf, PrefixChunk, file, n)
	if b := t.records.Get(key); b == nil {
		c.data = 0
		c.unsealed = 0
		c.patched = 0
	} else if !c.decode(b) {
		t.records.Fail(corrupt("chunk", key))
		*c = chunk{}
	}
}

// putChunk stores c as changed by the current entry.
func (t *Txn) putChunk(file, n uint64, c *chunk) {
	if c.data == 0 {
		t.records.Delete(Key(PrefixChunk, file, n))
		return
	}
	c.version = t.index
	t.records.Set(Key(PrefixChunk, file, n), c.encode())
}

var chunks = sync.Pool{New: func() any { return new(chunk) }}

// eachChunk calls fn for the records that touch r, until it returns false. The sums and versions
// are decoded only if whole is set. fn must not change the Txn.
func (t *Txn) eachChunk(r Range, whole bool, fn func(n uint64, c *chunk) bool) {
	if r.First >= r.End {
		return
	}
	c := chunks.Get().(*chunk)
	defer chunks.Put(c)
	lo, hi := r.First/ChunkBlocks, chunksTo(r.End)
	if hi-lo <= 2 { // a lookup costs far less than an iterator
		for n := lo; n < hi; n++ {
			t.chunk(r.File, n, c)
			if c.data != 0 && !fn(n, c) {
				return
			}
		}
		return
	}
	t.records.Scan(Key(PrefixChunk, r.File, lo), Key(PrefixChunk, r.File, hi), func(key, value []byte) bool {
		_, n, err := splitKey(key)
		var ok bool
		if whole {
			ok = c.decode(value)
		} else {
			_, ok = c.decodeMasks(value)
		}
		if err != nil || !ok {
			t.records.Fail(corrupt("chunk", key))
			return false
		}
		return fn(n, c)
	})
}

// countData returns the number of blocks in [first, end) that hold data.
func (t *Txn) countData(f *File, first, end uint64) (blocks uint64) {
	end = min(end, BlocksTo(f.Size))
	switch {
	case first >= end || f.Blocks == f.Unwritten:
		return 0
	case f.Dense():
		return end - first
	case first == 0 && end == BlocksTo(f.Size):
		return f.Blocks - f.Unwritten
	}
	t.eachChunk(Range{f.ID, first, end}, false, func(n uint64, c *chunk) bool {
		blocks += count(c.data & maskOf(n, first, end))
		return true
	})
	return blocks
}

// Weigh estimates the work of counting the blocks of r, or of freeing them if free is set, in
// blocks of data. It stops at the block end if that work reaches limit, which must not be 0. It
// reads only replicated records, so all replicas get the same result.
func (t *Txn) Weigh(f *File, r Range, free bool, limit uint64) (end, work uint64) {
	if f.Dense() || r.Blocks() <= ChunkBlocks {
		work = min(r.Blocks(), limit)
		return r.First + work, work
	}
	// An allocated range costs a scan, but the host frees its blocks in large pieces.
	const rangeWork, allocatedPerWork = 8 * ChunkBlocks, 64
	const runWork = 16 // the host has an extent for each further run of blocks in a chunk
	var allocated uint64
	if f.Unwritten > 0 {
		t.scanExtents(Key(PrefixAllocated, f.ID, r.First+1), Key(PrefixAllocated, f.ID+1, 0), func(_ uint64, e extent) bool {
			e = e.clip(r.First, r.End)
			if e.blocks() == 0 {
				return false
			}
			e = e.clip(0, e.first+(limit-allocated)*allocatedPerWork)
			allocated += rangeWork + e.blocks()/allocatedPerWork
			if allocated >= limit {
				r.End = e.end
			}
			return e.end < r.End
		})
	}
	end = r.End
	t.eachChunk(r, false, func(n uint64, c *chunk) bool {
		if work >= limit {
			end = n * ChunkBlocks
			return false
		}
		work += ChunkBlocks
		if free {
			work += runWork * (count(c.data&^(c.data<<1)) - 1)
		}
		return true
	})
	return end, work + allocated
}

// holes returns the parts of r that hold no data.
func (t *Txn) holes(r Range) (holes []Range) {
	at := r.First
	t.eachChunk(r, false, func(n uint64, c *chunk) bool {
		for first, end := range eachRun(n, c.data&maskOf(n, r.First, r.End)) {
			if at < first {
				holes = append(holes, Range{r.File, at, first})
			}
			at = end
		}
		return true
	})
	if at < r.End {
		holes = append(holes, Range{r.File, at, r.End})
	}
	return holes
}
