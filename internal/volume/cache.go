package volume

import (
	"math/bits"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"
)

// Inodes is room for the inodes that volumes keep decoded; several may share it (Config.Inodes).
// What was not used since the last look goes first.
type Inodes struct {
	shards [cacheShards]cacheShard
	views  atomic.Uint32 // numbers given out
}

const (
	cacheShards = 16
	// inodeOverhead is about what an inode takes in a shard besides itself.
	inodeOverhead = 60
	// defaultInodesBytes is for a volume that shares with none.
	defaultInodesBytes = 16 << 20
)

// NewInodes returns room for bytes.
func NewInodes(bytes int64) *Inodes {
	c := new(Inodes)
	for i := range c.shards {
		c.shards[i].limit = bytes / cacheShards
	}
	return c
}

// inodeCache is a volume's part of Inodes. It is filled by readers under the shared volume lock and
// by apply under the exclusive one, so what it holds is always what is published.
type inodeCache struct {
	*Inodes
	view uint32 // the number under which its inodes are there
}

// cacheShard is a hash table with linear probing, and a clock: its hand passes over what was used
// since it came by last, and takes the rest. Unlike with a map, where an inode is can be told
// without waiting for memory, which is most of what a large listing does.
type cacheShard struct {
	limit int64

	mu    sync.Mutex
	bytes int64
	slots []cacheSlot // a power of two, of which a quarter at least are empty; or none
	count int
	hand  uint64
}

type cacheSlot struct {
	inode *Inode // nil: empty
	ino   Ino
	view  uint32
	used  bool
}

// golden is 2^64 divided by the golden ratio. Its multiples lie evenly however many there are
// (Knuth, TAOCP 3, section 6.4).
const golden = 0x9e3779b97f4a7c15

// place scales a fraction of 2^64 to a slot.
func (s *cacheShard) place(fraction uint64) int {
	i, _ := bits.Mul64(fraction, uint64(len(s.slots)))
	return int(i)
}

// home is where the search for an inode begins.
func (s *cacheShard) home(view uint32, ino Ino) int {
	return s.place((uint64(ino/cacheShards) + uint64(view)<<32) * golden)
}

// find returns where an inode is, or else the empty slot where it belongs. There must be slots.
func (s *cacheShard) find(view uint32, ino Ino) int {
	for i := s.home(view, ino); ; i = (i + 1) & (len(s.slots) - 1) {
		if slot := &s.slots[i]; slot.inode == nil || slot.ino == ino && slot.view == view {
			return i
		}
	}
}

func cachedBytes(n *Inode) int64 {
	return int64(unsafe.Sizeof(*n)) + inodeOverhead + int64(len(n.Target)+len(n.data))
}

func (c *inodeCache) shard(ino Ino) *cacheShard { return &c.shards[ino%cacheShards] }

func (c *inodeCache) get(ino Ino) *Inode {
	s := c.shard(ino)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.count == 0 {
		return nil
	}
	slot := &s.slots[s.find(c.view, ino)]
	slot.used = true
	return slot.inode
}

// prefetch has the processor load the inodes of up to listAhead entries. Those of a large folder
// lie all over the memory, and get waits for it twice for each. In short loops without locks these
// waits overlap.
func (c *inodeCache) prefetch(entries []DirEntry) {
	for i := range c.shards {
		c.shards[i].mu.Lock()
	}
	likely := make([]*Inode, 0, listAhead)
	for _, e := range entries {
		if s := c.shard(e.Ino); s.count > 0 {
			likely = append(likely, s.slots[s.home(c.view, e.Ino)].inode)
		}
	}
	for i := range c.shards {
		c.shards[i].mu.Unlock()
	}
	var sum uint64
	for _, n := range likely {
		if n != nil {
			sum += uint64(n.Ino) + uint64(n.Mtime) + n.Change
		}
	}
	runtime.KeepAlive(sum)
}

func (c *inodeCache) put(n *Inode) {
	s := c.shard(n.Ino)
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.remove(c.view, n.Ino)
	s.bytes += cachedBytes(n)
	for s.bytes > s.limit && s.count > 0 {
		s.evict()
	}
	if s.count++; s.count > len(s.slots)/4*3 {
		s.grow()
	}
	s.slots[s.find(c.view, n.Ino)] = cacheSlot{inode: n, ino: n.Ino, view: c.view, used: known}
}

func (s *cacheShard) grow() {
	old := s.slots
	s.slots = make([]cacheSlot, max(2*len(old), 16))
	for _, slot := range old {
		if slot.inode != nil {
			s.slots[s.find(slot.view, slot.ino)] = slot
		}
	}
}

// evict moves the hand on to the next inode that was not used, and drops it. The hand jumps: going
// from slot to slot it would leave those ahead of it full, and searches there long.
func (s *cacheShard) evict() {
	for {
		s.hand += golden
		i := s.place(s.hand)
		switch slot := &s.slots[i]; {
		case slot.inode == nil:
		case slot.used:
			slot.used = false
		default:
			s.empty(i)
			return
		}
	}
}

// remove drops an inode, and reports whether it was there.
func (s *cacheShard) remove(view uint32, ino Ino) bool {
	if s.count == 0 {
		return false
	}
	i := s.find(view, ino)
	if s.slots[i].inode == nil {
		return false
	}
	s.empty(i)
	return true
}

// empty drops what is in a slot, and moves up those whose search would now end at the gap.
func (s *cacheShard) empty(gap int) {
	s.bytes -= cachedBytes(s.slots[gap].inode)
	s.count--
	mask := len(s.slots) - 1
	for i := (gap + 1) & mask; s.slots[i].inode != nil; i = (i + 1) & mask {
		if slot := s.slots[i]; (i-s.home(slot.view, slot.ino))&mask >= (i-gap)&mask {
			s.slots[gap], gap = slot, i
		}
	}
	s.slots[gap] = cacheSlot{}
}

func (c *inodeCache) remove(ino Ino) {
	s := c.shard(ino)
	s.mu.Lock()
	s.remove(c.view, ino)
	s.mu.Unlock()
}

// clear forgets the volume's inodes. What is there under the old number goes as it is not used.
func (c *inodeCache) clear() { c.view = c.views.Add(1) }
