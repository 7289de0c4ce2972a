package volume

import (
	"fmt"
	"slices"
	"sync"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// BlockError reports blocks of a file that this replica could not deliver. Another replica may be
// able to (Volume.Supply), after which the read can be repeated.
type BlockError struct{ content.Faults }

// Ino returns the file.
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
		if n, errno = tx.Inode(n.Ino, n.Gen); errno != OK {
			return 0, false, errno
		}
		count, eof, faults, errno = tx.read(n, off, buf)
	}
	if errno == OK && faults != nil && faults.Any() {
		if tx.damage == nil {
			tx.damage = &BlockError{*faults}
		}
		if !tx.writable {
			if count, eof = int(max(faults.First()*blockBytes, off)-off), false; count == 0 {
				errno = ErrIO
			}
		}
	}
	tx.v.onIO(count, 0)
	tx.bytesRead += uint32(count)
	return count, eof, errno
}

// read makes one attempt at a Read, with the lock released for the disk. faults is nil if the data
// is known to be right.
func (tx *Tx) read(n *Inode, off uint64, buf []byte) (count int, eof bool, faults *content.Faults, errno Errno) {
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
	plan := tx.blocks.Plan(content.Range{File: uint64(n.Ino), First: off / blockBytes, End: content.BlocksTo(end)}, n.packed)
	defer plan.Release()
	if errno := tx.blocksErrno(); errno != OK {
		return 0, false, nil, errno
	}
	var found content.Faults
	var err error
	before := tx.v.changeMark()
	tx.unlocked(func() { found, err = readPlan(plan, tx.store, off, buf) })
	if err != nil {
		return 0, false, nil, tx.fail("read file data", err)
	}
	if found.Any() || plan.Unsealed() && tx.v.changedSince(before) {
		faults = new(found) // a copy, so that other reads allocate nothing for it
	}
	return len(buf), end == n.Size, faults, OK
}

// blockBuffers holds buffers for reads that do not start and end at block boundaries.
var blockBuffers = sync.Pool{New: func() any { return new([]byte) }}

// readPlan fills buf with the bytes of a plan from the file offset off, including its patches.
func readPlan(plan *content.Plan, s store.Store, off uint64, buf []byte) (content.Faults, error) {
	blocks := buf
	if size := int(plan.Blocks() * blockBytes); size != len(buf) {
		pooled := blockBuffers.Get().(*[]byte)
		defer blockBuffers.Put(pooled)
		*pooled = slices.Grow((*pooled)[:0], size)
		blocks = (*pooled)[:size]
		defer copy(buf, blocks[off%blockBytes:])
	}
	faults, err := plan.Read(s, content.Cache, blocks)
	plan.Patch(blocks)
	return faults, err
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
	if tx.err == nil && tx.damage != nil {
		return tx.damage
	}
	return tx.err
}
