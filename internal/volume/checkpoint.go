package volume

import (
	"context"
	"encoding/binary"
	"fmt"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Checkpoint makes everything applied so far durable and returns the last index that may be dropped
// from the log. Apply may run concurrently.
//
// The order of the steps matters. The objects are synced first, because a crash may preserve any
// later metadata change. Only then are the effect records deleted. Finally the metadata is flushed,
// because log entries may be dropped only when a crash can no longer bring their effect records
// back. Packs are swept last, because a crash must not bring back a reference to a freed range.
func (v *Volume) Checkpoint(ctx context.Context) (index uint64, err error) {
	v.checkpointMu.Lock()
	defer v.checkpointMu.Unlock()
	var last, logged uint64
	sweeps, err := v.planSweeps()
	if err == nil {
		err = v.Blocks.ViewBlocks(func(*content.Txn) {
			logged = v.base.State.Logged
			last, index = v.checkpoint, v.base.State.Applied // all object writes up to this index have completed
		})
	}
	if err != nil {
		return 0, v.base.ReportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.base.Name, err), true)
	}
	if index == last && len(sweeps) == 0 {
		return index, nil
	}
	if err := v.base.Store.SyncObjects(ctx); err != nil {
		return 0, v.base.ReportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.base.Name, err), true)
	}
	var b store.Batch
	b.Set(schema.KeyCheckpoint, binary.BigEndian.AppendUint64(nil, index))
	b.DeleteRange(schema.EffectsKey(last), schema.EffectsKey(index+1))
	if err := v.base.Store.Commit(&b); err != nil {
		return 0, v.base.ReportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.base.Name, err), true)
	}
	if err := v.base.Store.FlushMeta(ctx); err != nil {
		return 0, v.base.ReportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.base.Name, err), true)
	}
	v.base.Mu.Lock()
	v.checkpoint = index
	v.checkpointed.Store(logged)
	v.base.Mu.Unlock()
	return index, v.sweep(ctx, sweeps)
}

// maxSweeps is the number of packs that one checkpoint sweeps: 64 GiB of the largest.
const maxSweeps = 1024

// planSweeps returns the sweeps of a checkpoint. It holds off Apply for one pack at a time, since a
// dead range of a released pack stays dead.
func (v *Volume) planSweeps() (sweeps []content.Sweep, err error) {
	var packs []uint64
	err = v.Blocks.ViewBlocks(func(t *content.Txn) { packs = t.Unswept(maxSweeps) })
	for i := 0; i < len(packs) && err == nil; i++ {
		err = v.Blocks.ViewBlocks(func(t *content.Txn) { sweeps = append(sweeps, t.Sweep(packs[i])) })
	}
	return sweeps, err
}

// Unswept reports whether a checkpoint would have packs to sweep.
func (v *Volume) Unswept() (some bool) {
	_ = v.Blocks.ViewBlocks(func(t *content.Txn) { some = len(t.Unswept(1)) > 0 }) // the next checkpoint reports any error
	return some
}

// sweep frees the dead ranges of packs.
func (v *Volume) sweep(ctx context.Context, sweeps []content.Sweep) (err error) {
	if len(sweeps) == 0 {
		return nil
	}
	for i := 0; i < len(sweeps) && err == nil; i++ {
		err = content.Apply(sweeps[i].Ops, v.base.Store, v.base.Packs)
	}
	if err == nil {
		err = v.base.Store.SyncObjects(ctx) // or a crash could leak the space
	}
	if err == nil {
		v.base.ApplyMu.Lock()
		defer v.base.ApplyMu.Unlock()
		err = v.Blocks.ChangeLocal(func(t *content.Txn) {
			for i := range sweeps {
				t.Swept(&sweeps[i])
			}
		})
	}
	if err != nil {
		return v.base.ReportDamage(fmt.Errorf("volume %s: free unused space: %w", v.base.Name, err), true)
	}
	return nil
}
