package txn

import (
	"fmt"

	"holdfast/internal/base/invariants"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Commit stores the entry's changes in one batch and makes them visible to readers. The order in
// which the maps are visited does not matter, because their keys are distinct. The caller should
// call Store.Spill once it has released the lock.
func (tx *Tx) Commit() error {
	if invariants.Enabled && !tx.failed() {
		tx.Space.assertEntry()
		tx.Blocks.AssertEntry()
	}

	batch := &tx.Batch
	tx.publishFiles(batch)
	tx.publishXattrs(batch)
	tx.publishAudit()
	tx.Switch.publish(batch)
	tx.Records.Publish(batch)
	tx.publishDatasets(batch)
	for key, usage := range tx.Space.Counters {
		key.Set(batch, usage)
	}
	tx.Blocks.Publish(batch)
	if len(tx.Blocks.Ops) > 0 {
		// Redo repeats the changes of objects from this record if a crash loses them.
		const usualOpBytes = 32
		effects := content.AppendOps(tx.Arena.Buffer(usualOpBytes*len(tx.Blocks.Ops)), tx.Blocks.Ops, tx.Entry)
		batch.Set(tx.Arena.Copy(schema.EffectsKey(tx.Index)), effects)
	}
	batch.Set(schema.KeyState, tx.State.Append(tx.Arena.Buffer(schema.MaxStateBytes)))

	if err := tx.Base.Store.Stage(batch); err != nil {
		return fmt.Errorf("commit metadata: %w", err)
	}

	tx.updateBase()
	return nil
}

// publishFiles puts the changes of inodes, directory entries, inline content and orphans into the
// entry's batch.
func (tx *Tx) publishFiles(batch *store.Batch) {
	for ino, inode := range tx.Inodes {
		if inode == nil {
			batch.Delete(schema.InodeKey(ino))
		} else {
			record := schema.AppendInode(tx.Arena.Buffer(schema.UsualInodeBytes), inode)
			batch.Set(tx.Arena.Copy(schema.InodeKey(ino)), record)
		}
	}

	for id, change := range tx.Dirents.changed {
		if change.gone {
			batch.Delete(schema.DirentKey(id.Dir, id.Cookie))
		} else {
			batch.Set(schema.DirentKey(id.Dir, id.Cookie), change.Encode())
		}
	}

	for ino, data := range tx.Inline {
		if data == nil {
			batch.Delete(schema.InlineKey(ino))
		} else {
			batch.Set(schema.InlineKey(ino), data)
		}
	}

	for ino, orphan := range tx.Orphans {
		if orphan {
			batch.Set(schema.OrphanKey(ino), nil)
		} else {
			batch.Delete(schema.OrphanKey(ino))
		}
	}
}

// updateBase brings what the Base keeps in memory up to date with the committed changes.
func (tx *Tx) updateBase() {
	base := tx.Base
	tx.stampRecords()
	base.Changing = false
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
	for ino, inode := range tx.Inodes {
		if inode == nil {
			base.Cache.remove(ino)
		} else {
			base.Cache.put(inode)
		}
	}
}

// publishDatasets puts the changes of datasets into the entry's batch.
func (tx *Tx) publishDatasets(batch *store.Batch) {
	for root, dataset := range tx.Datasets.Changed {
		key := schema.NumberKey(schema.PrefixDataset, uint64(root))
		if dataset == nil {
			batch.Delete(key)
		} else {
			batch.Set(key, schema.MustMarshal(dataset))
		}
	}
}

// publishXattrs puts the changes of extended attributes into the entry's batch.
func (tx *Tx) publishXattrs(batch *store.Batch) {
	for id, value := range tx.Xattrs {
		if value == nil {
			batch.Delete(schema.XattrKey(id.Ino, id.Name))
		} else {
			batch.Set(schema.XattrKey(id.Ino, id.Name), value)
		}
	}
}
