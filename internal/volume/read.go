package volume

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// ErrBlockLost is the result of a repair if no replica that answers has an intact copy of a block.
var ErrBlockLost = errors.New("no other copy has it intact")

// BlockError reports blocks of a file that this replica could not deliver. Another replica may be
// able to (Volume.Supply), after which the read can be repeated.
type BlockError struct{ content.Faults }

// readFault is the first part of a read that failed.
type readFault struct {
	content.Faults
	off uint64 // of the first failed block in the file, which may differ from that in its storage
}

// Ino returns the file whose storage has the blocks. It may have been removed since a snapshot or a
// clone was made of it.
func (e *BlockError) Ino() Ino { return Ino(e.Ranges()[0].File) }

// Ranges returns all of the blocks.
func (e *BlockError) Ranges() []content.Range { return slices.Concat(e.Damaged, e.Missing) }

func (e *BlockError) Error() string {
	what := "has not been received yet"
	if len(e.Damaged) > 0 && e.Damaged[0].First == e.First() {
		what = "does not match its checksum"
		if e.Cause != nil {
			what = "cannot be read: " + e.Cause.Error()
		}
	}
	return fmt.Sprintf("the block at offset %d of inode %d %s", e.First()*blockBytes, e.Ino(), what)
}

// Read fills buf from off. It returns the number of bytes before the end of the file and whether
// the end was reached.
//
// Every block is verified. Read stops before the first block that fails, and returns ErrIO if no
// byte precedes it; Volume.Read then returns a BlockError. In Apply, the results are the same on
// every replica, and a failed block replaces the reply by an RPC error. The data must therefore not
// end up in replicated state, such as a recorded reply.
func (tx *Tx) Read(n *Inode, off uint64, buf []byte) (count int, eof bool, errno Errno) {
	n, errno = tx.current(n)
	switch {
	case errno != OK:
		return 0, false, errno
	case n.Type == TypeDir:
		return 0, false, ErrIsDir
	case n.Type != TypeFile:
		return 0, false, ErrInval
	}
	tx.recordRead(n)
	count, eof, faults, errno := tx.read(n, off, buf)
	if faults != nil && !tx.writable {
		// An entry may have changed the blocks during the read.
		tx.unlocked(tx.v.applyMu.Lock)
		defer tx.v.applyMu.Unlock()
		if !tx.v.valid { // records that are partly installed would make data look like holes
			return 0, false, ErrIO
		}
		tx.blocks.Missing = tx.v.missing.Load()
		if n, errno = tx.Inode(n.Ino, tx.Generation(n)); errno != OK {
			return 0, false, errno
		}
		count, eof, faults, errno = tx.read(n, off, buf)
	}
	if errno == OK && faults != nil && faults.Any() {
		if tx.damage == nil {
			tx.damage = &BlockError{faults.Faults}
		}
		if !tx.writable {
			if count, eof = int(max(faults.off, off)-off), false; count == 0 {
				errno = ErrIO
			}
		}
	}
	if !tx.internal {
		tx.v.onIO(count, 0)
	}
	tx.bytesRead += uint32(count)
	return count, eof, errno
}

// read makes one attempt at a Read, with the lock released for the disk. faults is nil if the data
// is known to be right.
func (tx *Tx) read(n *Inode, off uint64, buf []byte) (count int, eof bool, faults *readFault, errno Errno) {
	if off >= n.Size {
		return 0, true, nil, OK
	}
	buf = buf[:min(uint64(len(buf)), n.Size-off)]
	end := off + uint64(len(buf))
	if n.Inline {
		b, errno := tx.inlineContent(n)
		if errno != OK {
			return 0, false, nil, errno
		}
		return copy(buf, b[off:]), end == n.Size, nil, OK
	}
	if len(buf) == 0 {
		return 0, false, nil, OK
	}
	if tx.writable {
		tx.flushObjects()
	}
	var few [1]readPart
	parts, unsealed := tx.planRead(few[:0], n, off/blockBytes, content.BlocksTo(end))
	defer func() {
		for _, p := range parts {
			p.plan.Release()
		}
	}()
	if errno := tx.recordsErrno(); errno != OK {
		return 0, false, nil, errno
	}
	var found readFault
	var err error
	before := tx.v.changeMark()
	tx.unlocked(func() { found, err = readParts(parts, tx.v.store, off, buf) })
	if err != nil {
		return 0, false, nil, tx.fail("read file data", err)
	}
	if found.Any() || unsealed && tx.v.changedSince(before) {
		faults = new(found) // a copy, so that other reads allocate nothing for it
	}
	return len(buf), end == n.Size, faults, OK
}

