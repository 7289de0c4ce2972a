package simdisk

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
)

const (
	sectorBytes    = 512  // the unit of atomic writes
	pageBytes      = 4096 // the unit of allocation
	sectorsPerPage = pageBytes / sectorBytes
	// maxVersions bounds the number of versions kept of a sector that is rewritten without a Sync.
	maxVersions = 4
)

// roundUpToPage rounds a length up to a multiple of pageBytes.
func roundUpToPage(bytes int64) int64 { return (bytes + pageBytes - 1) / pageBytes * pageBytes }

// content is a file's data. pages and size hold the current state; the other fields hold older
// states that a crash may restore.
type content struct {
	pages map[int64]*[pageBytes]byte // by page number; nil: allocated but never written
	size  int64

	// dirty holds the earlier versions of each sector since the last Sync, starting with the
	// durable one. A nil version means zeros.
	dirty map[int64][][]byte
	// doomed holds the old content of the sectors that were dirty when a Sync failed. The kernel
	// marks such sectors clean. Reads return the new data, but later Syncs skip the sectors, so the
	// disk may keep the old content forever (known as fsyncgate).
	doomed map[int64][]byte
	// earlierSizes holds the earlier lengths since the last Sync, starting with the durable one. It
	// is empty if the current length is durable.
	earlierSizes []int64
}

func newContent() content {
	return content{pages: map[int64]*[pageBytes]byte{}, dirty: map[int64][][]byte{}, doomed: map[int64][]byte{}}
}

func (c *content) allocated() int64 { return int64(len(c.pages)) * pageBytes }

// sector returns the current content of a sector; nil stands for zeros.
func (c *content) sector(n int64) []byte {
	page := c.pages[n/sectorsPerPage]
	if page == nil {
		return nil
	}
	off := n * sectorBytes % pageBytes
	return page[off : off+sectorBytes]
}

// remember records the content of a sector that is about to change.
func (c *content) remember(sector int64) {
	versions := c.dirty[sector]
	if len(versions) == 0 {
		// A doomed sector that is written again becomes dirty, so that the next Sync covers it.
		if old, ok := c.doomed[sector]; ok {
			versions = append(versions, old)
			delete(c.doomed, sector)
		}
	}

	if len(versions) < maxVersions {
		versions = append(versions, slices.Clone(c.sector(sector)))
	}
	c.dirty[sector] = versions
}

// setSize changes the length, and remembers the old one for a crash.
func (c *content) setSize(size int64) {
	if size != c.size {
		c.earlierSizes = append(c.earlierSizes, c.size)
		c.size = size
	}
}

// write stores as much of data at off as there is space for, and returns the number of bytes
// stored.
func (c *content) write(disk *Disk, data []byte, off int64) int {
	done := 0
	for done < len(data) {
		pos := off + int64(done)
		page := c.page(disk, pos/pageBytes)
		if page == nil {
			break
		}

		// Each round writes at most one sector, because a crash loses sectors independently.
		c.remember(pos / sectorBytes)
		room := sectorBytes - pos%sectorBytes
		done += copy(page[pos%pageBytes:pos%pageBytes+room], data[done:])
	}

	if done > 0 {
		c.setSize(max(c.size, off+int64(done)))
	}
	return done
}

// page returns page n, allocating it if necessary, or nil if the disk is full.
func (c *content) page(disk *Disk, n int64) *[pageBytes]byte {
	page, reserved := c.pages[n]
	if page != nil {
		return page
	}
	if !reserved && !disk.allocate() {
		return nil
	}

	page = new([pageBytes]byte)
	c.pages[n] = page
	return page
}

// reserve allocates the pages of [off, off+length) and reports whether there was space.
func (c *content) reserve(disk *Disk, off, length int64) bool {
	for n := off / pageBytes; n*pageBytes < off+length; n++ {
		if _, ok := c.pages[n]; ok {
			continue
		}
		if !disk.allocate() {
			return false
		}
		c.pages[n] = nil // allocated, but never written
	}
	return true
}

