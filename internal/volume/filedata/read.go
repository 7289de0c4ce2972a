package filedata

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// ErrBlockLost is the result of a repair if no replica that answers has an intact copy of a block.
var ErrBlockLost = errors.New("no other copy has it intact")

// BlockError reports blocks of a file that this replica could not deliver. Another replica may be
// able to (Blocks.Supply), after which the read can be repeated.
type BlockError struct{ content.Faults }

// readFault is the first part of a read that failed.
type readFault struct {
	content.Faults
	off uint64 // of the first failed block in the file, which may differ from that in its storage
}

// Ino returns the file whose storage has the blocks. It may have been removed since a snapshot or a
// clone was made of it.
func (e *BlockError) Ino() schema.Ino { return schema.Ino(e.Ranges()[0].File) }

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
	return fmt.Sprintf("the block at offset %d of inode %d %s", e.First()*content.BlockBytes, e.Ino(), what)
}

// Read fills buf from off. It returns the number of bytes before the end of the file and whether
// the end was reached.
//
// Every block is verified. Read stops before the first block that fails, and returns ErrIO if no
// byte precedes it; Volume.Read then returns a BlockError. In Apply, the results are the same on
// every replica, and a failed block replaces the reply by an RPC error. The data must therefore not
// end up in replicated state, such as a recorded reply.
func (fd *Files) Read(n *schema.Inode, off uint64, buf []byte) (count int, eof bool, errno nfsstatus.Status) {
	n, errno = fd.tx.Current(n)
	switch {
	case errno != nfsstatus.OK:
		return 0, false, errno
	case n.Type == schema.TypeDir:
		return 0, false, nfsstatus.ErrIsDir
	case n.Type != schema.TypeFile:
		return 0, false, nfsstatus.ErrInval
	}
	fd.tx.RecordRead(n)
	count, eof, faults, errno := fd.read(n, off, buf)
	if faults != nil && !fd.tx.Writable {
		// An entry may have changed the blocks during the read.
		fd.tx.Unlocked(fd.tx.Base.ApplyMu.Lock)
		defer fd.tx.Base.ApplyMu.Unlock()
		if !fd.tx.Base.Valid { // records that are partly installed would make data look like holes
			return 0, false, nfsstatus.ErrIO
		}
		fd.tx.Blocks.Missing = fd.tx.Base.Missing.Load()
		if n, errno = fd.tx.Inode(n.Ino, fd.tx.Generation(n)); errno != nfsstatus.OK {
			return 0, false, errno
		}
		count, eof, faults, errno = fd.read(n, off, buf)
	}
	if errno == nfsstatus.OK && faults != nil && faults.Any() {
		if fd.Damage == nil {
			fd.Damage = &BlockError{faults.Faults}
		}
		if !fd.tx.Writable {
			count = int(max(faults.off, off) - off)
			eof = false
			if count == 0 {
				errno = nfsstatus.ErrIO
			}
		}
	}
	if !fd.tx.Internal {
		fd.tx.Base.OnIO(count, 0)
	}
	fd.BytesRead += uint32(count)
	return count, eof, errno
}

// read makes one attempt at a Read, with the lock released for the disk. faults is nil if the data
// is known to be right.
func (fd *Files) read(n *schema.Inode, off uint64, buf []byte) (count int, eof bool, faults *readFault, errno nfsstatus.Status) {
	if off >= n.Size {
		return 0, true, nil, nfsstatus.OK
	}
	buf = buf[:min(uint64(len(buf)), n.Size-off)]
	end := off + uint64(len(buf))
	if n.Inline {
		b, errno := fd.tx.InlineContent(n)
		if errno != nfsstatus.OK {
			return 0, false, nil, errno
		}
		return copy(buf, b[off:]), end == n.Size, nil, nfsstatus.OK
	}
	if len(buf) == 0 {
		return 0, false, nil, nfsstatus.OK
	}
	if fd.tx.Writable {
		fd.FlushObjects()
	}
	var few [1]readPart
	parts, unsealed := fd.planRead(few[:0], n, off/content.BlockBytes, content.BlocksTo(end))
	defer func() {
		for _, p := range parts {
			p.plan.Release()
		}
	}()
	if errno := fd.tx.Status(); errno != nfsstatus.OK {
		return 0, false, nil, errno
	}
	var found readFault
	var err error
	before := fd.tx.Base.ChangeMark()
	fd.tx.Unlocked(func() { found, err = readParts(parts, fd.tx.Base.Store, off, buf) })
	if err != nil {
		return 0, false, nil, fd.tx.Fail("read file data", err)
	}
	if found.Any() || (unsealed && fd.tx.Base.ChangedSince(before)) {
		faults = new(found) // a copy, so that other reads allocate nothing for it
	}
	return len(buf), end == n.Size, faults, nfsstatus.OK
}

// readPart is the plan for the blocks of a file from first on that one extent maps.
type readPart struct {
	first uint64
	plan  *content.Plan
	patch []byte
}

