package volume

import (
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"
)

// Inodes is room for the inodes that volumes keep decoded; several may share it (Config.Inodes).
// What was not used since the last look goes first.
type Inodes struct {
	shards [cacheShards]cacheShard
	views  atomic.Uint64 // numbers given out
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
	view uint64 // the number under which its inodes are there
}

type cacheKey struct {
	view uint64
	ino  Ino
}

// cacheShard is a clock: its hand passes over what was used since it came by last, and takes the
// rest.
type cacheShard struct {
	limit int64

	mu    sync.Mutex
	bytes int64
	at    map[cacheKey]uint32 // places in ring
	ring  []cachedInode
	free  []uint32 // places of ring that are empty
	hand  int
}

type cachedInode struct {
	*Inode
	view uint64
	used bool
}

func cachedBytes(n *Inode) int64 {
	return int64(unsafe.Sizeof(*n)) + inodeOverhead + int64(len(n.Target)+len(n.data))
}

func (c *inodeCache) shard(ino Ino) *cacheShard { return &c.shards[ino%cacheShards] }

func (c *inodeCache) get(ino Ino) *Inode {
	s := c.shard(ino)
	s.mu.Lock()
	defer s.mu.Unlock()
	i, ok := s.at[cacheKey{c.view, ino}]
	if !ok {
		return nil
	}
	s.ring[i].used = true
	return s.ring[i].Inode
}

// prefetch has the processor load the inodes of up to listAhead entries. Those of a large folder
// lie all over the memory, and get waits for it three times for each. In short loops without locks
// these waits overlap.
func (c *inodeCache) prefetch(entries []DirEntry) {
	for i := range c.shards {
		c.shards[i].mu.Lock()
	}
	places := make([]*cachedInode, 0, listAhead)
	for _, e := range entries {
		s := c.shard(e.Ino)
		if i, ok := s.at[cacheKey{c.view, e.Ino}]; ok {
			places = append(places, &s.ring[i])
		}
	}
	var sum uint64
	for _, n := range places {
		sum += uint64(n.Ino) + n.Change
	}
	runtime.KeepAlive(sum)
	for i := range c.shards {
		c.shards[i].mu.Unlock()
	}
}

func (c *inodeCache) put(n *Inode) {
	s := c.shard(n.Ino)
	s.mu.Lock()
	defer s.mu.Unlock()
	known := s.remove(cacheKey{c.view, n.Ino})
	s.bytes += cachedBytes(n)
	for s.bytes > s.limit && len(s.at) > 0 {
		s.evict()
	}
	i := uint32(len(s.ring))
	if last := len(s.free) - 1; last >= 0 {
		i, s.free = s.free[last], s.free[:last]
	} else {
		s.ring = append(s.ring, cachedInode{})
	}
	s.ring[i] = cachedInode{Inode: n, view: c.view, used: known}
	if s.at == nil {
		s.at = make(map[cacheKey]uint32)
	}
	s.at[cacheKey{c.view, n.Ino}] = i
}

// evict moves the hand on to the next inode that was not used, and drops it.
func (s *cacheShard) evict() {
	for {
		s.hand = (s.hand + 1) % len(s.ring)
		switch n := &s.ring[s.hand]; {
		case n.Inode == nil:
		case n.used:
			n.used = false
		default:
			s.remove(cacheKey{n.view, n.Ino})
			return
		}
	}
}

// remove drops an inode, and reports whether it was there.
func (s *cacheShard) remove(k cacheKey) bool {
	i, ok := s.at[k]
	if !ok {
		return false
	}
	s.bytes -= cachedBytes(s.ring[i].Inode)
	s.ring[i] = cachedInode{}
	s.free = append(s.free, i)
	delete(s.at, k)
	return true
}

func (c *inodeCache) remove(ino Ino) {
	s := c.shard(ino)
	s.mu.Lock()
	s.remove(cacheKey{c.view, ino})
	s.mu.Unlock()
}

// clear forgets the volume's inodes. What is there under the old number goes as it is not used.
func (c *inodeCache) clear() { c.view = c.views.Add(1) }
