package content

import "fmt"

// maxChunks is the number of chunks in the largest file.
const maxChunks = MaxBlocks / ChunkBlocks

// Scanner is a store or a snapshot of its metadata.
type Scanner interface {
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}

// Changes describes how the chunk records of a file differ from those at the index since. It calls
// set for each record that has changed, and gone for each range of keys without records. The
// arguments of gone are the start and the end of that range.
func Changes(records Scanner, file, since uint64, set, gone func(key, value []byte) error) error {
	// At the index 0 there were no records, so none can be gone.
	reportsGaps := since > 0

	var stopErr error
	var record chunk
	next := uint64(0)
	err := records.Scan(Key(PrefixChunk, file, 0), Key(PrefixChunk, file+1, 0), func(key, value []byte) bool {
		_, chunkNum, err := splitKey(key)
		_, ok := record.decodeMasks(value)
		if err != nil || !ok {
			stopErr = corrupt("chunk", key)
			return false
		}

		if reportsGaps && next < chunkNum {
			stopErr = gone(Key(PrefixChunk, file, next), key)
			if stopErr != nil {
				return false
			}
		}

		next = chunkNum + 1
		if record.version > since {
			stopErr = set(key, value)
		}
		return stopErr == nil
	})
	if stopErr != nil {
		return stopErr
	}
	if err != nil {
		return err
	}
	if !reportsGaps {
		return nil
	}

	// No chunk exists after the last one that was scanned.
	return gone(Key(PrefixChunk, file, next), Key(PrefixChunk, file+1, 0))
}

// Install stores a chunk record of another replica. The blocks that have changed become missing.
// owner is the file that the record belongs to, as the other replica has it.
func (t *Txn) Install(owner *File, key, value []byte) {
	file, chunkNum, err := splitKey(key)
	var old, record chunk
	valid := record.decode(value)
	if err != nil || chunkNum >= maxChunks || !valid {
		t.records.Fail(corrupt("chunk", key))
		return
	}

	// A block has changed if it was a hole, or had another version.
	t.loadChunk(file, chunkNum, &old)
	changed := record.dataMask &^ old.dataMask
	for i := range eachBit(record.dataMask & old.dataMask) {
		if record.versions[i] != old.versions[i] {
			changed |= 1 << i
		}
	}

	// These blocks have become holes.
	for first, end := range eachRun(chunkNum, old.dataMask&^record.dataMask) {
		t.free(Range{File: file, First: first, End: end})
	}

	// Small files get their places now, so that they lie in order however their data arrives. A
	// reservation needs a home object, and so does a block whose loss no checksum would show.
	isSmall := BlocksTo(owner.Size) <= maxInstalledBlocks
	bundled := t.Bundles && isSmall && owner.Unwritten == 0 && record.unsealedMask == 0

	for first, end := range eachRun(chunkNum, changed) {
		span := Range{File: file, First: first, End: end}
		atHome := countBlocks(old.dataMask & maskOf(chunkNum, first, end))
		if atHome > 0 {
			// The new blocks must go elsewhere, because the log may hold the old ones' pack.
			placed := t.unplace(span)
			atHome -= totalBlocks(placed)
		}
		if bundled && atHome == 0 {
			t.placeBuf = t.placeInBundle(t.placeBuf[:0], span)
		}
		t.markMissing(span)
	}
	t.records.Set(key, value)
}

// Uninstall deletes the chunk records in [lo, hi), which another replica does not have, and frees
// their blocks. The keys must come from Changes.
func (t *Txn) Uninstall(lo, hi []byte) {
	file, first, loErr := splitKey(lo)
	hiFile, end, hiErr := splitKey(hi)
	if hiFile != file {
		// The range reaches to the end of the file.
		end = maxChunks
	}

	inBounds := first <= end && end <= maxChunks
	if loErr != nil || hiErr != nil || !inBounds {
		t.records.Fail(corrupt("range of chunks", lo))
		return
	}

	// Changes reports every gap between chunks, so there may be nothing to delete.
	span := Range{File: file, First: first * ChunkBlocks, End: end * ChunkBlocks}
	hasChunks := false
	t.eachChunk(span, false /* whole */, func(uint64, *chunk) bool {
		hasChunks = true
		return false
	})
	if hasChunks {
		t.records.DeleteRange(lo, Key(PrefixChunk, file, end))
		t.free(span)
	}
}

