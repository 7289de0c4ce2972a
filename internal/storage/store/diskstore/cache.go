package diskstore

import (
	"runtime"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Cache keeps metadata in memory: Pebble's blocks, and the records and ranges that have been read
// from them. The memtables of the stores come on top of its size.
type Cache struct {
	blocks  *pebble.Cache
	records recordCache

	maxSpanBytes int64 // divided equally among the stores
	spanBytes    atomic.Int64

	stores        atomic.Int64
	memTableBytes atomic.Int64 // of all stores
}

// NewCache returns a Cache of the given size. There is no Close, because Pebble kills the process
// if a store is opened with a closed cache, which could happen during node shutdown.
func NewCache(bytes int64) *Cache {
	// Blocks get the most, because they hold the most records in a byte.
	sixteenth := bytes / 16
	c := &Cache{blocks: pebble.NewCache(12 * sixteenth), maxSpanBytes: sixteenth}
	c.records.init(3 * sixteenth)
	runtime.AddCleanup(c, (*pebble.Cache).Unref, c.blocks)
	return c
}

// Bytes returns the size of the cached metadata.
func (c *Cache) Bytes() int64 { return c.blocks.Size() + c.records.size() + c.spanBytes.Load() }

// join counts a store as a user of the cache until it calls leave.
func (c *Cache) join(memTableBytes int) (leave func()) {
	// Pebble reserves the memory of its memtables in the block cache, and keeps two of them even when
	// idle. A few stores would leave no room for blocks, so a negative reservation makes up for it.
	both := 2 * memTableBytes
	release := c.blocks.Reserve(-both)
	c.memTableBytes.Add(int64(both))
	c.stores.Add(1)

	return func() {
		c.stores.Add(-1)
		c.memTableBytes.Add(-int64(both))
		release()
	}
}

// dropBlocks evicts the blocks of all stores, since Pebble can neither bypass its cache nor evict
// those of one. Hot records and spans stay.
func (c *Cache) dropBlocks() {
	release := c.blocks.Reserve(int(c.blocks.MaxSize() + c.memTableBytes.Load()))
	release()
}

// spanShare returns the bytes that each store may use for spans.
func (c *Cache) spanShare() int { return int(c.maxSpanBytes / max(c.stores.Load(), 1)) }
