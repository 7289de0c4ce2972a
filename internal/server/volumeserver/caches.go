package volumeserver

import (
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume/txn"
)

// Caches holds the in-memory caches of on-disk data that all replicas on a node share.
type Caches struct {
	blocks      *diskstore.Cache
	recentBytes int // bytes for each volume's newest metadata, taken from blocks
	inodes      *txn.Inodes
	log         *wal.Memory
	// places and searches serve to find the paths of busy files.
	places   *txn.Places
	searches searchBudget
}

// NewCaches returns caches with the given total size in bytes. Half is for metadata blocks and
// recent metadata changes, a third is for decoded inodes, and the rest is for log entries, which
// slightly lagging members need.
func NewCaches(bytes int64) *Caches {
	const minRecent, maxRecent = 4 << 20, 16 << 20
	recent := min(max(bytes/12, minRecent), maxRecent)

	return &Caches{
		blocks:      diskstore.NewCache(bytes / 2),
		recentBytes: int(recent),
		inodes:      txn.NewInodes(bytes / 3),
		places:      new(txn.Places),
		log:         wal.NewMemory(bytes / 6),
	}
}

// Bytes returns how much the caches hold. It never waits for a disk.
func (c *Caches) Bytes() uint64 {
	return uint64(c.blocks.Bytes() + c.inodes.Bytes() + c.log.Bytes())
}
