package simdisk

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
)

const (
	sectorBytes = 512  // the unit of atomic writes
	pageBytes   = 4096 // the unit of allocation
	// maxVersions bounds the number of versions kept of a sector that is rewritten without a Sync.
	maxVersions = 4
)

// content is a file's data. pages and size hold the current state; the other fields hold older
// states that a crash may restore.
type content struct {
	pages map[int64]*[pageBytes]byte // by page number; nil: allocated but never written
	size  int64

	dirty map[int64][][]byte // earlier versions of each sector since the last Sync, starting with the durable version; nil means zeros
	// doomed holds the old content of the sectors that were dirty when a Sync failed. The kernel
	// marks such sectors clean. Reads return the new data, but later Syncs skip the sectors, so the
	// disk may keep the old content forever (known as fsyncgate).
	doomed map[int64][]byte
	sizes  []int64 // earlier file lengths since the last Sync, starting with the durable length; empty if the current length is durable
}

func newContent() content {
	return content{pages: map[int64]*[pageBytes]byte{}, dirty: map[int64][][]byte{}, doomed: map[int64][]byte{}}
}

func (c *content) allocated() int64 { return int64(len(c.pages)) * pageBytes }

// sector returns the current content of a sector; nil stands for zeros.
func (c *content) sector(n int64) []byte {
	p := c.pages[n*sectorBytes/pageBytes]
	if p == nil {
		return nil
	}
	off := n * sectorBytes % pageBytes
	return p[off : off+sectorBytes]
}

// remember records the content of sector n, which is about to change.
func (c *content) remember(n int64) {
	versions := c.dirty[n]
	if len(versions) == 0 {
		if old, ok := c.doomed[n]; ok {
			versions = append(versions, old)
			delete(c.doomed, n)
		}
	}
	if len(versions) < maxVersions {
		versions = append(versions, slices.Clone(c.sector(n)))
	}
	c.dirty[n] = versions
}

func (c *content) setSize(size int64) {
	if size != c.size {
		c.sizes = append(c.sizes, c.size)
		c.size = size
	}
}

// write stores as much of b at off as there is space for, and returns the number of bytes stored.
func (c *content) write(s *Disk, b []byte, off int64) int {
	done := 0
	for done < len(b) {
		at := off + int64(done)
		p := c.page(s, at/pageBytes)
		if p == nil {
			break
		}
		c.remember(at / sectorBytes)
		room := sectorBytes - at%sectorBytes
		done += copy(p[at%pageBytes:at%pageBytes+room], b[done:])
	}
	if done > 0 {
		c.setSize(max(c.size, off+int64(done)))
	}
	return done
}

// page returns page n, allocating it if necessary, or nil if the disk is full.
func (c *content) page(s *Disk, n int64) *[pageBytes]byte {
	p, ok := c.pages[n]
	if p != nil {
		return p
	}
	if !ok && !s.allocate() {
		return nil
	}
	p = new([pageBytes]byte)
	c.pages[n] = p
	return p
}

// reserve allocates the pages of [off, off+length) and reports whether there was space.
func (c *content) reserve(s *Disk, off, length int64) bool {
	for n := off / pageBytes; n*pageBytes < off+length; n++ {
		if _, ok := c.pages[n]; ok {
			continue
		}
		if !s.allocate() {
			return false
		}
		c.pages[n] = nil
	}
	return true
}

func (c *content) read(b []byte, off int64) int {
	n := int(max(min(int64(len(b)), c.size-off), 0))
	for done := 0; done < n; {
		at := off + int64(done)
		room := min(n-done, int(pageBytes-at%pageBytes))
		if p := c.pages[at/pageBytes]; p != nil {
			copy(b[done:done+room], p[at%pageBytes:])
		} else {
			clear(b[done : done+room])
		}
		done += room
	}
	return n
}

// clearRange zeroes [off, end) and frees the pages that lie entirely within it.
func (c *content) clearRange(s *Disk, off, end int64) {
	for n, p := range c.pages {
		lo := max(off, n*pageBytes)
		hi := min(end, (n+1)*pageBytes)
		if lo >= hi {
			continue
		}
		if p != nil {
			for sec := lo / sectorBytes; sec*sectorBytes < hi; sec++ {
				c.remember(sec)
			}
			clear(p[lo-n*pageBytes : hi-n*pageBytes])
		}
		if hi-lo == pageBytes {
			delete(c.pages, n)
			s.used -= pageBytes
		}
	}
}

func (c *content) truncate(s *Disk, size int64) {
	if size < c.size {
		// Clear to the end of the last page, so that a partial last page is freed too.
		c.clearRange(s, size, (c.size+pageBytes-1)/pageBytes*pageBytes)
	}
	c.setSize(size)
}

// settle makes everything durable except doomed sectors.
func (c *content) settle() {
	clear(c.dirty)
	c.sizes = c.sizes[:0]
}

// settleRange makes the length and the sectors in [off, end) durable, except doomed sectors.
func (c *content) settleRange(off, end int64) {
	for n := off / sectorBytes; n*sectorBytes < end; n++ {
		delete(c.dirty, n)
	}
	c.sizes = c.sizes[:0]
}

// doom simulates a failed Sync by moving all dirty sectors to doomed.
func (c *content) doom() {
	for n, versions := range c.dirty {
		c.doomed[n] = versions[0]
	}
	c.settle()
}

// revert undoes the changes that a crash loses. keep is the probability that a change survives.
func (c *content) revert(s *Disk, r *rand.Rand, keep float64, torn bool) {
	for n, old := range c.doomed {
		c.dirty[n] = [][]byte{old}
	}
	for _, n := range sortedKeys(c.dirty) {
		if r.Float64() < keep {
			continue
		}
		versions := c.dirty[n]
		old := versions[r.IntN(len(versions))]
		lost := sectorBytes
		if torn {
			lost = r.IntN(sectorBytes + 1)
		}
		c.restore(s, n, old, sectorBytes-lost)
	}
	if len(c.sizes) > 0 && r.Float64() >= keep {
		c.size = c.sizes[r.IntN(len(c.sizes))]
	}
	c.settle()
	clear(c.doomed)
	c.clearRange(s, c.size, 1<<62)
	c.settle() // the length is durable, so the zeroing beyond it is too
}

// restore copies old back into sector n, starting at byte offset from.
func (c *content) restore(s *Disk, n int64, old []byte, from int) {
	p := c.pages[n*sectorBytes/pageBytes]
	if p == nil {
		if old == nil {
			return
		}
		p = new([pageBytes]byte)
		if _, ok := c.pages[n*sectorBytes/pageBytes]; !ok {
			s.used += pageBytes
		}
		c.pages[n*sectorBytes/pageBytes] = p
	}
	sec := p[n*sectorBytes%pageBytes:][:sectorBytes]
	clear(sec[from:])
	if old != nil {
		copy(sec[from:], old[from:])
	}
}

// flip inverts one bit in the current content and in every version that a crash may restore.
func (c *content) flip(off int64, bit uint) {
	mask := byte(1) << (bit % 8)
	at := off % sectorBytes
	if sec := c.sector(off / sectorBytes); sec != nil {
		sec[at] ^= mask
	}
	for _, v := range append(c.dirty[off/sectorBytes], c.doomed[off/sectorBytes]) {
		if v != nil {
			v[at] ^= mask
		}
	}
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }
