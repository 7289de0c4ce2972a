package volume

import (
	"encoding/binary"
	"fmt"
	"slices"

	"holdfast/internal/volume/content"
)

const (
	// maxFolds is the number of blocks in one EntryFold.
	maxFolds = 128
	// foldBytes is the size of a fold: the file, the block and the version of the patch, each a
	// u64, and the data.
	foldBytes = 24 + blockBytes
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
func (v *Volume) Patched() bool { return v.patched.Load() }

// Folds reads some of the blocks that have patches, starting after the given patch. The leader
// calls it regularly.
func (v *Volume) Folds(after content.Patch) (f Folding, err error) {
	var patches []content.Patch
	err = v.inspect(func(tx *Tx) error {
		patches = tx.blocks.Patches(after, maxFolds)
		if patches = tx.appendExtentPatches(patches, after); len(patches) == 0 && after == (content.Patch{}) {
			v.patched.Store(false)
		}
		return nil
	})
	if err != nil {
		return f, fmt.Errorf("list patches: %w", err)
	}
	if len(patches) == maxFolds {
		f.Next = patches[maxFolds-1]
	}
	var block [blockBytes]byte
	for _, p := range patches {
		read := v.readPatched
		if p.File&extentFold != 0 {
			if room := v.capacity.Load(); room != nil && room.Available == 0 {
				return Folding{Payload: f.Payload, Damaged: f.Damaged}, nil // the rest take new blocks
			}
			read = v.readPatchedExtent
		}
		version, damaged, err := read(p, block[:])
		if err != nil {
			return f, fmt.Errorf("volume %s: read a patched block of inode %d: %w", v.name, p.File&^extentFold, err)
		}
		if f.Damaged = append(f.Damaged, damaged...); version != 0 {
			f.Payload = append(appendNumbers(f.Payload, p.File, p.Block, version), block[:]...)
		}
	}
	return f, nil
}

// readPatched reads a block with its patch, and returns the version of the patch. That is 0 if the
// patch is gone or the block cannot be read.
func (v *Volume) readPatched(p content.Patch, block []byte) (version uint64, damaged []content.Range, err error) {
	plan, faults, err := v.readBlocks(content.Range{File: p.File, First: p.Block, End: p.Block + 1}, content.Cache, block)
	if err != nil || faults.Any() {
		return 0, faults.Damaged, err
	}
	plan.Patch(block)
	return plan.PatchVersion(), nil, nil
}

// appendExtentPatches appends the patches of extents that follow after, up to maxFolds in all.
func (tx *Tx) appendExtentPatches(patches []content.Patch, after content.Patch) []content.Patch {
	from := jobKey{kind: queuePatch}
	if after.File&extentFold != 0 {
		from.id, from.n = Ino(after.File&^extentFold), after.Block+1
	}
	tx.scanJobs(from, jobKey{kind: queuePatch + 1}, func(k jobKey, _ []byte) bool {
		if len(patches) < maxFolds {
			patches = append(patches, content.Patch{File: uint64(k.id) | extentFold, Block: k.n})
		}
		return len(patches) < maxFolds
	})
	return patches
}

// patchedExtent returns the file and the extent of a patch, unless they are gone.
func (tx *Tx) patchedExtent(p content.Patch) (*Inode, extent, bool) {
	n, errno := tx.inode(Ino(p.File &^ extentFold))
	if errno == OK && n.mapped && n.storage.size <= maxStorageBytes && p.Block < content.BlocksTo(n.Size) {
		for e := range tx.eachExtent(n, p.Block, p.Block+1) {
			return n, e, e.patch != nil
		}
	}
	return nil, extent{}, false
}

// readPatchedExtent is like readPatched, for the patch of an extent.
func (v *Volume) readPatchedExtent(p content.Patch, block []byte) (version uint64, damaged []content.Range, err error) {
	err = v.inspect(func(tx *Tx) error {
		n, e, ok := tx.patchedExtent(p)
		if !ok {
			return nil
		}
		// If the block changes during the read, so does its version, and the fold is ignored.
		count, _, errno := tx.Read(n, p.Block*blockBytes, block)
		if clear(block[count:]); tx.damage != nil {
			damaged = tx.damage.Damaged
		} else if errno == OK {
			version = e.born
		}
		return nil
	})
	return version, damaged, err
}

// applyFolds applies an EntryFold.
func (tx *Tx) applyFolds(b []byte) error {
	if len(b)%foldBytes != 0 {
		return fmt.Errorf("%w: folds of %d bytes", ErrBadEntry, len(b))
	}
	for fold := range slices.Chunk(b, foldBytes) {
		p := content.Patch{File: binary.BigEndian.Uint64(fold), Block: binary.BigEndian.Uint64(fold[8:]), Version: binary.BigEndian.Uint64(fold[16:])}
		if p.File&extentFold != 0 {
			if n, e, ok := tx.patchedExtent(p); ok && e.born == p.Version && tx.disksHold(blockBytes) {
				m := *n
				tx.remap(&m, func(to *mapper) { to.writeBlocks(p.Block, fold[24:]) })
				tx.changeQuietly(&m)
			}
			continue
		}
		n, errno := tx.record(Ino(p.File))
		if errno != OK || !n.hasBlocks() {
			continue // disk errors are in tx.err
		}
		if f := n.file(); tx.blocks.Fold(&f, p, fold[24:]) {
			tx.changeQuietly(n)
		}
	}
	return nil
}
