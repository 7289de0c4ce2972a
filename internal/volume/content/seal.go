package content

import (
	"encoding/binary"

	"holdfast/internal/storage/store"
)

// Adopt records that the home object of file holds data in [from, to), without reading it. The
// calls for a file must be in order, and file.Size must be set.
func (t *Txn) Adopt(file *File, from, to uint64) {
	to = min(to, file.Size)
	if from >= to {
		return
	}

	first := from / BlockBytes
	end := BlocksTo(to)
	var record chunk
	for chunkNum := first / ChunkBlocks; chunkNum < chunksTo(end); chunkNum++ {
		record.dataMask = 0
		record.unsealedMask = 0
		if chunkNum == first/ChunkBlocks && file.Blocks > 0 {
			// Only the first chunk can have blocks from an earlier call.
			t.loadChunk(file.ID, chunkNum, &record)
		}

		mask := maskOf(chunkNum, first, end)
		file.Blocks += countBlocks(mask &^ record.dataMask)
		record.dataMask |= mask
		record.unsealedMask |= mask
		for i := range eachBit(mask) {
			// An unsealed block has its length in place of a checksum.
			block := chunkNum*ChunkBlocks + i
			record.sums[i] = uint32(min(BlockBytes, file.Size-block*BlockBytes))
			record.versions[i] = t.index
		}
		t.putChunk(file.ID, chunkNum, &record)
	}
}

// AppendSeals appends the checksums of the unsealed blocks that a Read has put in data. Each run of
// blocks is a range followed by a u32 for each block.
func (p *Plan) AppendSeals(seals, data []byte, faults *Faults) []byte {
	return p.appendSeals(seals, faults, func(block uint64) uint32 { return sumAt(0, p.slice(data, block, block+1)) })
}

// appendSeals is like AppendSeals, and calls sum for the checksum of a block.
func (p *Plan) appendSeals(seals []byte, faults *Faults, sum func(block uint64) uint32) []byte {
	var runs []Range
	intact := p.Answer(nil /* data */, faults).Intact
	for i := range p.blocks {
		if p.blocks[i].unsealed && intact[i] {
			runs = appendBlock(runs, p.File, p.First+uint64(i))
		}
	}

	for _, span := range runs {
		seals = AppendRange(seals, span)
		for block := span.First; block < span.End; block++ {
			seals = binary.BigEndian.AppendUint32(seals, sum(block))
		}
	}
	return seals
}

// Seal applies the first run in seals, which comes from AppendSeals. Blocks that have been sealed
// or written since are left alone. It returns the file, whether that has changed, and the other
// runs.
func (t *Txn) Seal(seals []byte) (file uint64, changed bool, rest []byte, err error) {
	span, sums, err := DecodeRange(seals)
	if err != nil || uint64(len(sums)) < sumBytes*span.Blocks() {
		return 0, false, nil, ErrBadMessage
	}

	var record chunk
	for chunkNum := span.First / ChunkBlocks; chunkNum < chunksTo(span.End); chunkNum++ {
		t.loadChunk(span.File, chunkNum, &record)
		mask := record.unsealedMask & maskOf(chunkNum, span.First, span.End)
		if mask == 0 {
			continue
		}

		for i := range eachBit(mask) {
			block := chunkNum*ChunkBlocks + i
			record.sums[i] = binary.BigEndian.Uint32(sums[sumBytes*(block-span.First):])
		}
		record.unsealedMask &^= mask
		t.putChunk(span.File, chunkNum, &record)
		changed = true
	}
	return span.File, changed, sums[sumBytes*span.Blocks():], nil
}

// NoteLost marks as missing the unsealed blocks that their home object has lost, if t.Ops[firstOp:]
// would extend the object over them. An unsealed block has no checksum, so its loss shows only
// while the object is too short to hold it. Afterward it would read as zeros, and be sealed as
// such. It reports whether there are such blocks.
//
// The objects may lack the changes of earlier entries. None of those has written or removed a block
// that is still unsealed, and each has noted the losses that it will hide.
func (t *Txn) NoteLost(objects store.Store, firstOp int) (found bool) {
	var object, length uint64
	for _, op := range t.Ops[firstOp:] {
		// Adopted blocks are never in packs.
		_, isPack := IsPack(op.object)
		neverExtends := op.kind == opAllocate || op.kind == opRemove
		if isPack || neverExtends {
			continue
		}

		if op.object != object {
			lengthOnDisk, err := objects.ObjectLength(op.object)
			t.records.Fail(err) // A nil error has no effect.
			object = op.object
			length = uint64(lengthOnDisk)
		}

		for _, lost := range t.lostBlocks(object, length, op.off/BlockBytes) {
			t.markMissing(lost)
			found = true
		}
		if op.kind == opWrite {
			// The Ops have not run yet, so the later ones will find the object this long.
			length = max(length, op.off+op.length)
		}
	}
	return found
}

// lostBlocks returns the unsealed blocks of a file, before the block end, whose bytes reach beyond
// the length of its home object.
func (t *Txn) lostBlocks(file, objectLength, end uint64) (lost []Range) {
	span := Range{File: file, First: objectLength / BlockBytes, End: end}
	t.eachChunk(span, true /* whole */, func(chunkNum uint64, record *chunk) bool {
		for i := range eachBit(record.unsealedMask & maskOf(chunkNum, span.First, span.End)) {
			block := chunkNum*ChunkBlocks + i
			adoptedBytes := uint64(record.sums[i])
			if block*BlockBytes+adoptedBytes > objectLength {
				lost = appendBlock(lost, file, block)
			}
		}
		return true
	})
	return lost
}
