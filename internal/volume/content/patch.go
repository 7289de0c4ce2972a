package content

import (
	"bytes"
	"encoding/binary"
)

// patch holds the bytes that replace parts of a block.
type patch struct {
	version uint64 // index of the last entry that changed it
	data    [BlockBytes]byte
	set     [BlockBytes]byte // 1 for each byte of data that is part of the patch
}

func (p *patch) put(at int, data []byte) {
	copy(p.data[at:], data)
	for i := range data {
		p.set[at+i] = 1
	}
}

// encode returns the record: the version (u64), then for each run of bytes its offset (u16), its
// length (u16) and the bytes.
func (p *patch) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, p.version)
	for at := 0; ; {
		skip := bytes.IndexByte(p.set[at:], 1)
		if skip < 0 {
			return b
		}
		at += skip
		n := bytes.IndexByte(p.set[at:], 0)
		if n < 0 {
			n = BlockBytes - at
		}
		b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, uint16(at)), uint16(n))
		b = append(b, p.data[at:at+n]...)
		at += n
	}
}

// walkPatch calls fn for each run of bytes in a record, and reports whether the record is valid.
func walkPatch(b []byte, fn func(at int, data []byte)) (version uint64, ok bool) {
	if len(b) <= 8 {
		return 0, false
	}
	version = binary.BigEndian.Uint64(b)
	b = b[8:]
	for len(b) >= 4 {
		at, n := int(binary.BigEndian.Uint16(b)), int(binary.BigEndian.Uint16(b[2:]))
		if n == 0 || at+n > BlockBytes || n > len(b)-4 {
			return 0, false
		}
		fn(at, b[4:4+n])
		b = b[4+n:]
	}
	return version, len(b) == 0
}

// patchOf returns the record and the version of a patch that must exist.
func (t *Txn) patchOf(file, block uint64) (record []byte, version uint64) {
	key := Key(PrefixPatch, file, block)
	record = t.records.Get(key)
	version, ok := walkPatch(record, func(int, []byte) {})
	if !ok {
		t.records.Fail(corrupt("patch", key))
	}
	return record, version
}

// patch replaces part of a block that holds data. size is the size of the file afterwards.
func (t *Txn) patch(f *File, off uint64, data []byte, size uint64) {
	block := off / BlockBytes
	n := block / ChunkBlocks
	bit := uint64(1) << (block % ChunkBlocks)
	var c chunk
	t.chunk(f.ID, n, &c)
	p := &patch{version: t.index}
	if c.patched&bit != 0 {
		record, _ := t.patchOf(f.ID, block)
		walkPatch(record, p.put)
	}
	p.put(int(off%BlockBytes), data)
	if valid := min(BlockBytes, size-block*BlockBytes); bytes.IndexByte(p.set[:valid], 0) < 0 {
		t.replaceBlock(f, block, 0, p.data[:valid]) // nothing of the old block is left
		return
	}
	c.patched |= bit
	t.putChunk(f.ID, n, &c)
	t.records.Set(Key(PrefixPatch, f.ID, block), p.encode())
	t.Patched = true
}

// dropPatches deletes the patches of the blocks of c that mask selects.
func (t *Txn) dropPatches(file, n uint64, c *chunk, mask uint64) {
	for i := range eachBit(c.patched & mask) {
		t.records.Delete(Key(PrefixPatch, file, n*ChunkBlocks+i))
	}
	c.patched &^= mask
}

// Patch identifies one state of the patch of a block.
type Patch struct{ File, Block, Version uint64 }

// Patches returns up to limit patches that follow the given one in order of file and block.
func (t *Txn) Patches(after Patch, limit int) (found []Patch) {
	t.records.Scan(Key(PrefixPatch, after.File, after.Block+1), []byte{PrefixPatch + 1}, func(key, value []byte) bool {
		file, block, err := splitKey(key)
		version, ok := walkPatch(value, func(int, []byte) {})
		if err != nil || !ok {
			t.records.Fail(corrupt("patch", key))
			return false
		}
		found = append(found, Patch{file, block, version})
		return len(found) < limit
	})
	return found
}

// Fold replaces a block and its patch by data, the block as readers saw it with p. It reports
// whether it did; it does nothing if the patch has changed since.
func (t *Txn) Fold(f *File, p Patch, data []byte) bool {
	version, ok := walkPatch(t.records.Get(Key(PrefixPatch, p.File, p.Block)), func(int, []byte) {})
	ok = ok && version == p.Version
	if ok {
		t.replaceBlock(f, p.Block, 0, data[:min(BlockBytes, f.Size-p.Block*BlockBytes)])
	}
	return ok
}

// AddPatch returns the record of a patch that has data at the offset at, laid over the patch in
// record, which may be nil. If the result would cover the block, it returns the block instead. It
// is for patches of shared blocks, which the caller stores.
func AddPatch(record []byte, at uint64, data []byte) (merged, block []byte) {
	p := new(patch)
	walkPatch(record, p.put)
	p.put(int(at), data)
	if bytes.IndexByte(p.set[:], 0) < 0 {
		return nil, p.data[:]
	}
	return p.encode(), nil
}

// LayPatch copies the bytes of a patch into a block.
func LayPatch(block, record []byte) {
	walkPatch(record, func(at int, data []byte) { copy(block[at:], data) })
}
