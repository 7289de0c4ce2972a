package filedata

import (
	"encoding/binary"
	"fmt"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

const (
	// maxFolds is the number of blocks in one EntryFold.
	maxFolds = 128
	// foldBytes is the size of a fold: the file, the block and the version of the patch, each a
	// u64, and the data.
	foldBytes = 24 + content.BlockBytes
	// extentFold is set in the file of a fold if the patch is part of an extent.
	extentFold = 1 << 63
)

// Folding is one step of writing patches into their blocks.
type Folding struct {
	// Payload is the payload of an EntryFold, or nil if there is nothing to fold.
	Payload []byte
	// Next is the argument for the next step, or the zero value after the last.
	Next content.Patch
	// Damaged lists the blocks that must be repaired before they can be folded. Missing blocks are
	// left to the rebuild.
	Damaged []content.Range
}

// Patched reports whether Folds may have anything to do. It is cheap.
func (bl *Blocks) Patched() bool { return bl.base.Patched.Load() }

// Folds reads some of the blocks that have patches, starting after the given patch. The leader
// calls it regularly.
func (bl *Blocks) Folds(after content.Patch) (f Folding, err error) {
	var patches []content.Patch
	err = Inspect(bl.base, func(tx *txn.Tx, files *Files) error {
		patches = tx.Blocks.Patches(after, maxFolds)
		patches = files.appendExtentPatches(patches, after)
		if len(patches) == 0 && after == (content.Patch{}) {
			bl.base.Patched.Store(false)
		}
		return nil
	})
	if err != nil {
		return f, fmt.Errorf("list patches: %w", err)
	}
	if len(patches) == maxFolds {
		f.Next = patches[maxFolds-1]
	}
	var block [content.BlockBytes]byte
	for _, p := range patches {
		read := bl.readPatched
		if p.File&extentFold != 0 {
			if room := bl.base.Capacity.Load(); room != nil && room.Available == 0 {
				return Folding{Payload: f.Payload, Damaged: f.Damaged}, nil // the rest take new blocks
			}
			read = bl.readPatchedExtent
		}
		version, damaged, err := read(p, block[:])
		if err != nil {
			return f, fmt.Errorf("volume %s: read a patched block of inode %d: %w", bl.base.Name, p.File&^extentFold, err)
		}
		f.Damaged = append(f.Damaged, damaged...)
		if version != 0 {
			f.Payload = append(schema.AppendNumbers(f.Payload, p.File, p.Block, version), block[:]...)
		}
	}
	return f, nil
}

// readPatched reads a block with its patch, and returns the version of the patch. That is 0 if the
// patch is gone or the block cannot be read.
func (bl *Blocks) readPatched(p content.Patch, block []byte) (version uint64, damaged []content.Range, err error) {
	plan, faults, err := bl.ReadBlocks(content.Range{File: p.File, First: p.Block, End: p.Block + 1}, content.Cache, block)
	if err != nil || faults.Any() {
		return 0, faults.Damaged, err
	}
	plan.Patch(block)
	return plan.PatchVersion(), nil, nil
}

// appendExtentPatches appends the patches of extents that follow after, up to maxFolds in all.
func (fd *Files) appendExtentPatches(patches []content.Patch, after content.Patch) []content.Patch {
	from := schema.JobKey{Kind: schema.QueuePatch}
	if after.File&extentFold != 0 {
		from.ID = schema.Ino(after.File &^ extentFold)
		from.N = after.Block + 1
	}
	fd.tx.Jobs.Scan(from, schema.JobKey{Kind: schema.QueuePatch + 1}, func(k schema.JobKey, _ []byte) bool {
		if len(patches) < maxFolds {
			patches = append(patches, content.Patch{File: uint64(k.ID) | extentFold, Block: k.N})
		}
		return len(patches) < maxFolds
	})
	return patches
}

// patchedExtent returns the file and the extent of a patch, unless they are gone.
func (fd *Files) patchedExtent(p content.Patch) (*schema.Inode, Extent, bool) {
	n, errno := fd.tx.Newest(schema.Ino(p.File &^ extentFold))
	if errno == nfsstatus.OK && n.Mapped && n.Storage.Size <= maxStorageBytes && p.Block < content.BlocksTo(n.Size) {
		for e := range fd.eachExtent(n, p.Block, p.Block+1) {
			return n, e, e.Patch != nil
		}
	}
	return nil, Extent{}, false
}

// readPatchedExtent is like readPatched, for the patch of an extent.
func (bl *Blocks) readPatchedExtent(p content.Patch, block []byte) (version uint64, damaged []content.Range, err error) {
	err = Inspect(bl.base, func(tx *txn.Tx, files *Files) error {
		n, e, ok := files.patchedExtent(p)
		if !ok {
			return nil
		}
		// If the block changes during the read, so does its version, and the fold is ignored.
		count, _, errno := files.Read(n, p.Block*content.BlockBytes, block)
		clear(block[count:])
		if files.Damage != nil {
			damaged = files.Damage.Damaged
		} else if errno == nfsstatus.OK {
			version = e.born
		}
		return nil
	})
	return version, damaged, err
}

// ApplyFolds applies an EntryFold.
func (fd *Files) ApplyFolds(b []byte) error {
	if len(b)%foldBytes != 0 {
		return fmt.Errorf("%w: folds of %d bytes", schema.ErrBadEntry, len(b))
	}
	for fold := range slices.Chunk(b, foldBytes) {
		p := content.Patch{File: binary.BigEndian.Uint64(fold), Block: binary.BigEndian.Uint64(fold[8:]), Version: binary.BigEndian.Uint64(fold[16:])}
		if p.File&extentFold != 0 {
			if n, e, ok := fd.patchedExtent(p); ok && e.born == p.Version && fd.tx.Space.DisksHold(content.BlockBytes) {
				m := *n
				fd.Remap(&m, func(to *Mapper) { to.writeBlocks(p.Block, fold[24:]) })
				fd.tx.ChangeQuietly(&m)
			}
			continue
		}
		n, errno := fd.tx.Record(schema.Ino(p.File))
		if errno != nfsstatus.OK || !n.HasBlocks() {
			continue // disk errors are in tx.Err
		}
		if f := n.File(); fd.tx.Blocks.Fold(&f, p, fold[24:]) {
			fd.tx.ChangeQuietly(n)
		}
	}
	return nil
}
