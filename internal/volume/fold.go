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
	err = v.viewBlocks(func(t *content.Txn) {
		if patches = t.Patches(after, maxFolds); len(patches) == 0 && after == (content.Patch{}) {
			v.patched.Store(false)
		}
	})
	if err != nil {
		return f, v.reportDamage(fmt.Errorf("volume %s: list patches: %w", v.name, err), false)
	}
	if len(patches) == maxFolds {
		f.Next = patches[maxFolds-1]
	}
	var block [blockBytes]byte
	for _, p := range patches {
		r := content.Range{File: p.File, First: p.Block, End: p.Block + 1}
		plan, faults, err := v.readBlocks(r, content.Cache, block[:])
		switch {
		case err != nil:
			return f, fmt.Errorf("volume %s: read a patched block of inode %d: %w", v.name, p.File, err)
		case faults.Any():
			f.Damaged = append(f.Damaged, faults.Damaged...)
		case plan.PatchVersion() != 0:
			plan.Patch(block[:])
			for _, n := range [...]uint64{p.File, p.Block, plan.PatchVersion()} {
				f.Payload = binary.BigEndian.AppendUint64(f.Payload, n)
			}
			f.Payload = append(f.Payload, block[:]...)
		}
	}
	return f, nil
}

// applyFolds applies an EntryFold.
func (tx *Tx) applyFolds(b []byte) error {
	if len(b)%foldBytes != 0 {
		return fmt.Errorf("%w: folds of %d bytes", ErrBadEntry, len(b))
	}
	for fold := range slices.Chunk(b, foldBytes) {
		p := content.Patch{File: binary.BigEndian.Uint64(fold), Block: binary.BigEndian.Uint64(fold[8:]), Version: binary.BigEndian.Uint64(fold[16:])}
		n, errno := tx.inode(Ino(p.File))
		if errno != OK || !n.hasBlocks() {
			continue // disk errors are in tx.err
		}
		if f := n.file(); tx.blocks.Fold(&f, p, fold[24:]) {
			tx.changeQuietly(n)
		}
	}
	return nil
}
