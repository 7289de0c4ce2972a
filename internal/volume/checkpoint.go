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

	sweeps, err := sweeperOf(v).planSweeps()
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
	if index == previous && len(sweeps) == 0 && !sweeperOf(v).hasFreed(1 /* bytes */) {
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

	err = sweeperOf(v).sweepPacks(ctx, sweeps)
	if err == nil {
		err = sweeperOf(v).sweepBundles(ctx, index)
	}
	if err != nil {
		err = fmt.Errorf("volume %s: free unused space: %w", v.base.Name, err)
		return index, v.base.ReportDamage(err, true /* stops */)
	}
	return index, nil
}

// HasUnswept reports whether a checkpoint would have packs to sweep, or at least the given bytes of
// bundles.
func (v *Volume) HasUnswept(bytes uint64) (some bool) {
	// The next checkpoint reports any error.
	err := v.Blocks.ViewBlocks(func(blocks *content.Txn) { some = len(blocks.Unswept(1 /* limit */)) > 0 })
	return err == nil && (some || sweeperOf(v).hasFreed(bytes))
}
