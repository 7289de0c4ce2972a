package txn

import (
	"context"
	"fmt"
	"maps"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
)

// Frozen is the metadata of a volume at one moment, for reading its snapshots in bulk. It has locks
// and a cache of its own, so a reader that waits for the disk holds up no entry, and evicts none of
// the clients' inodes. It is not safe for concurrent use.
type Frozen struct {
	// Base is only for Inspect. File data must be read through the volume's own Base.
	Base Base
	// Mark is a ChangeMark of the volume from no later than that moment.
	Mark uint64

	meta store.MetaSnapshot
}

// frozenInodesBytes is the cache size of a Frozen, whose reader uses an inode only briefly.
const frozenInodesBytes = 256 << 10

// Freeze captures the metadata. The caller must hold no lock, and must close the result. Reads fail
// once ctx has ended.
func (base *Base) Freeze(ctx context.Context) (*Frozen, error) {
	frozen := new(Frozen)
	var view uint32
	var wasValid bool
	base.View(func() {
		frozen.Mark = base.ChangeMark()
		view = base.Cache.view
		wasValid = base.Valid
	})

	// This may wait for the disk, so it runs without the lock. The tables below are thus a little
	// newer than the records, which makes no difference to a snapshot that existed throughout.
	meta, err := base.Store.SnapshotMeta()
	if err != nil {
		return nil, fmt.Errorf("volume %s: %w", base.Name, err)
	}
	frozen.meta = meta
	records := store.NewReadAhead(ctx, meta, base.MetadataDisk, base.ReadAheadBytes)

	base.View(func() {
		frozen.Base = Base{
			ID:          base.ID,
			Name:        base.Name,
			Store:       frozenStore{Store: noStore, records: records},
			Packs:       base.Packs,
			Hash:        base.Hash,
			StepRecords: base.StepRecords,
			WalkLevels:  base.WalkLevels,
			OnDamage:    base.OnDamage,
			Valid:       wasValid && base.Cache.view == view,
			State:       base.State,
			Exports:     base.Exports,
			Handles:     base.Handles,
			Datasets: datasetTable{
				ByRoot: maps.Clone(base.Datasets.ByRoot),
				ByPath: maps.Clone(base.Datasets.ByPath),
			},
			Cache: inodeCache{Inodes: NewInodes(frozenInodesBytes)},
		}
		frozen.Base.Missing.Store(base.Missing.Load())
	})
	return frozen, nil
}

// Close lets the store free the records that have been replaced since.
func (f *Frozen) Close() error { return f.meta.Close() }

// frozenStore is a store that has nothing but records to read.
type frozenStore struct {
	store.Store
	records store.Reader
}

// Get implements store.Store.
func (s frozenStore) Get(key []byte) ([]byte, error) { return s.records.Get(key) }

// GetCached implements store.Store.
func (s frozenStore) GetCached([]byte) ([]byte, error) { return nil, store.ErrNotCached }

// Scan implements store.Store.
func (s frozenStore) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return s.records.Scan(lo, hi, fn)
}

// ScanCached implements store.Store.
func (s frozenStore) ScanCached(lo, _ []byte, _ func(key, value []byte) bool) (rest []byte) {
	return lo
}

// InodePage returns up to limit numbers from first on that have a Record, and caches those. The Tx
// must be read-only.
func (tx *Tx) InodePage(first schema.Ino, limit int) (inos []schema.Ino) {
	tx.Records.Scan(schema.InodeKey(first), []byte{schema.PrefixInode + 1}, func(key, value []byte) bool {
		inode, err := schema.DecodeInode(schema.InoOfKey(key), value)
		if err != nil {
			_ = tx.Fail("read inode", err) // The Tx keeps the error.
			return false
		}

		tx.Base.Cache.put(inode)
		inos = append(inos, inode.Ino)
		return len(inos) < limit
	})
	return inos
}