// free frees this replica's space for span, which has become a hole.
func (t *Txn) free(span Range) {
	t.ClearMissing(span) // A hole need not be fetched.
	t.unplace(span)
	if span.End == MaxBlocks {
		t.Ops = append(t.Ops, Op{kind: opShorten, object: span.File, off: min(span.First*BlockBytes, maxObjectBytes)})
	} else {
		t.opBlocks(opPunch, span)
	}
}

// Discard deletes all records of a file and frees its blocks. Unlike Remove, it does not rely on
// the inode, so it also works for a file that is partly installed.
func (t *Txn) Discard(file uint64) {
	for _, prefix := range [...]byte{PrefixChunk, PrefixAllocated, PrefixPatch} {
		t.records.DeleteRange(Key(prefix, file, 0), Key(prefix, file+1, 0))
	}

	all := Range{File: file, First: 0, End: MaxBlocks}
	t.ClearMissing(all) // The blocks need no longer be fetched.
	t.unplace(all)
	t.Ops = append(t.Ops, Op{kind: opRemove, object: file})
}

// Reserve reserves the host's space for the allocated ranges of a file.
func (t *Txn) Reserve(file uint64) {
	for _, allocated := range t.extents(PrefixAllocated, Range{File: file, First: 0, End: MaxBlocks}) {
		t.reserve(Range{File: file, First: allocated.first, End: allocated.end})
	}
}

// Unreserve frees the host's space for the allocated blocks of a file that hold no data.
func (t *Txn) Unreserve(file uint64) {
	for _, allocated := range t.extents(PrefixAllocated, Range{File: file, First: 0, End: MaxBlocks}) {
		for _, hole := range t.holes(Range{File: file, First: allocated.first, End: allocated.end}) {
			t.opBlocks(opPunch, hole)
		}
	}
}

// Trim frees whatever the home object of a file holds in the file's holes, and then reserves the
// allocated ranges.
func (t *Txn) Trim(file *File) {
	end := BlocksTo(file.Size)
	if !file.Dense() {
		for _, hole := range t.holes(Range{File: file.ID, First: 0, End: end}) {
			t.opBlocks(opPunch, hole)
		}
	}

	t.Ops = append(t.Ops, Op{kind: opShorten, object: file.ID, off: min(end*BlockBytes, maxObjectBytes)})
	if file.Unwritten > 0 {
		t.Reserve(file.ID)
	}
}

// Check verifies that the records of a file agree with each other and with its fields. It returns
// their number.
func (t *Txn) Check(file *File) (records uint64, err error) {
	end := BlocksTo(file.Size)
	bad := func(what string) (uint64, error) {
		return 0, fmt.Errorf("%w: file %d has %s", ErrCorrupt, file.ID, what)
	}

	var dataBlocks uint64
	var patched []uint64
	impossible := false
	span := Range{File: file.ID, First: 0, End: MaxBlocks}
	t.eachChunk(span, true /* whole */, func(chunkNum uint64, record *chunk) bool {
		records++
		dataBlocks += countBlocks(record.dataMask)
		beyondEnd := record.dataMask&^maskOf(chunkNum, 0, end) != 0
		fromFuture := record.version > t.index
		if beyondEnd || fromFuture {
			impossible = true
		}
		for i := range eachBit(record.patchedMask) {
			patched = append(patched, chunkNum*ChunkBlocks+i)
		}
		return true
	})
	if impossible {
		return bad("blocks beyond its end, or from the future")
	}

	// A patch that is absent or invalid fails the Txn.
	for _, block := range patched {
		t.patchOf(file.ID, block)
		records++
	}

	var unwritten, previousEnd uint64
	for _, allocated := range t.overlapping(nil /* buf */, PrefixAllocated, Range{
		File:  file.ID,
		First: 0,
		End:   MaxBlocks,
	}) {
		misplaced := allocated.first < previousEnd || allocated.end > end
		if misplaced || allocated.pack != 0 || file.Unwritten == 0 {
			return bad("invalid allocated ranges")
		}
		for _, hole := range t.holes(Range{File: file.ID, First: allocated.first, End: allocated.end}) {
			unwritten += hole.Blocks()
		}
		records++
		previousEnd = allocated.end
	}

	if err := t.Err(); err != nil {
		return 0, err
	}
	if unwritten != file.Unwritten || dataBlocks+unwritten != file.Blocks {
		return bad("another number of blocks than its inode says")
	}
	return records, nil
}
