package content

import (
	"errors"
	"sync"

	"holdfast/internal/storage/store"
)

// Plan holds everything that is needed to read and verify a range of a file, so that the read needs
// no lock.
type Plan struct {
	Range
	blocks  []block
	places  []place
	patches []plannedPatch
}

var plans = sync.Pool{New: func() any { return new(Plan) }}

// Release allows the plan's memory to be reused. Calling it is optional.
func (p *Plan) Release() {
	clear(p.patches)
	plans.Put(p)
}

// block is the state of one block in a Plan.
type block struct {
	version  uint64 // 0 for a hole
	sum      uint32 // see chunk.sums
	unsealed bool
	missing  bool
}

type plannedPatch struct {
	block  uint64
	record []byte
}

// Plan returns the plan for reading r, which must be short. packed is File.Packed, or true if that
// is not known.
func (t *Txn) Plan(r Range, packed bool) *Plan {
	p := plans.Get().(*Plan)
	p.Range, p.places, p.patches = r, t.appendPlaces(p.places[:0], packed, r), p.patches[:0]
	p.blocks = append(p.blocks[:0], make([]block, r.Blocks())...)
	t.eachChunk(r, true, func(n uint64, c *chunk) bool {
		for i := range eachBit(c.data & maskOf(n, r.First, r.End)) {
			at := n*ChunkBlocks + i
			p.blocks[at-r.First] = block{version: c.versions[i], sum: c.sums[i], unsealed: c.unsealed>>i&1 != 0}
			if c.patched>>i&1 != 0 {
				p.patches = append(p.patches, plannedPatch{block: at})
			}
		}
		return true
	})
	for i := range p.patches {
		p.patches[i].record, _ = t.patchOf(r.File, p.patches[i].block)
	}
	if t.Missing > 0 {
		for _, e := range t.extents(prefixMissing, r) {
			for at := e.first; at < e.end; at++ {
				p.blocks[at-r.First].missing = true
			}
		}
	}
	return p
}

// Unsealed reports whether some of the blocks have no checksum.
func (p *Plan) Unsealed() bool {
	for i := range p.blocks {
		if p.blocks[i].unsealed {
			return true
		}
	}
	return false
}

// Stored returns the number of blocks that Read reads from the disk.
func (p *Plan) Stored() (blocks uint64) {
	for n := p.First; n < p.End; n++ {
		if p.stored(n) {
			blocks++
		}
	}
	return blocks
}

// PatchVersion returns the version of the patch of the plan's first block, or 0 if it has none.
func (p *Plan) PatchVersion() (version uint64) {
	if len(p.patches) > 0 && p.patches[0].block == p.First {
		version, _ = walkPatch(p.patches[0].record, func(int, []byte) {})
	}
	return version
}

// Source says where a read takes its data from.
type Source bool

const (
	// Cache allows a read to use the page cache.
	Cache Source = false
	// Disk makes a read bypass the page cache, so that it tests the disk.
	Disk Source = true
)

// Faults lists the blocks that a read could not deliver.
type Faults struct {
	// Damaged blocks failed their checksum or could not be read. Missing blocks have not been
	// received yet.
	Damaged, Missing []Range
	// Cause is the first error of the disk, if there was one.
	Cause error
}

// Any reports whether any block was not delivered.
func (f *Faults) Any() bool { return len(f.Damaged)+len(f.Missing) > 0 }

// First returns the first block that was not delivered. Any must be true.
func (f *Faults) First() uint64 {
	first := uint64(MaxBlocks)
	for _, all := range [...][]Range{f.Damaged, f.Missing} {
		if len(all) > 0 {
			first = min(first, all[0].First)
		}
	}
	return first
}

// Read fills buf, which has the length of the range, with the verified blocks without their
// patches. Holes and faulty blocks are zeroed. An error is a shortage of resources, not damage.
func (p *Plan) Read(s store.Store, from Source, buf []byte) (f Faults, err error) {
	for _, at := range p.places {
		for first := at.first; first < at.end; {
			end := first + 1
			for end < at.end && p.stored(end) == p.stored(first) {
				end++
			}
			if p.stored(first) {
				if err := p.readRun(s, from, place{first, end, at.object, at.off + (first-at.first)*BlockBytes}, buf, &f); err != nil {
					return f, err
				}
				first = end
				continue
			}
			clear(p.slice(buf, first, end))
			for ; first < end; first++ {
				if p.blocks[first-p.First].missing {
					f.Missing = appendBlock(f.Missing, p.File, first)
				}
			}
		}
	}
	return f, nil
}

// stored reports whether this replica should have a block on its disk.
func (p *Plan) stored(block uint64) bool {
	b := &p.blocks[block-p.First]
	return b.version != 0 && !b.missing
}

func (p *Plan) slice(buf []byte, first, end uint64) []byte {
	return buf[(first-p.First)*BlockBytes : (end-p.First)*BlockBytes]
}

// readRun reads and verifies stored blocks that are adjacent on disk.
func (p *Plan) readRun(s store.Store, from Source, at place, buf []byte, f *Faults) error {
	part := p.slice(buf, at.first, at.end)
	read := s.ReadObject
	if from == Disk {
		read = s.ReadObjectUncached
	}
	failure := read(at.object, int64(at.off), part[:min(uint64(len(part)), maxBytes-at.off)])
	length := int64(-1) // of the object, once it is needed
	if failure != nil && at.end-at.first > 1 && errors.Is(failure, store.ErrUnreadable) {
		// One bad sector must not condemn its neighbors.
		for i := range at.end - at.first {
			if err := p.readRun(s, from, place{at.first + i, at.first + i + 1, at.object, at.off + i*BlockBytes}, buf, f); err != nil {
				return err
			}
		}
		return nil
	}
	for n := at.first; n < at.end; n++ {
		b, data := &p.blocks[n-p.First], p.slice(buf, n, n+1)
		if b.unsealed && length < 0 && failure == nil {
			length, failure = s.ObjectLength(at.object)
		}
		switch {
		case failure != nil && !errors.Is(failure, store.ErrUnreadable):
			return failure
		case failure != nil:
			if f.Cause == nil {
				f.Cause = failure
			}
		case b.unsealed && at.off+(n-at.first)*BlockBytes+uint64(b.sum) <= uint64(length):
			clear(data[b.sum:])
			continue
		case !b.unsealed && sumAt(0, data) == b.sum:
			continue
		}
		clear(data)
		f.Damaged = appendBlock(f.Damaged, p.File, n)
	}
	return nil
}

// Patch lays the patches over the blocks that Read has put in buf.
func (p *Plan) Patch(buf []byte) {
	for _, patch := range p.patches {
		LayPatch(p.slice(buf, patch.block, patch.block+1), patch.record)
	}
}

// Seek returns the first block in [first, end) that is a hole if hole is true, or that holds data
// if it is false. It returns end if there is none. The blocks must lie within f.
func (t *Txn) Seek(f *File, first, end uint64, hole bool) uint64 {
	found := end
	switch {
	case f.Dense() && !hole:
		found = first
	case f.Dense():
	case hole:
		found = first
		fallthrough
	default:
		t.eachChunk(Range{f.ID, first, end}, false, func(n uint64, c *chunk) bool {
			for from, to := range eachRun(n, c.data&maskOf(n, first, end)) {
				if !hole {
					found = from
				}
				if !hole || from > found {
					return false
				}
				found = to
			}
			return true
		})
	}
	return found
}

// Written returns the first ranges in r whose blocks were written after the index since. Each range
// has at most most blocks, which must be a multiple of ChunkBlocks. next is the block from which to
// continue, or r.End. The work of one call is bounded.
func (t *Txn) Written(r Range, since, most uint64) (found []Range, next uint64) {
	const chunksPerCall = 256
	next, seen := r.End, 0
	t.eachChunk(r, true, func(n uint64, c *chunk) bool {
		for i := range eachBit(c.data & maskOf(n, r.First, r.End)) {
			switch block := n*ChunkBlocks + i; {
			case c.versions[i] <= since:
			case block%most == 0:
				found = append(found, Range{r.File, block, block + 1})
			default:
				found = appendBlock(found, r.File, block)
			}
		}
		seen++
		if seen == chunksPerCall {
			next = min((n+1)*ChunkBlocks, r.End)
		}
		return seen < chunksPerCall
	})
	return found, next
}

// DataOf returns the blocks of the chunk record with the given key, from the first that holds data
// to the last, and false for any other record. If unsealedOnly is set, it also returns false for a
// chunk whose blocks all have checksums.
func DataOf(key, value []byte, unsealedOnly bool) (Range, bool) {
	var c chunk
	if len(key) != keyBytes || key[0] != PrefixChunk {
		return Range{}, false
	}
	file, n, _ := splitKey(key)
	if _, ok := c.decodeMasks(value); !ok {
		c.data = 1 // the Plan will report the record
	} else if unsealedOnly && c.unsealed == 0 {
		return Range{}, false
	}
	r := Range{File: file, First: MaxBlocks}
	for first, end := range eachRun(n, c.data) {
		r.First = min(r.First, first)
		r.End = end
	}
	return r, true
}
