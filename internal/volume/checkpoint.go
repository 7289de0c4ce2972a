package volume

import (
	"context"
	"encoding/binary"
	"fmt"

	"holdfast/internal/storage/store"
)

// Checkpoint makes everything applied so far durable and returns the last index that may be dropped
// from the log. Apply may run concurrently.
//
// The order of the steps matters. The objects are synced first, because a crash may preserve any
// later metadata change. Only then are the effect records deleted. Finally the metadata is flushed,
// because log entries may be dropped only when a crash can no longer bring their effect records
// back.
func (v *Volume) Checkpoint(ctx context.Context) (index uint64, err error) {
	v.checkpointMu.Lock()
	defer v.checkpointMu.Unlock()
	v.mu.RLock()
	valid, last := v.valid, v.checkpoint
	index = v.state.applied // all object writes up to this index have completed
	v.mu.RUnlock()
	if !valid {
		return 0, fmt.Errorf("volume %s: checkpoint: %w", v.name, ErrInvalid)
	}
	if index == last {
		return index, nil
	}
	if err := v.store.SyncObjects(ctx); err != nil {
		return 0, v.reportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.name, err), true)
	}
	var b store.Batch
	b.Set(keyCheckpoint, binary.BigEndian.AppendUint64(nil, index))
	b.DeleteRange(effectsKey(last), effectsKey(index+1))
	if err := v.store.Commit(&b); err != nil {
		return 0, v.reportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.name, err), true)
	}
	if err := v.store.FlushMeta(ctx); err != nil {
		return 0, v.reportDamage(fmt.Errorf("volume %s: checkpoint: %w", v.name, err), true)
	}
	v.mu.Lock()
	v.checkpoint = index
	v.mu.Unlock()
	return index, nil
}
