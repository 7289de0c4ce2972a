package filedata

import (
	"math"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

const (
	Unlimited = math.MaxInt32
	// RequestExtents is the number of extents and shares that a client's request may change.
	RequestExtents = 2048
	// allocateExtents is the number that an ALLOCATE may look at.
	allocateExtents = 16 * RequestExtents
	// TrimExtents is the number that a truncation drops at once. A job drops the others.
	TrimExtents = 64
	// countBlocks is the number of blocks that cost about as much to count, in a storage that has
	// holes, as it costs to change one extent.
	countBlocks = 2048

	// An extent that is too expensive to free at once is parked: it moves beyond the end of its
	// file, to parkedFrom plus its address in the storage, where the job that trims files finds it.
	// It is born at parkedBorn, so that no snapshot ever sees it.
	parkedFrom = maxStorageBytes / content.BlockBytes
	parkedBorn = math.MaxUint64
)

// freeBlocks returns the number of blocks that cost about as much to free as it costs to change one
// extent. That is 2 MiB, and less in tests.
func (fd *Files) freeBlocks() uint64 { return 2 * uint64(fd.tx.Base.StepRecords) }

// freeable returns up to which block the entry can still afford to free the blocks r of f, and the
// work that the caller must then add to fd.freed. An entry may free as much as a step of a job.
func (fd *Files) freeable(f *content.File, r content.Range) (end, work uint64) {
	limit := fd.freeBlocks() * uint64(fd.tx.Base.StepRecords) / 2
	if fd.freed >= limit {
		return r.First, 0
	}
	return fd.tx.Blocks.Weigh(f, r, true, limit-fd.freed)
}

// removable reports whether freeing e removes a storage, which takes the same time for any size.
func removable(owner *schema.Inode, e Extent) bool {
	f := owner.File()
	return e.blocks() == content.BlocksTo(f.Size) && owner.Storage.Extra == 0 && f.Simple()
}

// Mapper changes the blocks of a mapped file. It changes a block in place only if the block is in
// the file's own storage, and no snapshot or other extent refers to it.
type Mapper struct {
	tx    *txn.Tx
	files *Files
	N     *schema.Inode
	ds    *schema.Dataset
	// others holds copies of the other inodes whose storage was used.
	others []*schema.Inode
	// Budget is the number of records that may still be changed. Counting and freeing many blocks
	// takes from it too.
	Budget  int
	parks   bool // cut parks the extents that the entry cannot afford to free
	changes int  // counts the calls of unset
}

// Mapper returns a Mapper without a limit for n, which must be mapped.
func (fd *Files) Mapper(n *schema.Inode) Mapper {
	return Mapper{tx: fd.tx, files: fd, N: n, ds: fd.tx.Datasets.Get(n.Dataset), Budget: Unlimited}
}

// Remap calls change with a mapper for n, which must be an unpublished copy of a regular file. It
// maps the file first if necessary.
func (fd *Files) Remap(n *schema.Inode, change func(m *Mapper)) nfsstatus.Status {
	m := fd.Mapper(n)
	if !n.Mapped {
		m.begin()
	}
	n.Interim = n.Interim && !m.ds.Sees(n.Written)
	change(&m)
	m.End()
	return fd.tx.Status()
}

// remapToFree is like Remap for a change that frees blocks. A file that is mapped only because they
// are too many is unmapped again by the job that frees them.
func (fd *Files) remapToFree(n *schema.Inode, change func(m *Mapper)) nfsstatus.Status {
	interim := fd.inPlace(n) && n.Size <= maxStorageBytes
	return fd.Remap(n, func(m *Mapper) {
		if interim {
			n.Interim = true
			m.startTrim()
		}
		change(m)
	})
}

// begin turns the blocks of the file into its storage.
func (m *Mapper) begin() {
	tx, n := m.tx, m.N
	if n.Inline {
		m.files.changeBlocks(n, func(*content.File) {})
	}
	f := n.File()
	if f.Blocks == 0 {
		tx.Blocks.Remove(&f)
	}
	n.Mapped = true
	n.SetFile(&f)
	if f.Size > 0 {
		n.Storage.Refs = content.BlocksTo(f.Size)
		m.set(Extent{End: n.Storage.Refs, File: n.Ino, born: n.Written})
	}
}

// unmap is the inverse of begin, for an interim mapping that has no extents beyond the end of the
// file. If the extents are too many, it merges the first of them instead and returns false.
func (m *Mapper) unmap() (done bool) {
	n, limit := m.N, max(m.Budget, 2)
	page := m.files.liveExtents(n.Ino, 0, content.BlocksTo(n.Size), limit)
	for _, e := range page {
		m.unset(e)
		n.Storage.Refs -= e.blocks()
	}
	m.Budget -= len(page)
	if len(page) == limit {
		merged := Extent{End: page[limit-1].End, File: n.Ino, born: n.Written} // the gaps are holes in the storage
		n.Storage.Refs += merged.blocks()
		m.set(merged)
		return false
	}
	f := n.File()
	if n.Size == 0 {
		m.tx.Blocks.Remove(&f)
	} else {
		m.tx.Blocks.Resize(&f, n.Size)
	}
	n.Mapped = false
	n.Storage = schema.Storage{}
	n.SetFile(&f)
	n.Inline, n.Born = n.Size == 0, m.tx.Index // it stays Versioned, so that an image deletes the extents
	return true
}

// End records the changes of the other inodes.
func (m *Mapper) End() {
	for _, other := range m.others {
		m.tx.ChangeQuietly(other)
	}
}

// owner returns the mapper's copy of the inode that has the storage of e.
func (m *Mapper) owner(e Extent) *schema.Inode {
	if e.File == m.N.Ino {
		return m.N
	}
	i := slices.IndexFunc(m.others, func(n *schema.Inode) bool { return n.Ino == e.File })
	if i < 0 {
		i, m.others = len(m.others), append(m.others, new(*m.files.StorageOf(e)))
	}
	return m.others[i]
}

// Taken returns the number of blocks of e that count as used.
func (m *Mapper) Taken(e Extent) uint64 {
	switch {
	case e.File == 0:
		return 0
	case e.Patch != nil:
		return 1
	}
	f, r := m.owner(e).File(), e.Stored()
	return r.Blocks() - m.tx.Blocks.Needs(&f, r.First*content.BlockBytes, r.End*content.BlockBytes)
}

// set stores the record of a current extent.
func (m *Mapper) set(e Extent) {
	tx := m.tx
	tx.Records.Set(e.key(m.N.Ino, schema.LiveEpoch).Encode(), e.AppendBody(schema.AppendUvarints(make([]byte, 0, 24+len(e.Patch)), e.born)))
	tx.State.Used += e.Cost()
	if e.Patch != nil {
		tx.Records.Set(schema.JobKey{Kind: schema.QueuePatch, ID: m.N.Ino, N: e.First}.Encode(), schema.Present)
		tx.Blocks.Patched = true
	}
}

// unset is the inverse of set.
func (m *Mapper) unset(e Extent) {
	tx := m.tx
	m.changes++
	tx.Records.Delete(e.key(m.N.Ino, schema.LiveEpoch).Encode())
	tx.State.Used -= e.Cost()
	if e.Patch != nil {
		tx.Records.Delete(schema.JobKey{Kind: schema.QueuePatch, ID: m.N.Ino, N: e.First}.Encode())
	}
}

// add adds an extent to a gap. Its blocks must have been counted as referred to.
func (m *Mapper) add(e Extent) {
	e.born = 0
	if e.Patch != nil || m.ds.Latest() != 0 {
		e.born = m.tx.Index
	}
	// Extend the preceding extent, so that a file that is written in order needs only one.
	k := schema.VersionKey{Ino: m.N.Ino, Epoch: schema.LiveEpoch, Kind: schema.VersionExtent, N: e.First}
	var born uint64
	if body, found := schema.CutUvarints(m.tx.Records.Get(k.Encode()), &born); found && e.Patch == nil && !m.ds.Sees(born) {
		if before, ok := m.files.DecodeExtent(k, born, body); ok && before.Patch == nil && before.File == e.File && before.Stored().End == e.At {
			m.unset(before)
			e.First = before.First
			e.At = before.At
			e.born = before.born
		}
	}
	m.set(e)
}

// Use is what is to be done with the blocks of an extent.
type Use int

// The values of Use.
const (
	Refer Use = iota // only their references change
	Count            // it must also be known how many of them hold data
	Free
)

// Afford returns as much of the start of e as the budget allows to use, and at least one block.
func (m *Mapper) Afford(e Extent, use Use) Extent {
	owner, before := m.owner(e), m.Budget
	m.Budget--
	f, unit := owner.File(), uint64(countBlocks)
	cheap := use == Refer || f.Dense() || (e.blocks() == content.BlocksTo(f.Size) && f.Unwritten == 0)
	if use == Free {
		unit, cheap = m.files.freeBlocks(), removable(owner, e)
	}
	if !cheap && e.blocks() > unit {
		end, work := m.tx.Blocks.Weigh(&f, e.Stored(), use == Free, uint64(max(m.Budget, 1))*unit)
		e = e.Clip(0, e.First+end-e.At)
		m.Budget -= int(work / unit)
	}
	limit := max(m.Budget, 1)
	shares := m.files.Shares(owner, e.Stored(), limit)
	m.Budget -= len(shares)
	if len(shares) == limit {
		e = e.Clip(0, e.First+shares[limit-1].End-e.At)
	}
	m.files.effort += before - m.Budget
	return e
}

// cut makes the blocks from first up to next a gap. That is end, unless the budget has run out.
func (m *Mapper) cut(first, end uint64) (next uint64) {
	for first < end {
		limit := min(max(m.Budget, 1), txn.ListPage)
		page := m.files.liveExtents(m.N.Ino, first, end, limit)
		for _, e := range page {
			if m.Budget <= 0 {
				return first
			}
			part := e.Clip(first, end)
			switch {
			case m.ds.Sees(e.born):
				part = m.Afford(part, Count)
				m.cutPart(e, part)
			case m.parks && m.mayPark(part):
				m.freeOrPark(e, part)
			default:
				part = m.Afford(part, Free)
				m.cutPart(e, part)
			}
			if first = part.End; first < min(e.End, end) {
				return first
			}
		}
		if len(page) < limit {
			break
		}
	}
	return end
}

// parked returns e as it is parked.
func (e Extent) parked() Extent {
	return Extent{First: parkedFrom + e.At, End: parkedFrom + e.At + e.blocks(), File: e.File, At: e.At, born: parkedBorn}
}

// mayPark reports whether a part of a current extent has a place to be parked, and needs one.
func (m *Mapper) mayPark(part Extent) bool {
	if part.Patch != nil || removable(m.owner(part), part) || max(part.Stored().End, content.BlocksTo(m.N.Size)) > parkedFrom {
		return false
	}
	to := part.parked() // an extent of another storage may be there
	return !m.N.Trimming || len(m.files.liveExtents(m.N.Ino, to.First, to.End, 1)) == 0
}

// freeOrPark frees as much of a part of the current extent e as the entry can afford, and parks the
// rest, which counts as used by the file until it is freed.
func (m *Mapper) freeOrPark(e, part Extent) {
	f := m.owner(part).File()
	end, work := m.files.freeable(&f, part.Stored())
	m.files.freed += max(work, m.files.freeBlocks())
	now := part.Clip(0, part.First+end-part.At)
	if now.blocks() > 0 {
		now = m.Afford(now, Refer)
	} else {
		m.Budget = m.Budget - 1
		m.files.effort = m.files.effort + 1
	}
	m.remove(e, part)
	if now.blocks() > 0 {
		m.N.Used -= m.Taken(now) * content.BlockBytes
		m.Release(now)
	}
	if now.End < part.End {
		m.set(part.Clip(now.End, part.End).parked())
		m.startTrim()
	}
}

// startTrim leaves the extents beyond the end of the file to a job.
func (m *Mapper) startTrim() {
	m.N.Trimming = true
	m.tx.Jobs.Add(schema.JobKey{Kind: schema.JobTrim, Dataset: m.N.Ino})
}

// remove replaces the record of the current extent e by those of what is not in part.
func (m *Mapper) remove(e, part Extent) {
	m.unset(e)
	for _, rest := range [...]Extent{e.Clip(0, part.First), e.Clip(part.End, content.MaxBlocks)} {
		if rest.blocks() > 0 {
			m.set(rest)
		}
	}
}

// cutPart removes a part of the current extent e. A snapshot that sees it takes over its blocks.
func (m *Mapper) cutPart(e, part Extent) {
	m.remove(e, part)
	bytes := m.Taken(part) * content.BlockBytes
	m.N.Used -= bytes
	if !m.ds.Sees(e.born) {
		m.Release(part)
		return
	}
	m.N.Interim = false
	m.tx.State.Used += part.Cost()
	m.tx.Keep(m.ds, part.key(m.N.Ino, 0), e.born, part.AppendBody(nil), part.Cost()+bytes)
}

// Release drops the references of an extent, and frees the blocks that have none left.
func (m *Mapper) Release(e Extent) {
	owner := m.owner(e)
	unused := m.files.recount(owner, e.Stored(), false)
	f := owner.File()
	if owner.Storage.Refs == 0 {
		m.tx.Blocks.RemoveRest(&f, e.Stored())
	} else {
		for _, r := range unused {
			m.tx.Blocks.Punch(&f, r.First*content.BlockBytes, min(r.End*content.BlockBytes, f.Size))
		}
	}
	owner.SetFile(&f)
}

// piece is a part of a file that is all gap, all shared or all the file's own.
type piece struct {
	Extent
	own bool
	// whole is the extent that the piece lay in when the mapper had made that many changes. It
	// saves most writes a second lookup.
	whole   Extent
	changes int
}

// pieces divides the blocks from first on into pieces. They reach end unless there are more than
// limit extents.
func (m *Mapper) pieces(first, end uint64, limit int) (all []piece) {
	extents := m.files.liveExtents(m.N.Ino, first, end, limit)
	for _, whole := range extents {
		add := func(e Extent, own bool) {
			if e.blocks() > 0 {
				all = append(all, piece{e, own, whole, m.changes})
			}
		}
		e := whole.Clip(first, end)
		add(Extent{First: first, End: e.First}, false)
		own := e.File == m.N.Ino && e.Patch == nil && !m.ds.Sees(e.born)
		first = e.End
		if own {
			for _, s := range m.files.Shares(m.N, e.Stored(), Unlimited) {
				from := e.First + max(s.First, e.At) - e.At
				to := e.First + s.End - e.At
				add(e.Clip(0, from), true)
				add(e.Clip(from, to), false)
				e = e.Clip(to, end)
			}
		}
		add(e, own)
	}
	if first < end && len(extents) < limit {
		all = append(all, piece{Extent: Extent{First: first, End: end}})
	}
	return all
}

// needs implements Files.Needs for the blocks [first, end).
func (m *Mapper) needs(first, end uint64) (used, space uint64) {
	for _, p := range m.pieces(first, end, Unlimited) {
		missing := p.blocks() - m.Taken(p.Extent)
		used += missing * content.BlockBytes
		if !p.own {
			missing = p.blocks()
		}
		space += missing * content.BlockBytes
	}
	return used, space
}

// change calls fn with the file's storage and the offset of p there, after giving p new blocks
// unless they are the file's own. The new blocks are holes, and fn must extend the storage into the
// last.
func (m *Mapper) change(p piece, fn func(f *content.File, off uint64)) {
	n := m.N
	if !p.own {
		switch {
		case p.File == 0:
		case m.changes == p.changes:
			m.cutPart(p.whole, p.Extent)
		default:
			m.cut(p.First, p.End)
		}
		p.At = content.BlocksTo(n.Storage.Size)
		if n.Interim {
			p.At = p.First
			m.cut(parkedFrom+p.First, parkedFrom+p.End) // the job may not have freed them yet
		}
		n.Storage.Refs += p.blocks()
		m.add(Extent{First: p.First, End: p.End, File: n.Ino, At: p.At})
	}
	f := n.File()
	fn(&f, p.At*content.BlockBytes)
	n.Used += (f.Blocks - n.Storage.Blocks) * content.BlockBytes
	n.SetFile(&f)
}

// write writes data at off, and extends the file as needed.
func (m *Mapper) write(off uint64, data []byte) {
	m.N.Size = max(m.N.Size, off+uint64(len(data)))
	for len(data) > 0 {
		size := uint64(len(data)) / content.BlockBytes * content.BlockBytes
		if at := off % content.BlockBytes; at != 0 || size == 0 {
			size = min(uint64(len(data)), content.BlockBytes-at)
			m.writePart(m.block(off/content.BlockBytes), at, data[:size])
		} else {
			m.writeBlocks(off/content.BlockBytes, data[:size])
		}
		off, data = off+size, data[size:]
	}
}

// writeBlocks writes whole blocks. It leaves the size of the file alone.
func (m *Mapper) writeBlocks(first uint64, data []byte) {
	for _, p := range m.pieces(first, first+uint64(len(data))/content.BlockBytes, Unlimited) {
		m.change(p, func(f *content.File, off uint64) {
			m.tx.Blocks.Write(f, off, data[(p.First-first)*content.BlockBytes:(p.End-first)*content.BlockBytes], m.files.Bulk)
		})
	}
}

// writePart writes less than a block at the offset at of the block p.
func (m *Mapper) writePart(p piece, at uint64, data []byte) {
	if p.own || p.File == 0 {
		m.change(p, func(f *content.File, off uint64) { m.tx.Blocks.Write(f, off+at, data, nil) })
		return
	}
	// Apply cannot copy the rest of a shared block, because it never reads file data.
	patch, block := content.AddPatch(p.Patch, at, data)
	if block != nil {
		m.writeBlocks(p.First, block)
		return
	}
	m.files.recount(m.owner(p.Extent), p.Stored(), true)
	m.cutPart(p.whole, p.Extent)
	p.Patch = patch
	m.add(p.Extent)
	m.N.Used += content.BlockBytes
}

// block returns the piece that consists of one block.
func (m *Mapper) block(n uint64) piece {
	if all := m.pieces(n, n+1, Unlimited); len(all) == 1 {
		return all[0]
	}
	return piece{Extent: Extent{First: n, End: n + 1}} // the error is in tx.Err
}

// zeroPart zeroes [off, end), which lies within one block.
func (m *Mapper) zeroPart(off, end uint64) {
	if off >= end {
		return
	}
	if p := m.block(off / content.BlockBytes); p.File != 0 && m.files.SeekIn(m.owner(p.Extent), p.Extent, false) == p.First {
		m.writePart(p, off%content.BlockBytes, make([]byte, end-off))
	}
}

// punch implements Files.Punch.
func (m *Mapper) punch(off, end uint64) (done bool) {
	first := content.BlocksTo(off)
	last := end / content.BlockBytes
	if end == m.N.Size {
		last = content.BlocksTo(end)
	}
	m.zeroPart(off, min(end, first*content.BlockBytes))
	if first > last {
		return true
	}
	m.zeroPart(last*content.BlockBytes, end)
	m.Budget = RequestExtents
	m.parks = true
	return m.cut(first, last) == last
}

// resize truncates or extends the file.
func (m *Mapper) resize(size uint64) {
	old := m.N.Size
	m.N.Size = size
	if size >= old {
		return
	}
	m.zeroPart(size, min(old, schema.RoundUp(size, content.BlockBytes)))
	end := content.BlocksTo(old)
	m.Budget = TrimExtents
	m.parks = end <= parkedFrom
	if m.cut(content.BlocksTo(size), end) < end {
		m.startTrim()
	}
}

// Trim drops extents beyond the end of the file, which has none there before the block from. It
// returns where to continue if the file is still being trimmed afterwards.
func (m *Mapper) Trim(from uint64) (next uint64) {
	next = m.cut(max(from, content.BlocksTo(m.N.Size)), content.MaxBlocks)
	m.N.Trimming = next < content.MaxBlocks || (m.N.Interim && !m.N.Remnant && !m.unmap())
	m.N.Interim = m.N.Interim && m.N.Trimming
	return next
}

// frees reports whether a hole in the blocks [first, end) is known to free some of them.
func (m *Mapper) frees(first, end uint64) bool {
	return first < end && slices.ContainsFunc(m.pieces(first, end, txn.ListPage), func(p piece) bool {
		return p.own && m.files.SeekIn(m.N, p.Extent, false) < p.End
	})
}

// allocate reserves space for the holes in [off, end), and extends the file as needed. It reports
// whether it has reached the end.
func (m *Mapper) allocate(off, end uint64) (done bool) {
	m.N.Size = max(m.N.Size, end)
	changes := 0
	for first, last := off/content.BlockBytes, content.BlocksTo(end); first < last && m.tx.Status() == nfsstatus.OK; {
		for _, p := range m.pieces(first, last, txn.ListPage) {
			for first = p.End; m.Taken(p.Extent) < p.blocks(); {
				changes = changes + 1
				m.files.effort = m.files.effort + 1
				if changes > RequestExtents {
					return false
				}
				hole := p
				if !p.own && p.File != 0 { // shared data stays where it is
					owner := m.owner(p.Extent)
					hole.Extent = p.Clip(m.files.SeekIn(owner, p.Extent, true), p.End)
					hole.Extent = hole.Clip(0, m.files.SeekIn(owner, hole.Extent, false))
				}
				m.change(hole, func(f *content.File, off uint64) { m.tx.Blocks.Allocate(f, off, off+hole.blocks()*content.BlockBytes) })
				p.Extent = p.Clip(hole.End, p.End)
			}
		}
	}
	return true
}
