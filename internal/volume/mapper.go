package volume

import (
	"math"
	"slices"

	"holdfast/internal/volume/content"
)

const (
	unlimited = math.MaxInt32
	// requestExtents is the number of extents and shares that a client's request may change.
	requestExtents = 2048
	// allocateExtents is the number that an ALLOCATE may look at.
	allocateExtents = 16 * requestExtents
	// trimExtents is the number that a truncation drops at once. A job drops the others.
	trimExtents = 64
	// freeBlocks and countBlocks are the numbers of blocks that cost about as much as one extent to
	// free, and to count in a storage that has holes.
	freeBlocks  = 4096
	countBlocks = 16384
)

// mapper changes the blocks of a mapped file. It changes a block in place only if the block is in
// the file's own storage, and no snapshot or other extent refers to it.
type mapper struct {
	tx *Tx
	n  *Inode
	ds *dataset
	// others holds copies of the other inodes whose storage was used.
	others []*Inode
	// budget is the number of records that may still be changed. If paced is set, freeing blocks
	// counts too.
	budget  int
	paced   bool
	changes int // counts the calls of unset
}

func (tx *Tx) mapper(n *Inode) mapper {
	return mapper{tx: tx, n: n, ds: tx.dataset(n.dataset), budget: unlimited}
}

// remap calls change with a mapper for n, which must be an unpublished copy of a regular file. It
// maps the file first if necessary.
func (tx *Tx) remap(n *Inode, change func(m *mapper)) Errno {
	m := tx.mapper(n)
	if !n.mapped {
		m.begin()
	}
	change(&m)
	m.end()
	return tx.recordsErrno()
}

// begin turns the blocks of the file into its storage.
func (m *mapper) begin() {
	tx, n := m.tx, m.n
	if n.Inline {
		tx.changeBlocks(n, func(*content.File) {})
	}
	f := n.file()
	if f.Blocks == 0 {
		tx.blocks.Remove(&f)
	}
	n.mapped = true
	if n.setFile(&f); f.Size > 0 {
		n.storage.refs = content.BlocksTo(f.Size)
		m.set(extent{end: n.storage.refs, file: n.Ino, born: n.written})
	}
}

// end records the changes of the other inodes.
func (m *mapper) end() {
	for _, other := range m.others {
		m.tx.changeQuietly(other)
	}
}

// owner returns the mapper's copy of the inode that has the storage of e.
func (m *mapper) owner(e extent) *Inode {
	if e.file == m.n.Ino {
		return m.n
	}
	i := slices.IndexFunc(m.others, func(n *Inode) bool { return n.Ino == e.file })
	if i < 0 {
		i, m.others = len(m.others), append(m.others, new(*m.tx.storageOf(e)))
	}
	return m.others[i]
}

// taken returns the number of blocks of e that count as used.
func (m *mapper) taken(e extent) uint64 {
	switch {
	case e.file == 0:
		return 0
	case e.patch != nil:
		return 1
	}
	f, r := m.owner(e).file(), e.stored()
	return r.Blocks() - m.tx.blocks.Needs(&f, r.First*blockBytes, r.End*blockBytes)
}

// set stores the record of a current extent.
func (m *mapper) set(e extent) {
	tx := m.tx
	tx.records.Set(e.key(m.n.Ino, liveEpoch).encode(), e.appendBody(appendUvarints(make([]byte, 0, 24+len(e.patch)), e.born)))
	if tx.state.used += e.cost(); e.patch != nil {
		tx.records.Set(jobKey{kind: queuePatch, id: m.n.Ino, n: e.first}.encode(), present)
		tx.blocks.Patched = true
	}
}

// unset is the inverse of set.
func (m *mapper) unset(e extent) {
	tx := m.tx
	m.changes++
	tx.records.Delete(e.key(m.n.Ino, liveEpoch).encode())
	if tx.state.used -= e.cost(); e.patch != nil {
		tx.records.Delete(jobKey{kind: queuePatch, id: m.n.Ino, n: e.first}.encode())
	}
}

// add adds an extent to a gap. Its blocks must have been counted as referred to.
func (m *mapper) add(e extent) {
	if e.born = 0; e.patch != nil || m.ds.latest() != 0 {
		e.born = m.tx.index
	}
	// Extend the preceding extent, so that a file that is written in order needs only one.
	k := versionKey{m.n.Ino, liveEpoch, versionExtent, e.first}
	var born uint64
	if body, found := cutUvarints(m.tx.records.Get(k.encode()), &born); found && e.patch == nil && !m.ds.sees(born) {
		if before, ok := m.tx.decodeExtent(k, born, body); ok && before.patch == nil && before.file == e.file && before.stored().End == e.at {
			m.unset(before)
			e.first, e.at, e.born = before.first, before.at, before.born
		}
	}
	m.set(e)
}

// afford returns as much of the start of e as the budget allows to free or to share, and at least
// one block.
func (m *mapper) afford(e extent) extent {
	owner, before := m.owner(e), m.budget
	m.budget--
	f, unit := owner.file(), uint64(countBlocks)
	whole := e.blocks() == content.BlocksTo(f.Size)
	cheap := whole || f.Unwritten == 0 && f.Blocks == content.BlocksTo(f.Size)
	if m.paced {
		unit, cheap = freeBlocks, whole && owner.storage.extra == 0
	}
	if !cheap && e.blocks() > unit {
		data := m.tx.seekIn(owner, e, false)
		e = e.clip(0, data+uint64(max(m.budget, 1))*unit)
		m.budget -= int((e.end - data) / unit)
	}
	limit := max(m.budget, 1)
	shares := m.tx.shares(owner, e.stored(), limit)
	if m.budget -= len(shares); len(shares) == limit {
		e = e.clip(0, e.first+shares[limit-1].end-e.at)
	}
	m.tx.effort += before - m.budget
	return e
}

// cut makes the blocks from first up to next a gap. That is end, unless the budget has run out.
func (m *mapper) cut(first, end uint64) (next uint64) {
	for first < end {
		limit := min(max(m.budget, 1), listPage)
		page := m.tx.liveExtents(m.n.Ino, first, end, limit)
		for _, e := range page {
			if m.budget <= 0 {
				return first
			}
			part := m.afford(e.clip(first, end))
			if m.cutPart(e, part); part.end < min(e.end, end) {
				return part.end
			}
			first = part.end
		}
		if len(page) < limit {
			break
		}
	}
	return end
}

// cutPart removes a part of the current extent e. A snapshot that sees it takes over its blocks.
func (m *mapper) cutPart(e, part extent) {
	m.unset(e)
	for _, rest := range [...]extent{e.clip(0, part.first), e.clip(part.end, content.MaxBlocks)} {
		if rest.blocks() > 0 {
			m.set(rest)
		}
	}
	bytes := m.taken(part) * blockBytes
	if m.n.Used -= bytes; !m.ds.sees(e.born) {
		m.release(part)
		return
	}
	m.tx.state.used += part.cost()
	m.tx.keep(m.ds, part.key(m.n.Ino, 0), e.born, part.appendBody(nil), part.cost()+bytes)
}

// release drops the references of an extent, and frees the blocks that have none left.
func (m *mapper) release(e extent) {
	owner := m.owner(e)
	unused, f := m.tx.recount(owner, e.stored(), false), owner.file()
	if owner.storage.refs == 0 {
		m.tx.blocks.Remove(&f)
	} else {
		for _, r := range unused {
			m.tx.blocks.Punch(&f, r.First*blockBytes, min(r.End*blockBytes, f.Size))
		}
	}
	owner.setFile(&f)
}

// piece is a part of a file that is all gap, all shared or all the file's own.
type piece struct {
	extent
	own bool
	// whole is the extent that the piece lay in when the mapper had made that many changes. It
	// saves most writes a second lookup.
	whole   extent
	changes int
}

// pieces divides the blocks from first on into pieces. They reach end unless there are more than
// limit extents.
func (m *mapper) pieces(first, end uint64, limit int) (all []piece) {
	extents := m.tx.liveExtents(m.n.Ino, first, end, limit)
	for _, whole := range extents {
		add := func(e extent, own bool) {
			if e.blocks() > 0 {
				all = append(all, piece{e, own, whole, m.changes})
			}
		}
		e := whole.clip(first, end)
		add(extent{first: first, end: e.first}, false)
		own := e.file == m.n.Ino && e.patch == nil && !m.ds.sees(e.born)
		if first = e.end; own {
			for _, s := range m.tx.shares(m.n, e.stored(), unlimited) {
				from, to := e.first+max(s.first, e.at)-e.at, e.first+s.end-e.at
				add(e.clip(0, from), true)
				add(e.clip(from, to), false)
				e = e.clip(to, end)
			}
		}
		add(e, own)
	}
	if first < end && len(extents) < limit {
		all = append(all, piece{extent: extent{first: first, end: end}})
	}
	return all
}

// needs implements Tx.needs for the blocks [first, end).
func (m *mapper) needs(first, end uint64) (used, space uint64) {
	for _, p := range m.pieces(first, end, unlimited) {
		missing := p.blocks() - m.taken(p.extent)
		if used += missing * blockBytes; !p.own {
			missing = p.blocks()
		}
		space += missing * blockBytes
	}
	return used, space
}

// change calls fn with the file's storage and the offset of p there, after giving p new blocks
// unless they are the file's own. The new blocks are holes, and fn must extend the storage into the
// last.
func (m *mapper) change(p piece, fn func(f *content.File, off uint64)) {
	n := m.n
	if !p.own {
		switch {
		case p.file == 0:
		case m.changes == p.changes:
			m.cutPart(p.whole, p.extent)
		default:
			m.cut(p.first, p.end)
		}
		p.at = content.BlocksTo(n.storage.size)
		n.storage.refs += p.blocks()
		m.add(extent{first: p.first, end: p.end, file: n.Ino, at: p.at})
	}
	f := n.file()
	fn(&f, p.at*blockBytes)
	n.Used += (f.Blocks - n.storage.blocks) * blockBytes
	n.setFile(&f)
}

// write writes data at off, and extends the file as needed.
func (m *mapper) write(off uint64, data []byte) {
	m.n.Size = max(m.n.Size, off+uint64(len(data)))
	for len(data) > 0 {
		size := uint64(len(data)) / blockBytes * blockBytes
		if at := off % blockBytes; at != 0 || size == 0 {
			size = min(uint64(len(data)), blockBytes-at)
			m.writePart(m.block(off/blockBytes), at, data[:size])
		} else {
			m.writeBlocks(off/blockBytes, data[:size])
		}
		off, data = off+size, data[size:]
	}
}

// writeBlocks writes whole blocks. It leaves the size of the file alone.
func (m *mapper) writeBlocks(first uint64, data []byte) {
	for _, p := range m.pieces(first, first+uint64(len(data))/blockBytes, unlimited) {
		m.change(p, func(f *content.File, off uint64) {
			m.tx.blocks.Write(f, off, data[(p.first-first)*blockBytes:(p.end-first)*blockBytes], m.tx.bulk)
		})
	}
}

// writePart writes less than a block at the offset at of the block p.
func (m *mapper) writePart(p piece, at uint64, data []byte) {
	if p.own || p.file == 0 {
		m.change(p, func(f *content.File, off uint64) { m.tx.blocks.Write(f, off+at, data, nil) })
		return
	}
	// Apply cannot copy the rest of a shared block, because it never reads file data.
	patch, block := content.AddPatch(p.patch, at, data)
	if block != nil {
		m.writeBlocks(p.first, block)
		return
	}
	m.tx.recount(m.owner(p.extent), p.stored(), true)
	m.cutPart(p.whole, p.extent)
	p.patch = patch
	m.add(p.extent)
	m.n.Used += blockBytes
}

// block returns the piece that consists of one block.
func (m *mapper) block(n uint64) piece {
	if all := m.pieces(n, n+1, unlimited); len(all) == 1 {
		return all[0]
	}
	return piece{extent: extent{first: n, end: n + 1}} // the error is in tx.err
}

// zeroPart zeroes [off, end), which lies within one block.
func (m *mapper) zeroPart(off, end uint64) {
	if off >= end {
		return
	}
	if p := m.block(off / blockBytes); p.file != 0 && m.tx.seekIn(m.owner(p.extent), p.extent, false) == p.first {
		m.writePart(p, off%blockBytes, make([]byte, end-off))
	}
}

// punch implements Tx.punch.
func (m *mapper) punch(off, end uint64) (done bool) {
	first, last := content.BlocksTo(off), end/blockBytes
	if end == m.n.Size {
		last = content.BlocksTo(end)
	}
	m.zeroPart(off, min(end, first*blockBytes))
	if first > last {
		return true
	}
	m.zeroPart(last*blockBytes, end)
	m.budget = requestExtents
	return m.cut(first, last) == last
}

// resize truncates or extends the file.
func (m *mapper) resize(size uint64) {
	old := m.n.Size
	if m.n.Size = size; size >= old {
		return
	}
	m.zeroPart(size, min(old, roundUp(size, blockBytes)))
	m.budget = trimExtents
	if m.trim(0); m.n.trimming {
		m.tx.addJob(jobKey{kind: jobTrim, dataset: m.n.Ino})
	}
}

// trim drops extents beyond the end of the file, which has none there before the block from. It
// returns where to continue if the file is still being trimmed afterwards.
func (m *mapper) trim(from uint64) (next uint64) {
	m.paced = true
	next = m.cut(max(from, content.BlocksTo(m.n.Size)), content.MaxBlocks)
	m.n.trimming = next < content.MaxBlocks
	return next
}

// allocate reserves space for the holes in [off, end), and extends the file as needed. It reports
// whether it has reached the end.
func (m *mapper) allocate(off, end uint64) (done bool) {
	m.n.Size = max(m.n.Size, end)
	changes := 0
	for first, last := off/blockBytes, content.BlocksTo(end); first < last && m.tx.recordsErrno() == OK; {
		for _, p := range m.pieces(first, last, listPage) {
			for first = p.end; m.taken(p.extent) < p.blocks(); {
				if changes, m.tx.effort = changes+1, m.tx.effort+1; changes > requestExtents {
					return false
				}
				hole := p
				if !p.own && p.file != 0 { // shared data stays where it is
					owner := m.owner(p.extent)
					hole.extent = p.clip(m.tx.seekIn(owner, p.extent, true), p.end)
					hole.extent = hole.clip(0, m.tx.seekIn(owner, hole.extent, false))
				}
				m.change(hole, func(f *content.File, off uint64) { m.tx.blocks.Allocate(f, off, off+hole.blocks()*blockBytes) })
				p.extent = p.clip(hole.end, p.end)
			}
		}
	}
	return true
}
