package diskstore

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Cache keeps metadata in memory: Pebble's blocks, and the records and ranges that have been read
// from them. The memtables of the stores come on top of its size.
type Cache struct {
	blocks  *pebble.Cache
	records recordCache

	maxSpanBytes int64 // see spanCache.limit
	spanBytes    atomic.Int64

	stores        atomic.Int64
	memTableBytes atomic.Int64              // of all stores
	droppedAt     atomic.Pointer[time.Time] // see dropBlocks
}

// NewCache returns a Cache of the given size. There is no Close, because Pebble kills the process
// if a store is opened with a closed cache, which could happen during node shutdown.
func NewCache(bytes int64) *Cache {
	// Blocks get the most, because they hold the most records in a byte.
	sixteenth := bytes / 16
	c := &Cache{blocks: pebble.NewCache(11 * sixteenth), maxSpanBytes: 2 * sixteenth}
	c.records.init(3 * sixteenth)
	runtime.AddCleanup(c, (*pebble.Cache).Unref, c.blocks)
	return c
}

// Bytes returns the size of the cached metadata.
func (c *Cache) Bytes() int64 { return c.blocks.Size() + c.records.size() + c.spanBytes.Load() }

// memTableCredit gives back to the block cache what Pebble has reserved there for the memtables of
// a store. A few stores that are written to would otherwise leave no room for blocks.
type memTableCredit struct {
	mu      sync.Mutex
	bytes   uint64
	release func() // nil if bytes is 0
}

// set changes the credit, which is a negative reservation.
func (m *memTableCredit) set(cache *Cache, bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if bytes == m.bytes {
		return
	}

	// The old credit ends last, so that no blocks are evicted in between.
	if m.release != nil {
		defer m.release()
	}
	m.release = nil
	if bytes > 0 {
		m.release = cache.blocks.Reserve(-int(bytes))
	}
	cache.memTableBytes.Add(int64(bytes) - int64(m.bytes))
	m.bytes = bytes
}

// creditMemTables brings the store's memTableCredit up to date. It covers the two memtables that
// Pebble keeps. A backlog of more is taken from the blocks, so that it needs no further memory.
func (d *database) creditMemTables(metrics *pebble.Metrics) {
	reserved := metrics.MemTable.Size + metrics.MemTable.ZombieSize
	d.credit.set(d.cache, min(reserved, 2*d.memTableBytes))
}

// dropBlocks evicts the blocks of all stores, since Pebble can neither bypass its cache nor evict
// those of one. Hot records and spans stay. It does so at most once an hour, however many volumes
// are scrubbed, and however often a scrub fails and starts over.
func (c *Cache) dropBlocks() {
	last := c.droppedAt.Load()
	if last != nil && time.Since(*last) < time.Hour {
		return
	}
	c.droppedAt.Store(new(time.Now()))

	release := c.blocks.Reserve(int(c.blocks.MaxSize() + c.memTableBytes.Load()))
	release()
}

// spanShare returns the bytes that each store may use for spans, whatever the others use.
func (c *Cache) spanShare() int { return int(c.maxSpanBytes / max(c.stores.Load(), 1)) }
