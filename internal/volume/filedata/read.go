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

// Error describes the first of the blocks.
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
func (fd *Files) Read(inode *schema.Inode, off uint64, buf []byte) (count int, eof bool, status nfsstatus.Status) {
	inode, status = fd.tx.Current(inode)
	switch {
	case status != nfsstatus.OK:
		return 0, false, status
	case inode.Type == schema.TypeDir:
		return 0, false, nfsstatus.ErrIsDir
	case inode.Type != schema.TypeFile:
		return 0, false, nfsstatus.ErrInval
	}

	fd.tx.RecordRead(inode)
	count, eof, faults, status := fd.read(inode, off, buf)
	inApply := fd.tx.Writable
	if faults != nil && !inApply {
		// An entry may have changed the blocks during the read, so the second attempt holds off
		// Apply.
		reloadStatus := nfsstatus.OK
		fd.tx.BetweenEntries(func() {
			inode, reloadStatus = fd.reload(inode)
			if reloadStatus == nfsstatus.OK {
				count, eof, faults, status = fd.read(inode, off, buf)
			}
		})
		if reloadStatus != nfsstatus.OK {
			return 0, false, reloadStatus
		}
	}

	metBadBlock := status == nfsstatus.OK && faults != nil && faults.Any()
	if metBadBlock && fd.Damage == nil {
		fd.Damage = &BlockError{Faults: faults.Faults}
	}
	if metBadBlock && !inApply {
		// Only the bytes before the first failed block count, and that block may begin before off.
		count = int(max(faults.off, off) - off)
		eof = false
		if count == 0 {
			status = nfsstatus.ErrIO
		}
	}

	if !fd.tx.Internal {
		fd.tx.Base.OnIO(count, 0 /* written */)
	}
	fd.BytesRead += uint32(count)
	return count, eof, status
}

// reload returns the present version of an inode that was read from an earlier state.
func (fd *Files) reload(inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	if !fd.tx.Base.Valid {
		// Records that are partly installed would make data look like holes.
		return nil, nfsstatus.ErrIO
	}
	return fd.tx.Inode(inode.Ino, fd.tx.Generation(inode))
}

// read makes one attempt at a Read, with the lock released for the disk. faults is nil if the data
// is known to be right. If it is not nil but lists no block, an entry may have changed the data
// during the read.
func (fd *Files) read(
	inode *schema.Inode, off uint64, buf []byte,
) (count int, eof bool, faults *readFault, status nfsstatus.Status) {
	if off >= inode.Size {
		return 0, true, nil, nfsstatus.OK
	}

	buf = buf[:min(uint64(len(buf)), inode.Size-off)]
	end := off + uint64(len(buf))
	if inode.Inline {
		data, status := fd.tx.InlineContent(inode)
		if status != nfsstatus.OK {
			return 0, false, nil, status
		}
		count = copy(buf, data[off:])
		return count, end == inode.Size, nil, nfsstatus.OK
	}
	if len(buf) == 0 {
		return 0, false, nil, nfsstatus.OK
	}

	// The read must see what the same entry has written before it.
	if fd.tx.Writable {
		fd.FlushObjects()
	}

	// Most reads have one part, which then needs no allocation.
	var few [1]readPart
	parts, unsealed := fd.planRead(few[:0], inode, off/content.BlockBytes, content.BlocksTo(end))
	defer func() {
		for _, part := range parts {
			part.plan.Release()
		}
	}()
	if status := fd.tx.Status(); status != nfsstatus.OK {
		return 0, false, nil, status
	}

	var found readFault
	var err error
	mark := fd.tx.Base.ChangeMark()
	fd.tx.Unlocked(func() { found, err = readParts(parts, fd.tx.Base, off, buf) })
	if err != nil {
		return 0, false, nil, fd.tx.Fail("read file data", err)
	}

	// A block without a checksum does not show that an entry has changed it during the read. It is
	// always in its home object.
	maybeTorn := unsealed && slices.ContainsFunc(parts, func(part readPart) bool {
		return fd.tx.Base.ObjectChangedSince(part.plan.File, mark)
	})
	if found.Any() || maybeTorn {
		// This is a copy, so that other reads allocate nothing for it.
		faults = new(found)
	}
	return len(buf), end == inode.Size, faults, nfsstatus.OK
}

// readPart is the plan for the blocks of a file from first on that one extent maps.
type readPart struct {
	first uint64
	plan  *content.Plan
	patch []byte
}

// planRead appends the parts of the blocks [first, end) of inode. Blocks between the parts are
// holes. unsealed reports whether some of the blocks have no checksum.
func (fd *Files) planRead(parts []readPart, inode *schema.Inode, first, end uint64) (_ []readPart, unsealed bool) {
	if !inode.Mapped && inode.IsCurrent() {
		// Each block is at its own offset in the file's storage.
		span := content.Range{File: uint64(inode.Ino), First: first, End: end}
		parts = append(parts, readPart{first: first, plan: fd.tx.Blocks.Plan(span)})
	} else {
		for extent := range fd.eachExtent(inode, first, end) {
			plan := fd.tx.Blocks.Plan(extent.Stored())
			parts = append(parts, readPart{first: extent.First, plan: plan, patch: extent.Patch})
		}
	}

	unsealed = slices.ContainsFunc(parts, func(part readPart) bool { return part.plan.Unsealed() })
	return parts, unsealed
}

// blockBuffers holds buffers for reads that do not start and end at block boundaries.
var blockBuffers = sync.Pool{New: func() any { return new([]byte) }}

// readParts fills buf with the bytes of a file from the offset off, including all patches. fault
// describes the first part with damaged or missing blocks, which do not count as an error.
func readParts(parts []readPart, base *txn.Base, off uint64, buf []byte) (fault readFault, err error) {
	first := off / content.BlockBytes
	offInBlock := off % content.BlockBytes

	// Only whole blocks can be verified, so any other read goes through a larger buffer.
	blocks := buf
	size := int(schema.RoundUp(offInBlock+uint64(len(buf)), content.BlockBytes))
	if size != len(buf) {
		pooled := blockBuffers.Get().(*[]byte)
		defer blockBuffers.Put(pooled)
		*pooled = slices.Grow((*pooled)[:0], size)
		blocks = (*pooled)[:size]
		defer copy(buf, blocks[offInBlock:])
	}

	filled := uint64(0)
	fetched := 0 // the parts before this one are in blocks already
	for i, part := range parts {
		// The blocks between the parts are holes.
		start := (part.first - first) * content.BlockBytes
		clear(blocks[filled:start])
		filled = start + part.plan.Blocks()*content.BlockBytes

		data := blocks[start:filled]
		if i >= fetched {
			fetched = i + fetchAdjacent(parts[i:], base, blocks[start:])
		}
		var objects store.Store
		if i < fetched {
			objects = alreadyRead{base.Store}
		} else if objects, err = base.ObjectsFor(part.plan); err != nil {
			return fault, err
		}
		faults, err := part.plan.Read(objects, content.Cache, data)
		if err != nil {
			return fault, err
		}

		// The extent's patch is newer than those of the storage, so it comes last.
		part.plan.Patch(data)
		content.LayPatch(data, part.patch)

		if faults.Any() && !fault.Any() {
			blockInFile := part.first + (faults.First() - part.plan.First)
			fault = readFault{Faults: faults, off: blockInFile * content.BlockBytes}
		}
	}
	clear(blocks[filled:])
	return fault, nil
}

// fetchAdjacent reads the first parts into buf with one request if they follow each other on the
// disk, as the extents of a defragmented file do. It returns their number, or 0 if there are fewer
// than two or the read has failed.
func fetchAdjacent(parts []readPart, base *txn.Base, buf []byte) (count int) {
	if len(parts) < 2 {
		return 0
	}

	object, off := parts[0].plan.Locate(parts[0].plan.First)
	var blocks uint64
	for _, part := range parts {
		follows := part.first == parts[0].first+blocks && part.plan.LiesAt(object, off+blocks*content.BlockBytes)
		if !follows || !base.IsWritten(part.plan) {
			break
		}
		blocks += part.plan.Blocks()
		count++
	}
	if count < 2 {
		return 0
	}

	if err := base.Store.ReadObject(object, int64(off), buf[:blocks*content.BlockBytes]); err != nil {
		return 0 // The separate reads find out which blocks are affected.
	}
	return count
}

