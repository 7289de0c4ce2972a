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
	// A fold consists of a header and the data of a block. The header has the file, the block and
	// the version of the patch, each a u64.
	foldHeaderBytes = 24
	foldBytes       = foldHeaderBytes + content.BlockBytes
	// extentFoldBit is set in the file of a fold if the patch is part of an extent.
	extentFoldBit = 1 << 63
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

// Folds reads up to maxFolds blocks that have patches, starting after the given patch, and returns
// them with the patches merged in, for an EntryFold. The zero Patch starts at the beginning. The
// leader calls it regularly.
func (bl *Blocks) Folds(after content.Patch) (folding Folding, err error) {
	var patches []content.Patch
	err = Inspect(bl.base, func(tx *txn.Tx, files *Files) error {
		patches = tx.Blocks.Patches(after, maxFolds)
		patches = files.appendExtentPatches(patches, after)
		searchedFromStart := after == (content.Patch{})
		if searchedFromStart && len(patches) == 0 {
			bl.base.Patched.Store(false)
		}
		return nil
	})
	if err != nil {
		return folding, fmt.Errorf("list patches: %w", err)
	}
	if len(patches) == maxFolds {
		folding.Next = patches[maxFolds-1]
	}

	var block [content.BlockBytes]byte
	for _, patch := range patches {
		read := bl.readPatched
		if patch.File&extentFoldBit != 0 {
			if room := bl.base.Capacity.Load(); room != nil && room.Available == 0 {
				// The disks are full. All remaining patches are those of extents, and each would
				// take a new block, so the pass ends here.
				return Folding{Payload: folding.Payload, Damaged: folding.Damaged}, nil
			}
			read = bl.readPatchedExtent
		}

		version, damaged, err := read(patch, block[:])
		if err != nil {
			ino := patch.File &^ extentFoldBit
			return folding, fmt.Errorf("volume %s: read a patched block of inode %d: %w", bl.base.Name, ino, err)
		}

		folding.Damaged = append(folding.Damaged, damaged...)
		if foldable := version != 0; foldable {
			folding.Payload = schema.AppendNumbers(folding.Payload, patch.File, patch.Block, version)
			folding.Payload = append(folding.Payload, block[:]...)
		}
	}
	return folding, nil
}

// readPatched reads a block with its patch, and returns the version of the patch. That is 0 if the
// patch is gone or the block cannot be read.
func (bl *Blocks) readPatched(patch content.Patch, block []byte) (version uint64, damaged []content.Range, err error) {
	span := content.Range{File: patch.File, First: patch.Block, End: patch.Block + 1}
	plan, faults, err := bl.ReadBlocks(span, content.Cache, block)
	if err != nil || faults.Any() {
		return 0, faults.Damaged, err
	}

	plan.Patch(block)
	return plan.PatchVersion(), nil, nil
}

// appendExtentPatches appends the patches of extents that follow after, up to maxFolds in all.
func (fd *Files) appendExtentPatches(patches []content.Patch, after content.Patch) []content.Patch {
	from := schema.JobKey{Kind: schema.QueuePatch}
	// The patches of extents follow all others, so after matters only if it is one of them.
	if after.File&extentFoldBit != 0 {
		from.ID = schema.Ino(after.File &^ extentFoldBit)
		from.N = after.Block + 1
	}

	fd.tx.Jobs.Scan(from, schema.JobKey{Kind: schema.QueuePatch + 1}, func(item schema.JobKey, _ []byte) bool {
		if len(patches) < maxFolds {
			patches = append(patches, content.Patch{File: uint64(item.ID) | extentFoldBit, Block: item.N})
		}
		return len(patches) < maxFolds
	})
	return patches
}

// patchedExtent returns the file and the extent of a patch, unless they are gone.
func (fd *Files) patchedExtent(patch content.Patch) (*schema.Inode, Extent, bool) {
	inode, status := fd.tx.Newest(schema.Ino(patch.File &^ extentFoldBit))
	if status != nfsstatus.OK || !inode.Mapped {
		return nil, Extent{}, false
	}
	storageFull := inode.Storage.Size > maxStorageBytes
	awaitsTrimming := patch.Block >= content.BlocksTo(inode.Size)
	if storageFull || awaitsTrimming {
		return nil, Extent{}, false
	}

	// A block has at most one extent.
	for extent := range fd.eachExtent(inode, patch.Block, patch.Block+1) {
		return inode, extent, extent.Patch != nil
	}
	return nil, Extent{}, false
}

// readPatchedExtent is like readPatched, for the patch of an extent.
func (bl *Blocks) readPatchedExtent(
	patch content.Patch, block []byte,
) (version uint64, damaged []content.Range, err error) {
	err = Inspect(bl.base, func(_ *txn.Tx, files *Files) error {
		inode, extent, ok := files.patchedExtent(patch)
		if !ok {
			return nil
		}

		// If the block changes during the read, so does its version, and the fold is ignored.
		count, _, status := files.Read(inode, patch.Block*content.BlockBytes, block)
		clear(block[count:]) // The file may end within the block.
		if files.Damage != nil {
			damaged = files.Damage.Damaged
		} else if status == nfsstatus.OK {
			version = extent.born // Each change of the patch makes a new extent.
		}
		return nil
	})
	return version, damaged, err
}

// ApplyFolds applies an EntryFold.
func (fd *Files) ApplyFolds(payload []byte) error {
	if len(payload)%foldBytes != 0 {
		return fmt.Errorf("%w: folds of %d bytes", schema.ErrBadEntry, len(payload))
	}

	for fold := range slices.Chunk(payload, foldBytes) {
		patch := content.Patch{
			File:    binary.BigEndian.Uint64(fold),
			Block:   binary.BigEndian.Uint64(fold[8:]),
			Version: binary.BigEndian.Uint64(fold[16:]),
		}
		if patch.File&extentFoldBit != 0 {
			fd.foldExtent(patch, fold[foldHeaderBytes:])
		} else {
			fd.foldInPlace(patch, fold[foldHeaderBytes:])
		}
	}
	return nil
}

// foldExtent replaces an extent that has a patch by a new block. It does nothing if the patch has
// changed since the block was read, or if there is no space.
func (fd *Files) foldExtent(patch content.Patch, block []byte) {
	inode, extent, ok := fd.patchedExtent(patch)
	if !ok || extent.born != patch.Version || !fd.tx.Space.FitsOnDisks(content.BlockBytes) {
		return
	}

	updated := *inode
	_ = fd.Remap(&updated, func(mapper *Mapper) { mapper.writeBlocks(patch.Block, block) }) // The Tx keeps the error.
	fd.tx.ChangeQuietly(&updated)
}

// foldInPlace overwrites a block of a storage that has a patch, unless the patch has changed since
// the block was read.
func (fd *Files) foldInPlace(patch content.Patch, block []byte) {
	inode, status := fd.tx.Record(schema.Ino(patch.File))
	if status != nfsstatus.OK || !inode.HasBlocks() {
		return // disk errors are in tx.Err
	}

	file := inode.File()
	if folded := fd.tx.Blocks.Fold(&file, patch, block); folded {
		// The inode's fields are the same, but images must include the new block.
		fd.tx.ChangeQuietly(inode)
	}
}
