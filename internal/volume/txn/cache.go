package txn

import (
	"math/bits"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"

	"holdfast/internal/volume/schema"
)

// Inodes is a cache of decoded inodes, which several volumes may share (Config.Inodes). Inodes that
// have not been used recently are evicted first.
type Inodes struct {
	shards   [cacheShards]cacheShard
	lastView atomic.Uint32 // last view number assigned
}

const (
	cacheShards = 16
	// inodeOverhead is the approximate per-inode overhead in a shard, in bytes.
	inodeOverhead = 60
	// DefaultInodesBytes is the cache size of a volume that does not share its cache.
	DefaultInodesBytes = 16 << 20
)

// NewInodes returns a cache of the given size.
func NewInodes(bytes int64) *Inodes {
	c := new(Inodes)
	for i := range c.shards {
		c.shards[i].maxBytes = bytes / cacheShards
	}
	return c
}

// Bytes returns the size of the cached inodes.
func (c *Inodes) Bytes() int64 {
	var total int64
	for i := range c.shards {
		shard := &c.shards[i]
		shard.mu.Lock()
		total += shard.bytes
		shard.mu.Unlock()
	}
	return total
}

// inodeCache is a volume's view of Inodes. It always holds the published state, because readers
// fill it under the shared volume lock and Apply updates it under the exclusive lock.
type inodeCache struct {
	*Inodes
	view uint32 // identifies this volume's inodes in the cache
}

// cacheShard is a hash table with linear probing and CLOCK eviction: the hand skips inodes used
// since its last visit and evicts the others. It is not a Go map because CPU cache misses dominate
// a large listing, and here an inode's slot can be computed without incurring one.
type cacheShard struct {
	maxBytes int64

	mu    sync.Mutex
	bytes int64
	slots []cacheSlot // length is zero or a power of two; at least a quarter are empty
	count int
	hand  uint64
}

type cacheSlot struct {
	inode        *schema.Inode // nil: empty
	ino          schema.Ino
	view         uint32
	recentlyUsed bool
}

func (s *cacheSlot) isEmpty() bool { return s.inode == nil }

// golden is 2^64 divided by the golden ratio. Its consecutive multiples are evenly distributed
// modulo 2^64 (Knuth, TAOCP 3, section 6.4).
const golden = 0x9e3779b97f4a7c15

// slotFor maps a 64-bit value, taken as a fraction of 2^64, to a slot index.
func (s *cacheShard) slotFor(fraction uint64) int {
	i, _ := bits.Mul64(fraction, uint64(len(s.slots)))
	return int(i)
}

// home returns the first slot to probe for an inode.
func (s *cacheShard) home(view uint32, ino schema.Ino) int {
	// The remainder has chosen the shard, so only the quotient tells its inodes apart.
	return s.slotFor((uint64(ino/cacheShards) + uint64(view)<<32) * golden)
}

// find returns an inode's slot, or the empty slot where it belongs. slots must not be empty.
func (s *cacheShard) find(view uint32, ino schema.Ino) int {
	mask := len(s.slots) - 1
	for i := s.home(view, ino); ; i = (i + 1) & mask {
		slot := &s.slots[i]
		if slot.isEmpty() {
			return i
		}
		if slot.ino == ino && slot.view == view {
			return i
		}
	}
}

// cachedBytes returns the memory that an inode takes in the cache.
func cachedBytes(inode *schema.Inode) int64 {
	return int64(unsafe.Sizeof(*inode)) + inodeOverhead + int64(len(inode.Target)) + int64(inode.ACLBytes())
}

func (c *inodeCache) shard(ino schema.Ino) *cacheShard { return &c.shards[ino%cacheShards] }

// get returns a cached inode and marks it as used. It returns nil if the inode is not cached.
func (c *inodeCache) get(ino schema.Ino) *schema.Inode {
	shard := c.shard(ino)
	shard.mu.Lock()
	defer shard.mu.Unlock()

	if shard.count == 0 {
		return nil
	}
	slot := &shard.slots[shard.find(c.view, ino)]
	slot.recentlyUsed = true
	return slot.inode
}

