package content

import "fmt"

// Scanner is a store or a snapshot of its metadata.
type Scanner interface {
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}

// Changes describes how the chunk records of a file differ from those at the index since. It calls
// set for each record that has changed, and gone for each range of keys without records.
func Changes(s Scanner, file, since uint64, set, gone func(key, value []byte) error) error {
	var failed error
	var c chunk
	next := uint64(0)
	err := s.Scan(Key(PrefixChunk, file, 0), Key(PrefixChunk, file+1, 0), func(key, value []byte) bool {
		_, n, err := splitKey(key)
		if _, ok := c.decodeMasks(value); err != nil || !ok {
			failed = corrupt("chunk", key)
			return false
		}
		if since > 0 && next < n {
			failed = gone(Key(PrefixChunk, file, next), key)
		}
		next = n + 1
		if failed == nil && c.version > since {
			failed = set(key, value)
		}
		return failed == nil
	})
	switch {
	case failed != nil:
		return failed
	case err != nil || since == 0:
		return err
	}
	return gone(Key(PrefixChunk, file, next), Key(PrefixChunk, file+1, 0))
}

// Install stores a chunk record of another replica. The blocks that have changed become missing.
func (t *Txn) Install(key, value []byte) {
	file, n, err := splitKey(key)
	var old, c chunk
	if err != nil || n >= MaxBlocks/ChunkBlocks || !c.decode(value) {
		t.records.Fail(corrupt("chunk", key))
		return
	}
	t.chunk(file, n, &old)
	changed := c.data &^ old.data
	for i := range eachBit(c.data & old.data) {
		if c.versions[i] != old.versions[i] {
			changed |= 1 << i
		}
	}
	for first, end := range eachRun(n, old.data&^c.data) {
		t.free(Range{file, first, end})
	}
	for first, end := range eachRun(n, changed) {
		r := Range{file, first, end}
		if old.data&maskOf(n, first, end) != 0 {
			t.unplace(r) // the log may hold the pack
		}
		t.lack(r)
	}
	t.records.Set(key, value)
}

// Uninstall deletes the chunk records in [lo, hi), which another replica does not have, and frees
// their blocks. The keys must come from Changes.
func (t *Txn) Uninstall(lo, hi []byte) {
	file, first, err := splitKey(lo)
	last, end, badEnd := splitKey(hi)
	if last != file {
		end = MaxBlocks / ChunkBlocks
	}
	if err != nil || badEnd != nil || first > end || end > MaxBlocks/ChunkBlocks {
		t.records.Fail(corrupt("range of chunks", lo))
		return
	}
	r := Range{file, first * ChunkBlocks, end * ChunkBlocks}
	some := false
	t.eachChunk(r, false, func(uint64, *chunk) bool { some = true; return false })
	if some {
		t.records.DeleteRange(lo, Key(PrefixChunk, file, end))
		t.free(r)
	}
}

// free frees this replica's space for r, which has become a hole.
func (t *Txn) free(r Range) {
	t.Received(r)
	t.unplace(r)
	if r.End == MaxBlocks {
		t.Ops = append(t.Ops, Op{kind: opShorten, object: r.File, off: min(r.First*BlockBytes, maxBytes)})
	} else {
		t.opBlocks(opPunch, r)
	}
}

// Discard deletes all records of a file and frees its blocks. Unlike Remove, it does not rely on
// the inode, so it also works for a file that is partly installed.
func (t *Txn) Discard(file uint64) {
	for _, prefix := range [...]byte{PrefixChunk, PrefixAllocated, PrefixPatch} {
		t.records.DeleteRange(Key(prefix, file, 0), Key(prefix, file+1, 0))
	}
	all := Range{file, 0, MaxBlocks}
	t.Received(all)
	t.unplace(all)
	t.Ops = append(t.Ops, Op{kind: opRemove, object: file})
}

// Reserve reserves the host's space for the allocated ranges of a file.
func (t *Txn) Reserve(file uint64) {
	for _, e := range t.extents(PrefixAllocated, Range{file, 0, MaxBlocks}) {
		t.reserve(Range{file, e.first, e.end}, true)
	}
}

// Unreserve frees the host's space for the allocated blocks of a file that hold no data.
func (t *Txn) Unreserve(file uint64) {
	for _, e := range t.extents(PrefixAllocated, Range{file, 0, MaxBlocks}) {
		for _, hole := range t.holes(Range{file, e.first, e.end}) {
			t.opBlocks(opPunch, hole)
		}
	}
}

// Trim frees whatever the home object of f holds in the file's holes, and then reserves the
// allocated ranges.
func (t *Txn) Trim(f *File) {
	end := BlocksTo(f.Size)
	if !f.Dense() {
		for _, hole := range t.holes(Range{f.ID, 0, end}) {
			t.opBlocks(opPunch, hole)
		}
	}
	t.Ops = append(t.Ops, Op{kind: opShorten, object: f.ID, off: min(end*BlockBytes, maxBytes)})
	if f.Unwritten > 0 {
		t.Reserve(f.ID)
	}
}

// Check verifies that the records of f agree with each other and with f. It returns their number.
func (t *Txn) Check(f *File) (records uint64, err error) {
	var data, patches, allocated, at uint64
	var patched []uint64
	end := BlocksTo(f.Size)
	bad := func(what string) (uint64, error) {
		return 0, fmt.Errorf("%w: file %d has %s", ErrCorrupt, f.ID, what)
	}
	beyond := false
	t.eachChunk(Range{f.ID, 0, MaxBlocks}, true, func(n uint64, c *chunk) bool {
		records, data = records+1, data+count(c.data)
		beyond = beyond || c.data&^maskOf(n, 0, end) != 0 || c.version > t.index
		for i := range eachBit(c.patched) {
			patched = append(patched, n*ChunkBlocks+i)
		}
		return true
	})
	if beyond {
		return bad("blocks beyond its end, or from the future")
	}
	for _, block := range patched {
		t.patchOf(f.ID, block)
		patches++
	}
	for _, e := range t.overlapping(PrefixAllocated, Range{f.ID, 0, MaxBlocks}) {
		if e.first < at || e.end > end || e.pack != 0 || f.Unwritten == 0 {
			return bad("invalid allocated ranges")
		}
		for _, hole := range t.holes(Range{f.ID, e.first, e.end}) {
			allocated += hole.Blocks()
		}
		records, at = records+1, e.end
	}
	if t.Err() != nil {
		return 0, t.Err()
	}
	if allocated != f.Unwritten || data+allocated != f.Blocks {
		return bad("another number of blocks than its inode says")
	}
	return records + patches, nil
}