// alreadyRead is a store for a plan whose buffer holds its blocks, which only need to be verified.
type alreadyRead struct{ store.Store }

func (alreadyRead) ReadObject(uint64, int64, []byte) error { return nil }

// ReadBlocks reads and verifies a short range without its patches, into the start of buf. The
// caller must not hold any lock of the volume.
func (bl *Blocks) ReadBlocks(
	span content.Range, from content.Source, buf []byte,
) (*content.Plan, content.Faults, error) {
	buf = buf[:span.Blocks()*content.BlockBytes]
	plan, faults, steady, err := bl.tryBlocks(span, from, buf)
	if err == nil && !steady {
		// An entry may have changed the blocks during the read, so the second attempt holds off
		// Apply.
		bl.base.BetweenEntries(func() { plan, faults, _, err = bl.tryBlocks(span, from, buf) })
	}
	return plan, faults, bl.base.ReportDamage(err, false /* stops */)
}

// tryBlocks makes one attempt at ReadBlocks. steady is false if a concurrent entry may have
// affected the result.
func (bl *Blocks) tryBlocks(
	span content.Range, from content.Source, buf []byte,
) (plan *content.Plan, faults content.Faults, steady bool, err error) {
	var mark uint64
	err = bl.ViewBlocks(func(records *content.Txn) {
		plan = records.Plan(span)
		mark = bl.base.ChangeMark()
	})
	if err != nil {
		return plan, faults, true, err
	}

	if err := bl.base.WriteBacklog(plan.NewestVersion()); err != nil {
		return plan, faults, true, err
	}
	faults, err = plan.Read(bl.base.Store, from, buf)
	if err != nil {
		return plan, faults, true, err
	}
	allVerified := len(faults.Damaged) == 0 && !plan.Unsealed()
	if allVerified {
		return plan, faults, true, nil
	}

	bl.base.View(func() { steady = !bl.base.ChangedSince(mark) })
	return plan, faults, steady, nil
}

// ViewBlocks calls fn with the records of package content at the applied index.
func (bl *Blocks) ViewBlocks(fn func(records *content.Txn)) (err error) {
	bl.base.View(func() {
		if !bl.base.Valid {
			err = txn.ErrInvalid
			return
		}

		var records content.Txn
		records.Begin(bl.base.Store, bl.base.Packs, bl.base.State.Applied, bl.base.Missing.Load())
		fn(&records)
		err = records.Err()
	})
	return err
}

// Failure returns the error of a read-only Tx: that of its metadata if there is one, and otherwise
// any BlockError.
func (fd *Files) Failure() error {
	if fd.tx.Status() == nfsstatus.OK && fd.Damage != nil {
		return fd.Damage
	}
	return fd.tx.Err
}

// RepairTries is the number of repairs after which a range counts as unreadable.
const RepairTries = 3

// PreviewWrite reads the records that a write of count bytes at off will need.
func (fd *Files) PreviewWrite(inode *schema.Inode, off uint64, count int) {
	if fd.OnWrite != nil {
		fd.OnWrite(inode, off, off+uint64(count))
	}
	if inode.Type != schema.TypeFile || inode.Inline || off >= inode.Size {
		// An append changes the records that were written last, so it needs no preview.
		return
	}

	// Planning a read brings the records into memory. The plans themselves are not needed.
	var few [1]readPart
	end := min(inode.Size, off+uint64(count))
	parts, _ := fd.planRead(few[:0], inode, off/content.BlockBytes, content.BlocksTo(end))
	for _, part := range parts {
		part.plan.Release()
	}
}