// prefetch loads the inodes of up to ListAhead entries into the CPU cache. The inodes of a large
// directory are scattered in memory, so get incurs two cache misses for each. The tight loops here,
// which take no lock per entry, let the CPU overlap those misses.
func (c *inodeCache) prefetch(entries []schema.DirEntry) {
	for i := range c.shards {
		c.shards[i].mu.Lock()
	}
	likely := make([]*schema.Inode, 0, ListAhead)
	for _, entry := range entries {
		if shard := c.shard(entry.Ino); shard.count > 0 {
			likely = append(likely, shard.slots[shard.home(c.view, entry.Ino)].inode)
		}
	}
	for i := range c.shards {
		c.shards[i].mu.Unlock()
	}

	// The sum means nothing. It keeps the compiler from dropping the loads.
	var sum uint64
	for _, inode := range likely {
		if inode != nil {
			sum += uint64(inode.Ino) + uint64(inode.Mtime) + inode.Change
		}
	}
	runtime.KeepAlive(sum)
}

// put adds or replaces an inode, and evicts others to make room for it.
func (c *inodeCache) put(inode *schema.Inode) {
	shard := c.shard(inode.Ino)
	shard.mu.Lock()
	defer shard.mu.Unlock()

	wasCached := shard.remove(c.view, inode.Ino)
	shard.bytes += cachedBytes(inode)
	for shard.bytes > shard.maxBytes && shard.count > 0 {
		shard.evict()
	}

	// A quarter of the slots stay empty, so that probes are short.
	shard.count++
	if shard.count > len(shard.slots)/4*3 {
		shard.grow()
	}
	shard.slots[shard.find(c.view, inode.Ino)] = cacheSlot{
		inode:        inode,
		ino:          inode.Ino,
		view:         c.view,
		recentlyUsed: wasCached,
	}
}

// grow doubles the number of slots.
func (s *cacheShard) grow() {
	old := s.slots
	s.slots = make([]cacheSlot, max(2*len(old), 16))
	for _, slot := range old {
		if !slot.isEmpty() {
			s.slots[s.find(slot.view, slot.ino)] = slot
		}
	}
}

// evict advances the hand to the next inode that was not used recently and drops it. The hand jumps
// around the table, because a sequential sweep would leave the slots ahead of it crowded and
// lengthen the probes there.
func (s *cacheShard) evict() {
	for {
		s.hand += golden
		i := s.slotFor(s.hand)
		slot := &s.slots[i]
		if slot.isEmpty() {
			continue
		}

		if !slot.recentlyUsed {
			s.clearSlot(i)
			return
		}
		slot.recentlyUsed = false
	}
}

// remove drops an inode, and reports whether it was there.
func (s *cacheShard) remove(view uint32, ino schema.Ino) bool {
	if s.count == 0 {
		return false
	}
	i := s.find(view, ino)
	if s.slots[i].isEmpty() {
		return false
	}

	s.clearSlot(i)
	return true
}

// clearSlot clears a slot and shifts back the inodes whose probe would now stop at the gap.
func (s *cacheShard) clearSlot(gap int) {
	s.bytes -= cachedBytes(s.slots[gap].inode)
	s.count--

	mask := len(s.slots) - 1
	for i := (gap + 1) & mask; !s.slots[i].isEmpty(); i = (i + 1) & mask {
		slot := s.slots[i]
		distanceFromHome := (i - s.home(slot.view, slot.ino)) & mask
		distanceFromGap := (i - gap) & mask
		if distanceFromHome >= distanceFromGap {
			s.slots[gap] = slot
			gap = i
		}
	}
	s.slots[gap] = cacheSlot{}
}

func (c *inodeCache) remove(ino schema.Ino) {
	shard := c.shard(ino)
	shard.mu.Lock()
	shard.remove(c.view, ino)
	shard.mu.Unlock()
}

// Clear invalidates the volume's inodes. Entries under the old view number are never used again and
// are eventually evicted.
func (c *inodeCache) Clear() { c.view = c.lastView.Add(1) }