// read fills buf from off, up to the end of the file, and returns the number of bytes read.
func (c *content) read(buf []byte, off int64) int {
	available := max(c.size-off, 0)
	length := int(min(int64(len(buf)), available))

	for done := 0; done < length; {
		pos := off + int64(done)
		room := min(length-done, int(pageBytes-pos%pageBytes))
		if page := c.pages[pos/pageBytes]; page != nil {
			copy(buf[done:done+room], page[pos%pageBytes:])
		} else {
			clear(buf[done : done+room])
		}
		done += room
	}
	return length
}

// clearRange zeroes [off, end) and frees the pages that lie entirely within it.
func (c *content) clearRange(disk *Disk, off, end int64) {
	for number, page := range c.pages {
		pageStart := number * pageBytes
		lo := max(off, pageStart)
		hi := min(end, pageStart+pageBytes)
		if lo >= hi {
			continue
		}

		if page != nil {
			for sector := lo / sectorBytes; sector*sectorBytes < hi; sector++ {
				c.remember(sector)
			}
			clear(page[lo-pageStart : hi-pageStart])
		}
		if hi-lo == pageBytes {
			delete(c.pages, number)
			disk.usedBytes -= pageBytes
		}
	}
}

func (c *content) truncate(disk *Disk, size int64) {
	if size < c.size {
		// Clear to the end of the last page, so that a partial last page is freed too.
		c.clearRange(disk, size, roundUpToPage(c.size))
	}
	c.setSize(size)
}

// settle makes everything durable except doomed sectors.
func (c *content) settle() {
	clear(c.dirty)
	c.earlierSizes = c.earlierSizes[:0]
}

// settleRange makes the length and the sectors in [off, end) durable, except doomed sectors.
func (c *content) settleRange(off, end int64) {
	for n := off / sectorBytes; n*sectorBytes < end; n++ {
		delete(c.dirty, n)
	}
	c.earlierSizes = c.earlierSizes[:0]
}

// doom simulates a failed Sync. The dirty sectors become doomed: later Syncs skip them, and a crash
// may still restore their durable content.
func (c *content) doom() {
	for sector, versions := range c.dirty {
		c.doomed[sector] = versions[0]
	}
	c.settle()
}

// revert undoes the changes that a crash loses. keep is the probability that a change survives. If
// torn is set, a sector may lose only its end.
func (c *content) revert(disk *Disk, rnd *rand.Rand, keep float64, torn bool) {
	// What a failed Sync has skipped can be lost like any unsynced change.
	for sector, old := range c.doomed {
		c.dirty[sector] = [][]byte{old}
	}

	// The sectors are sorted so that a seed always leads to the same losses.
	for _, sector := range sortedKeys(c.dirty) {
		if rnd.Float64() < keep {
			continue
		}
		versions := c.dirty[sector]
		old := versions[rnd.IntN(len(versions))]
		lost := sectorBytes
		if torn {
			lost = rnd.IntN(sectorBytes + 1)
		}
		c.restore(disk, sector, old, sectorBytes-lost)
	}

	if len(c.earlierSizes) > 0 && rnd.Float64() >= keep {
		c.size = c.earlierSizes[rnd.IntN(len(c.earlierSizes))]
	}
	c.settle()
	clear(c.doomed)

	// The length is now durable, so the zeroing beyond it is too.
	const beyondAnyFile = 1 << 62
	c.clearRange(disk, c.size, beyondAnyFile)
	c.settle()
}

// restore copies old back into a sector, starting at byte offset from. A nil old stands for zeros.
func (c *content) restore(disk *Disk, sector int64, old []byte, from int) {
	number := sector / sectorsPerPage
	page, reserved := c.pages[number]
	if page == nil {
		if old == nil {
			return
		}
		if !reserved {
			// A truncation has freed the page. It comes back even if the disk is full.
			disk.usedBytes += pageBytes
		}
		c.pages[number] = new([pageBytes]byte)
	}

	current := c.sector(sector)
	clear(current[from:])
	if old != nil {
		copy(current[from:], old[from:])
	}
}

// flip inverts one bit in the current content and in every version that a crash may restore.
func (c *content) flip(off int64, bit uint) {
	mask := byte(1) << (bit % 8)
	sector := off / sectorBytes
	index := off % sectorBytes

	if current := c.sector(sector); current != nil {
		current[index] ^= mask
	}
	for _, version := range append(c.dirty[sector], c.doomed[sector]) {
		if version != nil {
			version[index] ^= mask
		}
	}
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }
