package content

import (
	"errors"
	"math/bits"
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

var planPool = sync.Pool{New: func() any { return new(Plan) }}

// Release allows the plan's memory to be reused. Calling it is optional.
func (p *Plan) Release() {
	clear(p.patches) // The pool must not keep their records alive.
	planPool.Put(p)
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

// Plan returns the plan for reading span, which must be short.
func (t *Txn) Plan(span Range) *Plan {
	plan := planPool.Get().(*Plan)
	plan.Range = span
	plan.places = t.appendPlaces(plan.places[:0], span)
	plan.patches = plan.patches[:0]
	plan.blocks = append(plan.blocks[:0], make([]block, span.Blocks())...)

	t.eachChunk(span, true /* whole */, func(chunkNum uint64, record *chunk) bool {
		for i := range eachBit(record.dataMask & maskOf(chunkNum, span.First, span.End)) {
			blockNum := chunkNum*ChunkBlocks + i
			plan.blocks[blockNum-span.First] = block{
				version:  record.versions[i],
				sum:      record.sums[i],
				unsealed: hasBit(record.unsealedMask, i),
			}
			if hasBit(record.patchedMask, i) {
				plan.patches = append(plan.patches, plannedPatch{block: blockNum})
			}
		}
		return true
	})

	for i := range plan.patches {
		plan.patches[i].record, _ = t.patchOf(span.File, plan.patches[i].block)
	}

	if t.Missing > 0 {
		for _, missing := range t.extents(prefixMissing, span) {
			for blockNum := missing.first; blockNum < missing.end; blockNum++ {
				plan.blocks[blockNum-span.First].missing = true
			}
		}
	}
	return plan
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

// NewestVersion returns the index of the last entry that wrote one of the blocks, or 0 if they are
// all holes.
func (p *Plan) NewestVersion() (index uint64) {
	for i := range p.blocks {
		index = max(index, p.blocks[i].version)
	}
	return index
}

// StoredBlocks returns the number of blocks that Read reads from the disk.
func (p *Plan) StoredBlocks() (blocks uint64) {
	for block := p.First; block < p.End; block++ {
		if p.isStored(block) {
			blocks++
		}
	}
	return blocks
}

// PatchVersion returns the version of the patch of the plan's first block, or 0 if it has none.
func (p *Plan) PatchVersion() (version uint64) {
	if len(p.patches) > 0 && p.patches[0].block == p.First {
		version, _ = patchVersion(p.patches[0].record)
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
// patches. Holes and faulty blocks are zeroed. An error is a shortage of resources or
// store.ErrNotWritten, not damage.
func (p *Plan) Read(objects store.Store, from Source, buf []byte) (faults Faults, err error) {
	for _, where := range p.places {
		for first := where.first; first < where.end; {
			// In a run, either all blocks are stored or none is.
			stored := p.isStored(first)
			end := first + 1
			for end < where.end && p.isStored(end) == stored {
				end++
			}

			if stored {
				if err := p.readRun(objects, from, where.part(first, end), buf, &faults); err != nil {
					return faults, err
				}
			} else {
				p.zeroRun(first, end, buf, &faults)
			}
			first = end
		}
	}
	return faults, nil
}

// zeroRun zeroes blocks that are not stored, and notes those that are missing rather than holes.
func (p *Plan) zeroRun(first, end uint64, buf []byte, faults *Faults) {
	clear(p.slice(buf, first, end))
	for block := first; block < end; block++ {
		if p.blocks[block-p.First].missing {
			faults.Missing = appendBlock(faults.Missing, p.File, block)
		}
	}
}

// isStored reports whether this replica should have a block on its disk: it is no hole and not
// missing.
func (p *Plan) isStored(block uint64) bool {
	b := &p.blocks[block-p.First]
	return b.version != 0 && !b.missing
}

// slice returns the blocks [first, end) within buf, which holds the plan's range.
func (p *Plan) slice(buf []byte, first, end uint64) []byte {
	return buf[(first-p.First)*BlockBytes : (end-p.First)*BlockBytes]
}

// readRun reads and verifies stored blocks that are adjacent on disk.
func (p *Plan) readRun(objects store.Store, from Source, run place, buf []byte, faults *Faults) error {
	read := objects.ReadObject
	if from == Disk {
		read = objects.ReadObjectUncached
	}

	// The last block of the largest file ends beyond the largest object.
	part := p.slice(buf, run.first, run.end)
	part = part[:min(uint64(len(part)), maxObjectBytes-run.off)]
	readErr := read(run.object, int64(run.off), part)
	severalBlocks := run.end-run.first > 1
	if severalBlocks && errors.Is(readErr, store.ErrUnreadable) {
		// One bad sector must not condemn its neighbors.
		for block := run.first; block < run.end; block++ {
			if err := p.readRun(objects, from, run.part(block, block+1), buf, faults); err != nil {
				return err
			}
		}
		return nil
	}

	const unknown = -1
	objectLength := int64(unknown)
	for block := run.first; block < run.end; block++ {
		want := &p.blocks[block-p.First]
		needsLength := want.unsealed && objectLength == unknown
		if needsLength && readErr == nil {
			objectLength, readErr = objects.ObjectLength(run.object)
		}
		shortOfResources := readErr != nil && !errors.Is(readErr, store.ErrUnreadable)
		if shortOfResources {
			return readErr
		}

		data := p.slice(buf, block, block+1)
		intact := false
		switch {
		case readErr != nil:
			if faults.Cause == nil {
				faults.Cause = readErr
			}
		case want.unsealed:
			// Without a checksum, all that can be checked is that the object still has the bytes.
			adoptedBytes := uint64(want.sum)
			intact = run.offsetOf(block)+adoptedBytes <= uint64(objectLength)
			if intact {
				clear(data[adoptedBytes:]) // The rest was not part of the file when it was adopted.
			}
		default:
			intact = sumAt(0, data) == want.sum
		}

		if !intact {
			clear(data)
			faults.Damaged = appendBlock(faults.Damaged, p.File, block)
		}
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
// if it is false. It returns end if there is none. The blocks must lie within file.
func (t *Txn) Seek(file *File, first, end uint64, hole bool) uint64 {
	span := Range{File: file.ID, First: first, End: end}
	switch {
	case file.Dense() && hole:
		return end
	case file.Dense():
		return first
	case hole:
		return t.firstHole(span)
	default:
		return t.firstData(span)
	}
}

// firstHole returns the first block of span that is a hole, or span.End.
func (t *Txn) firstHole(span Range) uint64 {
	dataEnd := span.First
	t.eachChunk(span, false /* whole */, func(chunkNum uint64, record *chunk) bool {
		for first, end := range eachRun(chunkNum, record.dataMask&maskOf(chunkNum, span.First, span.End)) {
			if first > dataEnd {
				return false
			}
			dataEnd = end
		}
		return true
	})
	return dataEnd
}

// firstData returns the first block of span that holds data, or span.End.
func (t *Txn) firstData(span Range) uint64 {
	found := span.End
	t.eachChunk(span, false /* whole */, func(chunkNum uint64, record *chunk) bool {
		data := record.dataMask & maskOf(chunkNum, span.First, span.End)
		if data == 0 {
			return true
		}
		found = chunkNum*ChunkBlocks + uint64(bits.TrailingZeros64(data))
		return false
	})
	return found
}

// WrittenRanges returns the first ranges in span whose blocks were written after the index since.
// Each range has at most maxBlocks blocks, which must be a multiple of ChunkBlocks. next is the
// block from which to continue, or span.End. The work of one call is bounded.
func (t *Txn) WrittenRanges(span Range, since, maxBlocks uint64) (found []Range, next uint64) {
	const chunksPerCall = 256

	next = span.End
	seen := 0
	t.eachChunk(span, true /* whole */, func(chunkNum uint64, record *chunk) bool {
		for i := range eachBit(record.dataMask & maskOf(chunkNum, span.First, span.End)) {
			if record.versions[i] <= since {
				continue
			}

			// A new range starts at each multiple of maxBlocks, so that none gets longer.
			block := chunkNum*ChunkBlocks + i
			if block%maxBlocks == 0 {
				found = append(found, Range{File: span.File, First: block, End: block + 1})
			} else {
				found = appendBlock(found, span.File, block)
			}
		}

		seen++
		if seen == chunksPerCall {
			next = min((chunkNum+1)*ChunkBlocks, span.End)
		}
		return seen < chunksPerCall
	})
	return found, next
}

// DataOf returns the blocks of the chunk record with the given key, from the first that holds data
// to the last, and false for any other record. If unsealedOnly is set, it also returns false for a
// chunk whose blocks all have checksums.
func DataOf(key, value []byte, unsealedOnly bool) (Range, bool) {
	if len(key) != keyBytes || key[0] != PrefixChunk {
		return Range{}, false
	}

	file, chunkNum, _ := splitKey(key) // the length has been checked
	var record chunk
	if _, ok := record.decodeMasks(value); !ok {
		// The caller gets one block to read, so that its Plan reports the invalid record.
		record.dataMask = 1
	} else if unsealedOnly && record.unsealedMask == 0 {
		return Range{}, false
	}

	span := Range{File: file, First: MaxBlocks}
	for first, end := range eachRun(chunkNum, record.dataMask) {
		span.First = min(span.First, first)
		span.End = end
	}
	return span, true
}