// readPart is the plan for the blocks of a file from first on that one extent maps.
type readPart struct {
	first uint64
	plan  *content.Plan
	patch []byte
}

// planRead appends the parts of the blocks [first, end) of n. Blocks between the parts are holes.
func (tx *Tx) planRead(parts []readPart, n *Inode, first, end uint64) (_ []readPart, unsealed bool) {
	if !n.mapped && n.view == nil {
		parts = append(parts, readPart{first: first, plan: tx.blocks.Plan(content.Range{File: uint64(n.Ino), First: first, End: end}, n.packed)})
	} else {
		for e := range tx.eachExtent(n, first, end) {
			packed := n.packed || e.file != n.Ino || n.view != nil
			parts = append(parts, readPart{e.first, tx.blocks.Plan(e.stored(), packed), e.patch})
		}
	}
	return parts, slices.ContainsFunc(parts, func(p readPart) bool { return p.plan.Unsealed() })
}

// blockBuffers holds buffers for reads that do not start and end at block boundaries.
var blockBuffers = sync.Pool{New: func() any { return new([]byte) }}

// readParts fills buf with the bytes of a file from the offset off, including all patches.
func readParts(parts []readPart, s store.Store, off uint64, buf []byte) (fault readFault, err error) {
	blocks, first := buf, off/blockBytes
	if size := int(roundUp(off%blockBytes+uint64(len(buf)), blockBytes)); size != len(buf) {
		pooled := blockBuffers.Get().(*[]byte)
		defer blockBuffers.Put(pooled)
		*pooled = slices.Grow((*pooled)[:0], size)
		blocks = (*pooled)[:size]
		defer copy(buf, blocks[off%blockBytes:])
	}
	filled := uint64(0)
	for _, p := range parts {
		at := (p.first - first) * blockBytes
		clear(blocks[filled:at])
		filled = at + p.plan.Blocks()*blockBytes
		faults, err := p.plan.Read(s, content.Cache, blocks[at:filled])
		if err != nil {
			return fault, err
		}
		p.plan.Patch(blocks[at:filled])
		content.LayPatch(blocks[at:filled], p.patch)
		if faults.Any() && !fault.Any() {
			fault = readFault{faults, (p.first + faults.First() - p.plan.First) * blockBytes}
		}
	}
	clear(blocks[filled:])
	return fault, nil
}

// changeMark returns the argument for changedSince. mu must be held.
func (v *Volume) changeMark() uint64 {
	if v.changing {
		return v.changes - 1
	}
	return v.changes
}

// changedSince reports whether objects may have differed from the records at any time since the
// mark. A block without a checksum cannot tell by itself. mu must be held.
func (v *Volume) changedSince(mark uint64) bool { return v.changes != mark }

// readBlocks reads and verifies a short range without its patches, into the start of buf. The
// caller must not hold any lock of the volume.
func (v *Volume) readBlocks(r content.Range, from content.Source, buf []byte) (*content.Plan, content.Faults, error) {
	buf = buf[:r.Blocks()*blockBytes]
	plan, faults, steady, err := v.tryBlocks(r, from, buf)
	if err == nil && !steady {
		v.applyMu.Lock()
		defer v.applyMu.Unlock()
		plan, faults, _, err = v.tryBlocks(r, from, buf)
	}
	return plan, faults, v.reportDamage(err, false)
}

// tryBlocks makes one attempt at readBlocks. steady is false if a concurrent entry may have
// affected the result.
func (v *Volume) tryBlocks(r content.Range, from content.Source, buf []byte) (plan *content.Plan, faults content.Faults, steady bool, err error) {
	var before uint64
	err = v.viewBlocks(func(t *content.Txn) { plan, before = t.Plan(r, true), v.changeMark() })
	if err == nil {
		faults, err = plan.Read(v.store, from, buf)
	}
	if err != nil || len(faults.Damaged) == 0 && !plan.Unsealed() {
		return plan, faults, true, err
	}
	v.mu.RLock()
	defer v.mu.RUnlock()
	return plan, faults, !v.changedSince(before), nil
}

// viewBlocks calls fn with the records of package content at the applied index.
func (v *Volume) viewBlocks(fn func(t *content.Txn)) error {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if !v.valid {
		return ErrInvalid
	}
	var t content.Txn
	t.Begin(v.store, v.packs, v.state.applied, v.missing.Load())
	fn(&t)
	return t.Err()
}

// failure returns the error of a read Tx.
func (tx *Tx) failure() error {
	if tx.recordsErrno() == OK && tx.damage != nil {
		return tx.damage
	}
	return tx.err
}