// planRead appends the parts of the blocks [first, end) of n. Blocks between the parts are holes.
func (fd *Files) planRead(parts []readPart, n *schema.Inode, first, end uint64) (_ []readPart, unsealed bool) {
	if !n.Mapped && n.View == nil {
		parts = append(parts, readPart{first: first, plan: fd.tx.Blocks.Plan(content.Range{File: uint64(n.Ino), First: first, End: end}, n.Packed)})
	} else {
		for e := range fd.eachExtent(n, first, end) {
			packed := n.Packed || e.File != n.Ino || n.View != nil
			parts = append(parts, readPart{e.First, fd.tx.Blocks.Plan(e.Stored(), packed), e.Patch})
		}
	}
	return parts, slices.ContainsFunc(parts, func(p readPart) bool { return p.plan.Unsealed() })
}

// blockBuffers holds buffers for reads that do not start and end at block boundaries.
var blockBuffers = sync.Pool{New: func() any { return new([]byte) }}

// readParts fills buf with the bytes of a file from the offset off, including all patches.
func readParts(parts []readPart, s store.Store, off uint64, buf []byte) (fault readFault, err error) {
	blocks, first := buf, off/content.BlockBytes
	if size := int(schema.RoundUp(off%content.BlockBytes+uint64(len(buf)), content.BlockBytes)); size != len(buf) {
		pooled := blockBuffers.Get().(*[]byte)
		defer blockBuffers.Put(pooled)
		*pooled = slices.Grow((*pooled)[:0], size)
		blocks = (*pooled)[:size]
		defer copy(buf, blocks[off%content.BlockBytes:])
	}
	filled := uint64(0)
	for _, p := range parts {
		at := (p.first - first) * content.BlockBytes
		clear(blocks[filled:at])
		filled = at + p.plan.Blocks()*content.BlockBytes
		faults, err := p.plan.Read(s, content.Cache, blocks[at:filled])
		if err != nil {
			return fault, err
		}
		p.plan.Patch(blocks[at:filled])
		content.LayPatch(blocks[at:filled], p.patch)
		if faults.Any() && !fault.Any() {
			fault = readFault{faults, (p.first + faults.First() - p.plan.First) * content.BlockBytes}
		}
	}
	clear(blocks[filled:])
	return fault, nil
}

// ReadBlocks reads and verifies a short range without its patches, into the start of buf. The
// caller must not hold any lock of the volume.
func (bl *Blocks) ReadBlocks(r content.Range, from content.Source, buf []byte) (*content.Plan, content.Faults, error) {
	buf = buf[:r.Blocks()*content.BlockBytes]
	plan, faults, steady, err := bl.tryBlocks(r, from, buf)
	if err == nil && !steady {
		bl.base.ApplyMu.Lock()
		defer bl.base.ApplyMu.Unlock()
		plan, faults, _, err = bl.tryBlocks(r, from, buf)
	}
	return plan, faults, bl.base.ReportDamage(err, false)
}

// tryBlocks makes one attempt at ReadBlocks. steady is false if a concurrent entry may have
// affected the result.
func (bl *Blocks) tryBlocks(r content.Range, from content.Source, buf []byte) (plan *content.Plan, faults content.Faults, steady bool, err error) {
	var before uint64
	err = bl.ViewBlocks(func(t *content.Txn) { plan, before = t.Plan(r, true), bl.base.ChangeMark() })
	if err == nil {
		faults, err = plan.Read(bl.base.Store, from, buf)
	}
	if err != nil || (len(faults.Damaged) == 0 && !plan.Unsealed()) {
		return plan, faults, true, err
	}
	bl.base.Mu.RLock()
	defer bl.base.Mu.RUnlock()
	return plan, faults, !bl.base.ChangedSince(before), nil
}

// ViewBlocks calls fn with the records of package content at the applied index.
func (bl *Blocks) ViewBlocks(fn func(t *content.Txn)) error {
	bl.base.Mu.RLock()
	defer bl.base.Mu.RUnlock()
	if !bl.base.Valid {
		return txn.ErrInvalid
	}
	var t content.Txn
	t.Begin(bl.base.Store, bl.base.Packs, bl.base.State.Applied, bl.base.Missing.Load())
	fn(&t)
	return t.Err()
}

// Failure returns the error of a read Tx.
func (fd *Files) Failure() error {
	if fd.tx.Status() == nfsstatus.OK && fd.Damage != nil {
		return fd.Damage
	}
	return fd.tx.Err
}

// RepairTries is the number of repairs after which a range counts as unreadable.
const RepairTries = 3

// PreviewWrite reads the records that a write of count bytes at off will need.
func (fd *Files) PreviewWrite(n *schema.Inode, off uint64, count int) {
	if fd.OnWrite != nil {
		fd.OnWrite(n, off, off+uint64(count))
	}
	if n.Type != schema.TypeFile || n.Inline || off >= n.Size {
		return // an append changes records that were written last
	}
	var few [1]readPart
	parts, _ := fd.planRead(few[:0], n, off/content.BlockBytes, content.BlocksTo(min(n.Size, off+uint64(count))))
	for _, p := range parts {
		p.plan.Release()
	}
}
