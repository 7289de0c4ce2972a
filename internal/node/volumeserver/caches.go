package volumeserver

import (
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
)

// Caches are what the copies of all volumes of a node keep in memory of what is on disk.
type Caches struct {
	blocks *diskstore.Cache
	recent uint64 // bytes of the newest metadata of a volume, which are taken from blocks
	inodes *volume.Inodes
	log    *wal.Memory
}

// NewCaches returns caches of so many bytes together. Half are for blocks of metadata and what
// changed there of late, a third for decoded inodes, and the rest for log entries, which members
// that are a little behind need.
func NewCaches(bytes int64) *Caches {
	return &Caches{
		blocks: diskstore.NewCache(bytes / 2),
		recent: uint64(min(max(bytes/12, 4<<20), 16<<20)),
		inodes: volume.NewInodes(bytes / 3),
		log:    wal.NewMemory(bytes / 6),
	}
}
