package content

import (
	"bytes"
	"encoding/binary"
)

// patch holds the bytes that replace parts of a block.
type patch struct {
	version uint64 // index of the last entry that changed it
	data    [BlockBytes]byte
	covered [BlockBytes]byte // 1 for each byte of data that is part of the patch
}

// put adds data at an offset in the block to the patch.
func (p *patch) put(at int, data []byte) {
	copy(p.data[at:], data)
	for i := range data {
		p.covered[at+i] = 1
	}
}

// covers reports whether the patch replaces all of the first size bytes of its block.
func (p *patch) covers(size uint64) bool { return bytes.IndexByte(p.covered[:size], 0) < 0 }

// encode returns the record: the version (u64), then for each run of bytes its offset (u16), its
// length (u16) and the bytes.
func (p *patch) encode() []byte {
	record := binary.BigEndian.AppendUint64(nil, p.version)
	for off := 0; ; {
		skip := bytes.IndexByte(p.covered[off:], 1)
		if skip < 0 {
			return record
		}
		off += skip

		length := bytes.IndexByte(p.covered[off:], 0)
		if length < 0 {
			length = BlockBytes - off
		}

		record = binary.BigEndian.AppendUint16(record, uint16(off))
		record = binary.BigEndian.AppendUint16(record, uint16(length))
		record = append(record, p.data[off:off+length]...)
		off += length
	}
}

// walkPatch calls fn for each run of bytes in a record, and reports whether the record is valid.
func walkPatch(record []byte, fn func(at int, data []byte)) (version uint64, ok bool) {
	const (
		versionBytes   = 8
		runHeaderBytes = 4
	)
	if len(record) <= versionBytes {
		return 0, false
	}

	version = binary.BigEndian.Uint64(record)
	rest := record[versionBytes:]
	for len(rest) >= runHeaderBytes {
		off := int(binary.BigEndian.Uint16(rest))
		length := int(binary.BigEndian.Uint16(rest[2:]))
		rest = rest[runHeaderBytes:]
		if length == 0 || off+length > BlockBytes || length > len(rest) {
			return 0, false
		}

		fn(off, rest[:length])
		rest = rest[length:]
	}
	return version, len(rest) == 0
}

// patchVersion returns the version in the record of a patch, and whether the record is valid.
func patchVersion(record []byte) (version uint64, ok bool) {
	return walkPatch(record, func(int, []byte) {})
}

// patchOf returns the record and the version of a patch that must exist.
func (t *Txn) patchOf(file, block uint64) (record []byte, version uint64) {
	key := Key(PrefixPatch, file, block)
	record = t.records.Get(key)
	version, ok := patchVersion(record)
	if !ok {
		t.records.Fail(corrupt("patch", key))
	}
	return record, version
}

// patch replaces part of a block that holds data. size is the size of the file afterwards.
func (t *Txn) patch(file *File, off uint64, data []byte, size uint64) {
	block := off / BlockBytes
	chunkNum := block / ChunkBlocks
	bit := uint64(1) << (block % ChunkBlocks)
	var record chunk
	t.loadChunk(file.ID, chunkNum, &record)

	merged := &patch{version: t.index}
	if record.patchedMask&bit != 0 {
		earlier, _ := t.patchOf(file.ID, block)
		walkPatch(earlier, merged.put)
	}
	merged.put(int(off%BlockBytes), data)

	bytesInFile := min(BlockBytes, size-block*BlockBytes)
	if merged.covers(bytesInFile) {
		// Nothing of the old block is left, so the new checksum is known.
		t.replaceBlock(file, block, 0 /* offInBlock */, merged.data[:bytesInFile])
		return
	}

	record.patchedMask |= bit
	t.putChunk(file.ID, chunkNum, &record)
	t.records.Set(Key(PrefixPatch, file.ID, block), merged.encode())
	t.Patched = true
}

// dropPatches deletes the patches of the blocks of record that mask selects.
func (t *Txn) dropPatches(file, chunkNum uint64, record *chunk, mask uint64) {
	for i := range eachBit(record.patchedMask & mask) {
		t.records.Delete(Key(PrefixPatch, file, chunkNum*ChunkBlocks+i))
	}
	record.patchedMask &^= mask
}

// Patch identifies one state of the patch of a block.
type Patch struct{ File, Block, Version uint64 }

// Patches returns up to limit patches that follow the given one in order of file and block.
func (t *Txn) Patches(after Patch, limit int) (found []Patch) {
	t.records.Scan(Key(PrefixPatch, after.File, after.Block+1), []byte{PrefixPatch + 1}, func(key, value []byte) bool {
		file, block, err := splitKey(key)
		version, ok := patchVersion(value)
		if err != nil || !ok {
			t.records.Fail(corrupt("patch", key))
			return false
		}

		found = append(found, Patch{File: file, Block: block, Version: version})
		return len(found) < limit
	})
	return found
}

// Fold replaces a block and its patch by data, in which the leader has merged the two. seen is the
// patch that the leader read. If that has changed since, Fold does nothing and returns false.
func (t *Txn) Fold(file *File, seen Patch, data []byte) bool {
	record := t.records.Get(Key(PrefixPatch, seen.File, seen.Block))
	if version, ok := patchVersion(record); !ok || version != seen.Version {
		return false
	}

	bytesInFile := min(BlockBytes, file.Size-seen.Block*BlockBytes)
	t.replaceBlock(file, seen.Block, 0 /* offInBlock */, data[:bytesInFile])
	return true
}

// AddPatch adds data at the offset at to the encoded patch in record, which may be nil. It returns
// the merged patch, or the whole block instead if the patch would cover it. It is for patches of
// shared blocks, which the caller stores.
func AddPatch(record []byte, at uint64, data []byte) (merged, block []byte) {
	p := new(patch)
	walkPatch(record, p.put)
	p.put(int(at), data)
	if p.covers(BlockBytes) {
		return nil, p.data[:]
	}
	return p.encode(), nil
}

// LayPatch copies the bytes of a patch into a block.
func LayPatch(block, record []byte) {
	walkPatch(record, func(at int, data []byte) { copy(block[at:], data) })
}
