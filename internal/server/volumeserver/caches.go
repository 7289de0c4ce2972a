package volumeserver

import (
	"holdfast/internal/base/memory"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume/txn"
)

// Caches holds the in-memory caches of on-disk data that all replicas on a node share.
type Caches struct {
	bytes    int64
	metadata *diskstore.Cache
	inodes   *txn.Inodes
	log      *wal.Memory
	// places and searches serve to find the paths of busy files.
	places   *txn.Places
	searches searchBudget
}

// NewCaches returns caches with the given total size in bytes. A third is for decoded inodes, up to
// a sixth for log entries, which slightly lagging members need, and a twelfth is left for
// memtables. The rest is for the stores' metadata.
func NewCaches(bytes int64) *Caches {
	// The log's part fills under any writes, whether or not a member lags.
	const maxLogBytes = 32 << 20
	logBytes := min(bytes/6, maxLogBytes)
	inodeBytes := bytes / 3

	// Entries in flight come on top. A small node admits as many bytes of them as its caches have.
	uncommittedBytes := min(bytes, 2*maxLogBytes)

	return &Caches{
		bytes:    bytes,
		metadata: diskstore.NewCache(bytes - inodeBytes - logBytes - bytes/memTablesDivisor),
		inodes:   txn.NewInodes(inodeBytes),
		places:   new(txn.Places),
		log:      wal.NewMemory(logBytes, uncommittedBytes),
	}
}

const memTablesDivisor = 12

// memTableBytes returns the size of a memtable on a node with the given number of volumes. If their
// part of the caches is too small, they take more memory rather than other parts.
func (c *Caches) memTableBytes(plan *memory.Plan, volumes int) uint64 {
	const minBytes, maxBytes = 8 << 20, 16 << 20
	const memTablesPerVolume = 2
	part := int(c.bytes / memTablesDivisor)
	share := part / memTablesPerVolume / max(volumes, 1)

	// A cache that has been set very small asks for small memtables too.
	least := min(max(part, minBytes/2), minBytes)
	return uint64(plan.PerVolume(min(max(share, least), maxBytes), volumes))
}

// openObjects returns how many object files each of the volumes keeps open, given the process's
// file descriptors. Opening a file costs more than reading a block from it. A volume with very
// much metadata keeps as many tables open besides.
func openObjects(plan *memory.Plan, descriptors uint64, volumes int) int {
	const minFiles, maxFiles = 512, 8192
	// An open file pins about 2 KiB in the kernel, and most descriptors are for connections.
	const memoryPerFile, descriptorsPerFile = 512 << 10, 16
	total := min(plan.Limit()/memoryPerFile, int(descriptors/descriptorsPerFile))
	return min(max(total/max(volumes, 1), minFiles), maxFiles)
}

// Bytes returns how much the caches hold. It never waits for a disk.
func (c *Caches) Bytes() uint64 {
	return uint64(c.metadata.Bytes() + c.inodes.Bytes() + c.log.Bytes())
}
