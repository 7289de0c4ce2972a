package volume

import (
	"context"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/txn"
)

// sweeper gives the unused parts of packs and bundles back to the host.
type sweeper struct {
	base   *txn.Base
	blocks *filedata.Blocks
}

func sweeperOf(v *Volume) sweeper { return sweeper{base: &v.base, blocks: v.Blocks} }

// maxSweeps is the number of packs that one checkpoint sweeps: 64 GiB of the largest.
const maxSweeps = 1024

// planSweeps returns the operations with which a checkpoint frees the unused ranges of packs.
// Entries may be applied between one pack and the next. The plans stay valid, because a range that
// has become unused is never used again.
func (s sweeper) planSweeps() (sweeps []content.Sweep, err error) {
	var packs []uint64
	err = s.blocks.ViewBlocks(func(blocks *content.Txn) { packs = blocks.Unswept(maxSweeps) })
	if err != nil {
		return nil, err
	}

	for _, pack := range packs {
		err := s.blocks.ViewBlocks(func(blocks *content.Txn) { sweeps = append(sweeps, blocks.Sweep(pack)) })
		if err != nil {
			return sweeps, err
		}
	}
	return sweeps, nil
}

// hasFreed reports whether at least the given bytes of bundles await a sweep.
func (s sweeper) hasFreed(bytes uint64) bool {
	var found uint64

	// The next sweep reports any error.
	_ = content.ScanFreed(s.base.Store, func(freed content.Freed) bool {
		found += freed.Blocks() * content.BlockBytes
		return found < bytes
	})
	return found >= bytes
}

// sweepPacks frees the ranges of packs that no file refers to, as planSweeps has planned.
func (s sweeper) sweepPacks(ctx context.Context, sweeps []content.Sweep) error {
	if len(sweeps) == 0 {
		return nil
	}

	for i := range sweeps {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := content.Apply(sweeps[i].Ops, s.base.Store, s.base.Packs); err != nil {
			return err
		}
	}

	// A crash could leak the space if the packs were recorded as swept before this is durable.
	if err := s.base.Store.SyncObjects(ctx); err != nil {
		return err
	}

	return s.blocks.ChangeLocal(func(blocks *content.Txn) {
		for i := range sweeps {
			blocks.MarkSwept(&sweeps[i])
		}
	})
}

// maxFreedRanges is the number of ranges of bundles that one checkpoint frees. The log cannot be
// truncated meanwhile.
const maxFreedRanges = 128 << 10

// sweepBundles frees the ranges of bundles that were unused at the checkpoint with the given index.
func (s sweeper) sweepBundles(ctx context.Context, index uint64) error {
	var unused []content.Range
	err := content.ScanFreed(s.base.Store, func(freed content.Freed) bool {
		if freed.Index <= index {
			unused = append(unused, freed.Range)
		}
		return len(unused) < maxFreedRanges
	})
	if err != nil || len(unused) == 0 {
		return err
	}

	if err := content.SweepBundles(ctx, s.base.Store, unused); err != nil {
		return err
	}
	return s.markFreed(ctx, unused)
}

// rangesPerStep is the number of ranges whose local records change while entries wait.
const rangesPerStep = 128

// markFreed drops the records of ranges whose space has been given back to the host.
func (s sweeper) markFreed(ctx context.Context, ranges []content.Range) error {
	// A crash could leak the space if the records went first.
	if err := s.base.Store.SyncObjects(ctx); err != nil {
		return err
	}

	for step := range slices.Chunk(ranges, rangesPerStep) {
		err := s.blocks.ChangeLocal(func(blocks *content.Txn) {
			for _, span := range step {
				blocks.MarkFreed(span)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}
