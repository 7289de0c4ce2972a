package txn

import (
	"fmt"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Commit stores the entry's changes in one batch and makes them visible to readers. The order
// within the batch does not matter, because its keys are distinct.
func (tx *Tx) Commit() error {
	b := &tx.Batch
	for ino, n := range tx.Inodes {
		if n == nil {
			b.Delete(schema.InodeKey(ino))
		} else {
			b.Set(schema.InodeKey(ino), schema.EncodeInode(n))
		}
	}
	for id, d := range tx.Dirents.changed {
		if d.gone {
			b.Delete(schema.DirentKey(id.Dir, id.Cookie))
		} else {
			b.Set(schema.DirentKey(id.Dir, id.Cookie), d.Encode())
		}
	}
	for ino, data := range tx.Inline {
		if data == nil {
			b.Delete(schema.InlineKey(ino))
		} else {
			b.Set(schema.InlineKey(ino), data)
		}
	}
	for ino, orphan := range tx.Orphans {
		if orphan {
			b.Set(schema.OrphanKey(ino), nil)
		} else {
			b.Delete(schema.OrphanKey(ino))
		}
	}
	tx.publishXattrs(b)
	tx.publishAudit()
	tx.Switch.publish(b)
	tx.Records.Publish(b)
	tx.publishDatasets(b)
	for key, u := range tx.Space.Counters {
		key.Set(b, u)
	}
	tx.Blocks.Publish(b)
	if len(tx.Blocks.Ops) > 0 {
		b.Set(schema.EffectsKey(tx.Index), content.EncodeOps(tx.Blocks.Ops, tx.Entry))
	}
	b.Set(schema.KeyState, tx.State.Encode())
	base := tx.Base
	if err := base.Store.Commit(b); err != nil {
		return fmt.Errorf("commit metadata: %w", err)
	}
	base.State = tx.State
	base.Exports = tx.exports
	base.Handles = tx.handles
	if tx.Switch.changed {
		base.Predecessor.Store(tx.Switch.Predecessor)
	}
	base.Missing.Store(tx.Blocks.Missing)
	if tx.Blocks.Patched {
		base.Patched.Store(true)
	}
	if tx.Jobs.Working != nil {
		base.Working.Store(*tx.Jobs.Working)
	}
	base.Datasets.update(tx.Datasets.Changed)
	base.cacheCounters(tx.Space.Counters)
	for ino, n := range tx.Inodes {
		if n == nil {
			base.Cache.remove(ino)
		} else {
			base.Cache.put(n)
		}
	}
	return nil
}

func (tx *Tx) publishDatasets(b *store.Batch) {
	for root, ds := range tx.Datasets.Changed {
		if ds == nil {
			b.Delete(schema.NumberKey(schema.PrefixDataset, uint64(root)))
		} else {
			b.Set(schema.NumberKey(schema.PrefixDataset, uint64(root)), schema.MustMarshal(ds))
		}
	}
}

// publishXattrs puts the changes of extended attributes into the entry's batch.
func (tx *Tx) publishXattrs(b *store.Batch) {
	for id, value := range tx.Xattrs {
		if value == nil {
			b.Delete(schema.XattrKey(id.Ino, id.Name))
		} else {
			b.Set(schema.XattrKey(id.Ino, id.Name), value)
		}
	}
}
