package content

import (
	"encoding/binary"

	"holdfast/internal/storage/store"
)

// Adopt records that the home object of f holds data in [from, to), without reading it. The calls
// for a file must be in order, and f.Size must be set.
func (t *Txn) Adopt(f *File, from, to uint64) {
	to = min(to, f.Size)
	if from >= to {
		return
	}
	first, end := from/BlockBytes, BlocksTo(to)
	var c chunk
	for n := first / ChunkBlocks; n < chunksTo(end); n++ {
		c.data = 0
		c.unsealed = 0
		if n == first/ChunkBlocks && f.Blocks > 0 {
			t.chunk(f.ID, n, &c)
		}
		mask := maskOf(n, first, end)
		f.Blocks += count(mask &^ c.data)
		c.data |= mask
		c.unsealed |= mask
		for i := range eachBit(mask) {
			c.sums[i], c.versions[i] = uint32(min(BlockBytes, f.Size-(n*ChunkBlocks+i)*BlockBytes)), t.index
		}
		t.putChunk(f.ID, n, &c)
	}
}

// AppendSeals appends the checksums of the unsealed blocks that a Read has put in data. Each run of
// blocks is a range followed by a u32 for each block.
func (p *Plan) AppendSeals(b, data []byte, f *Faults) []byte {
	var runs []Range
	intact := p.Answer(data, f).Intact
	for i := range p.blocks {
		if p.blocks[i].unsealed && intact[i] {
			runs = appendBlock(runs, p.File, p.First+uint64(i))
		}
	}
	for _, r := range runs {
		b = AppendRange(b, r)
		for n := r.First; n < r.End; n++ {
			b = binary.BigEndian.AppendUint32(b, sumAt(0, p.slice(data, n, n+1)))
		}
	}
	return b
}

// Seal applies the first run in b, which comes from AppendSeals. Blocks that have been sealed or
// written since are left alone. It returns the file, whether that has changed, and the other runs.
func (t *Txn) Seal(b []byte) (file uint64, changed bool, rest []byte, err error) {
	r, b, err := DecodeRange(b)
	if err != nil || uint64(len(b)) < 4*r.Blocks() {
		return 0, false, nil, ErrBadMessage
	}
	var c chunk
	for n := r.First / ChunkBlocks; n < chunksTo(r.End); n++ {
		t.chunk(r.File, n, &c)
		mask := c.unsealed & maskOf(n, r.First, r.End)
		if mask == 0 {
			continue
		}
		for i := range eachBit(mask) {
			c.sums[i] = binary.BigEndian.Uint32(b[4*(n*ChunkBlocks+i-r.First):])
		}
		c.unsealed &^= mask
		t.putChunk(r.File, n, &c)
		changed = true
	}
	return r.File, changed, b[4*r.Blocks():], nil
}

// NoteLost marks as missing the unsealed blocks that their home object has lost, if t.Ops[from:]
// would extend the object over them. They would otherwise read as zeros, and be sealed as such.
func (t *Txn) NoteLost(s store.Store, from int) {
	var object, length uint64
	for _, op := range t.Ops[from:] {
		if _, pack := IsPack(op.object); pack || op.kind == opAllocate || op.kind == opRemove {
			continue
		}
		if op.object != object {
			n, err := s.ObjectLength(op.object)
			t.records.Fail(err)
			object, length = op.object, uint64(n)
		}
		var lost []Range
		r := Range{object, length / BlockBytes, op.off / BlockBytes}
		t.eachChunk(r, true, func(n uint64, c *chunk) bool {
			for i := range eachBit(c.unsealed & maskOf(n, r.First, r.End)) {
				if block := n*ChunkBlocks + i; block*BlockBytes+uint64(c.sums[i]) > length {
					lost = appendBlock(lost, object, block)
				}
			}
			return true
		})
		for _, r := range lost {
			t.lack(r)
		}
		if op.kind == opWrite {
			length = max(length, op.off+op.length)
		}
	}
}
