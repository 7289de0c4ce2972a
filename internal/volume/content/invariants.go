package content

import (
	"slices"

	"holdfast/internal/base/invariants"
	"holdfast/internal/storage/store"
)

// AssertEntry asserts the invariants of Txn for the changes of a log entry. It compares them only
// with each other, because an assertion must not read the store.
func (t *Txn) AssertEntry() {
	if t.Err() != nil {
		return
	}

	var changes store.Batch
	t.Publish(&changes)
	changed := t.assertChunks(changes.Ops)
	assertPatches(changes.Ops, changed)
	assertExtents(changes.Ops)
	t.assertChecksums(changed)

	// opShare only links a pack into the store, and leaves its bytes alone.
	for _, op := range t.Ops {
		if pack, ok := IsPack(op.object); ok && op.kind != opShare && t.logHolds(pack) {
			invariants.Failf("content: entry %d changes pack %x, which the log holds", t.index, pack)
		}
	}
}

// blockID identifies a block of a file.
type blockID struct{ file, block uint64 }

// changedChunks holds the chunks that an entry has stored, each under its first block.
type changedChunks map[blockID]*chunk

// of returns the chunk of a block, or nil, and the block's number within it.
func (c changedChunks) of(file, block uint64) (record *chunk, i uint64) {
	i = block % ChunkBlocks
	return c[blockID{file, block - i}], i
}

// assertChunks asserts that each chunk that the entry stores is valid and has the entry's index as
// its version. It returns those chunks.
func (t *Txn) assertChunks(changes []store.Op) changedChunks {
	changed := changedChunks{}
	for _, change := range changes {
		if change.Kind != store.OpSet || change.Key[0] != PrefixChunk {
			continue
		}

		file, chunkNum, err := splitKey(change.Key)
		record := new(chunk)
		valid := record.decode(change.Value)
		if err != nil || !valid || record.version != t.index {
			invariants.Failf("content: entry %d stores the invalid chunk %x: %x", t.index, change.Key, change.Value)
		}
		changed[blockID{file, chunkNum * ChunkBlocks}] = record
	}
	return changed
}

// assertPatches asserts that the chunks agree with each patch that the entry stores or deletes.
func assertPatches(changes []store.Op, changed changedChunks) {
	for _, change := range changes {
		if change.Kind == store.OpDeleteRange || change.Key[0] != PrefixPatch {
			continue
		}
		file, block, err := splitKey(change.Key)
		if err != nil {
			continue // the deletion of a range has met a damaged key
		}

		record, i := changed.of(file, block)
		marked := record != nil && hasBit(record.patchedMask, i)
		if stored := change.Kind == store.OpSet; stored != marked {
			invariants.Failf("content: block %d of file %d has a patch: %t, but its chunk says %t",
				block, file, stored, marked)
		}
	}
}

// assertExtents asserts that the extents that the entry stores are valid and do not overlap.
// changes must be sorted by key.
func assertExtents(changes []store.Op) {
	for _, prefix := range [...]byte{PrefixAllocated, prefixPlaced, prefixMissing, prefixLive} {
		var previous Range
		for _, change := range changes {
			if change.Kind != store.OpSet || change.Key[0] != prefix {
				continue
			}

			id, stored, err := decodeExtent(change.Key, change.Value)
			if err != nil {
				invariants.Failf("content: an entry stores an invalid extent: %v", err)
			}
			span := Range{File: id, First: stored.first, End: stored.end}
			if span.File == previous.File && span.First < previous.End {
				invariants.Failf("content: the extents %v and %v overlap in map %q", previous, span, prefix)
			}
			previous = span
		}
	}
}

// assertChecksums verifies the whole blocks that the entry writes to home objects. Only the last
// change of a block must match, so it goes backward, until an Op may have dropped or moved blocks.
func (t *Txn) assertChecksums(changed changedChunks) {
	changedLater := map[blockID]bool{}
	for _, op := range slices.Backward(t.Ops) {
		_, inPack := IsPack(op.object)
		onlyWrites := op.kind == opWrite || op.kind == opZero
		if inPack || !onlyWrites {
			return
		}

		for block := op.off / BlockBytes; block < BlocksTo(op.off+op.length); block++ {
			id := blockID{op.object, block}
			start := block * BlockBytes
			whole := start >= op.off && start+BlockBytes <= op.off+uint64(len(op.data))
			if whole && !changedLater[id] {
				changed.assertChecksum(id, op.data[start-op.off:][:BlockBytes])
			}
			changedLater[id] = true
		}
	}
}

func (c changedChunks) assertChecksum(id blockID, data []byte) {
	record, i := c.of(id.file, id.block)
	if record == nil || !hasBit(record.dataMask, i) || record.sums[i] != sumAt(0, data) {
		invariants.Failf("content: block %d of file %d is written without its checksum", id.block, id.file)
	}
}
