package volume

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Checkpoint makes all finished entries durable and returns the last index that may be dropped
// from the log. It stops short of the Backlog. Apply may run concurrently.
//
// The order of the steps matters. The objects are synced first, because a crash may preserve any
// later metadata change. Only then are the effect records deleted. Finally the metadata is flushed,
// because log entries may be dropped only when a crash can no longer bring their effect records
// back. Packs and bundles are swept last, because a crash must not bring back a reference to a
// freed range.
func (v *Volume) Checkpoint(ctx context.Context) (index uint64, err error) {
	v.checkpointMu.Lock()
	defer v.checkpointMu.Unlock()

	fail := func(err error) error {
		return v.base.ReportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.base.Name, err), true /* stops */)
	}

	sweeps, err := v.planSweeps()
	if err != nil {
		return 0, fail(err)
	}

	var previous, logged uint64
	err = v.Blocks.ViewBlocks(func(*content.Txn) {
		previous = v.checkpointIndex
		index, logged = v.base.Written()

		// An unfinished entry may yet write to a range of a pack that a later one has freed.
		if index < v.base.State.Applied {
			sweeps = slices.DeleteFunc(sweeps, func(sweep content.Sweep) bool { return sweep.Follows(index) })
		}
	})
	if err != nil {
		return 0, fail(err)
	}
	if index == previous && len(sweeps) == 0 && !v.hasFreed(1 /* bytes */) {
		return index, nil
	}

	if err := v.base.Store.SyncObjects(ctx); err != nil {
		return 0, fail(err)
	}

	// The effect records up to and including index will never be replayed.
	var batch store.Batch
	batch.Set(schema.KeyCheckpoint, binary.BigEndian.AppendUint64(nil, index))
	batch.DeleteRange(schema.EffectsKey(previous), schema.EffectsKey(index+1))
	if err := v.base.Store.Commit(&batch); err != nil {
		return 0, fail(err)
	}
	if err := v.base.Store.FlushMeta(ctx); err != nil {
		return 0, fail(err)
	}

	v.base.UpdateLocal(func() {
		v.checkpointIndex = index
		v.checkpointedBytes.Store(logged)
	})

	err = v.sweepPacks(ctx, sweeps)
	if err == nil {
		err = v.sweepBundles(ctx, index)
	}
	if err != nil {
		err = fmt.Errorf("volume %s: free unused space: %w", v.base.Name, err)
		return index, v.base.ReportDamage(err, true /* stops */)
	}
	return index, nil
}

// maxSweeps is the number of packs that one checkpoint sweeps: 64 GiB of the largest.
const maxSweeps = 1024

// planSweeps returns the operations with which a checkpoint frees the unused ranges of packs.
// Entries may be applied between one pack and the next. The plans stay valid, because a range that
// has become unused is never used again.
func (v *Volume) planSweeps() (sweeps []content.Sweep, err error) {
	var packs []uint64
	err = v.Blocks.ViewBlocks(func(blocks *content.Txn) { packs = blocks.Unswept(maxSweeps) })
	if err != nil {
		return nil, err
	}

	for _, pack := range packs {
		err := v.Blocks.ViewBlocks(func(blocks *content.Txn) { sweeps = append(sweeps, blocks.Sweep(pack)) })
		if err != nil {
			return sweeps, err
		}
	}
	return sweeps, nil
}

// HasUnswept reports whether a checkpoint would have packs to sweep, or at least the given bytes of
// bundles.
func (v *Volume) HasUnswept(bytes uint64) (some bool) {
	// The next checkpoint reports any error.
	err := v.Blocks.ViewBlocks(func(blocks *content.Txn) { some = len(blocks.Unswept(1 /* limit */)) > 0 })
	return err == nil && (some || v.hasFreed(bytes))
}

// hasFreed reports whether at least the given bytes of bundles await a sweep.
func (v *Volume) hasFreed(bytes uint64) bool {
	var found uint64

	// The next sweep reports any error.
	_ = content.ScanFreed(v.base.Store, func(freed content.Freed) bool {
		found += freed.Blocks() * content.BlockBytes
		return found < bytes
	})
	return found >= bytes
}

// sweepPacks frees the ranges of packs that no file refers to, as planSweeps has planned.
func (v *Volume) sweepPacks(ctx context.Context, sweeps []content.Sweep) error {
	if len(sweeps) == 0 {
		return nil
	}

	for i := range sweeps {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := content.Apply(sweeps[i].Ops, v.base.Store, v.base.Packs); err != nil {
			return err
		}
	}

	// A crash could leak the space if the packs were recorded as swept before this is durable.
	if err := v.base.Store.SyncObjects(ctx); err != nil {
		return err
	}

	return v.Blocks.ChangeLocal(func(blocks *content.Txn) {
		for i := range sweeps {
			blocks.MarkSwept(&sweeps[i])
		}
	})
}

// maxFreedRanges is the number of ranges of bundles that one checkpoint frees. The log cannot be
// truncated meanwhile.
const maxFreedRanges = 128 << 10

// sweepBundles frees the ranges of bundles that were unused at the checkpoint with the given index.
func (v *Volume) sweepBundles(ctx context.Context, index uint64) error {
	var unused []content.Range
	err := content.ScanFreed(v.base.Store, func(freed content.Freed) bool {
		if freed.Index <= index {
			unused = append(unused, freed.Range)
		}
		return len(unused) < maxFreedRanges
	})
	if err != nil || len(unused) == 0 {
		return err
	}

	if err := content.SweepBundles(ctx, v.base.Store, unused); err != nil {
		return err
	}
	return v.markFreed(ctx, unused)
}

// rangesPerStep is the number of ranges whose local records change while entries wait.
const rangesPerStep = 128

// markFreed drops the records of ranges whose space has been given back to the host.
func (v *Volume) markFreed(ctx context.Context, ranges []content.Range) error {
	// A crash could leak the space if the records went first.
	if err := v.base.Store.SyncObjects(ctx); err != nil {
		return err
	}

	for step := range slices.Chunk(ranges, rangesPerStep) {
		err := v.Blocks.ChangeLocal(func(blocks *content.Txn) {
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
