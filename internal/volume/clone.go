package volume

import (
	"holdfast/internal/volume/content"
	"slices"
)

// CloneBlockBytes is the alignment that CloneRange requires.
const CloneBlockBytes = blockBytes

// CloneRange makes the length bytes of dst at dstOff share the data of src at srcOff, which may be
// in a snapshot (RFC 7862 section 15.13). A length of 0 extends to the end of src. The caller must
// check permissions; c is used as in Write.
//
// It returns ErrInval for ranges that overlap or exceed src. It returns ErrNotSupp for a range that
// does not consist of whole blocks, apart from the ends of both files, or that has too many extents
// for one entry. If partial is set, it clones a shorter range instead where possible.
func (tx *Tx) CloneRange(c *Cred, dst *Inode, dstOff uint64, src *Inode, srcOff, length uint64, partial bool) (_ *Inode, count uint64, errno Errno) {
	if dst, errno = tx.writableFile(dst); errno != OK {
		return nil, 0, errno
	}
	if src, errno = tx.current(src); errno != OK {
		return nil, 0, errno
	}
	if length == 0 && srcOff <= src.Size {
		length = src.Size - srcOff
	}
	switch limit := max(tx.MaxFile(), dst.Size); {
	case src.Type == TypeDir:
		return nil, 0, ErrIsDir
	case src.Type != TypeFile || srcOff > src.Size || length > src.Size-srcOff:
		return nil, 0, ErrInval
	case dstOff > limit || length > limit-dstOff:
		return nil, 0, ErrFBig
	case length == 0:
		return dst, 0, OK
	case src.Ino == dst.Ino && srcOff < dstOff+length && dstOff < srcOff+length:
		return nil, 0, ErrInval
	case src.Inline:
		b, errno := tx.inlineContent(src)
		if errno == OK {
			dst, errno = tx.Write(c, dst, dstOff, b[srcOff:srcOff+length])
		}
		return dst, length, errno
	case srcOff%blockBytes != 0 || dstOff%blockBytes != 0:
		return nil, 0, ErrNotSupp
	}
	blocks := length / blockBytes
	if srcOff+length == src.Size && dstOff+length >= dst.Size {
		blocks = content.BlocksTo(length)
	}
	blocks = tx.reach(dst, dstOff/blockBytes, tx.reach(src, srcOff/blockBytes, blocks, requestExtents), requestExtents)
	if count = min(length, blocks*blockBytes); count == 0 || count < length && !partial {
		return nil, 0, ErrNotSupp
	}
	if tx.admit(extentCost*uint64(1+tx.effort), dst) != OK {
		return nil, 0, ErrNoSpace
	}
	if tx.quota(dst) != nil {
		gained, lost := tx.usedIn(src, srcOff/blockBytes, blocks), tx.usedIn(dst, dstOff/blockBytes, blocks)
		if dst.Inline && dst.Size > 0 && dstOff > 0 {
			gained += blockBytes // the inline content moves to a block
			lost = dst.Used
		}
		if errno := tx.checkQuota(charge{dst, Usage{Bytes: max(gained, lost) - lost}}); errno != OK {
			return nil, 0, errno
		}
	}
	if errno := tx.BreakDelegations(dst); errno != OK {
		return nil, 0, errno
	}
	m, errno := tx.shareBlocks(dst.Ino, dstOff/blockBytes, src, srcOff/blockBytes, blocks)
	if errno != OK {
		return nil, 0, errno
	}
	m.Size = max(m.Size, dstOff+count)
	m, errno = tx.markAllocated(c, m, true)
	return m, count, errno
}

// reach returns how many of the given blocks of n, from first on, can be shared or cut by changing
// about budget records. The range may extend beyond the file.
func (tx *Tx) reach(n *Inode, first, blocks uint64, budget int) uint64 {
	if n.Inline {
		return blocks
	}
	m := mapper{tx: tx, n: new(Inode), budget: budget}
	for e := range tx.eachExtent(n, first, min(first+blocks, content.BlocksTo(n.Size))) {
		if part := m.afford(e); part.end < e.end || m.budget <= 0 {
			return part.end - first
		}
	}
	return blocks
}

// usedIn returns the part of n.Used that the given blocks account for.
func (tx *Tx) usedIn(n *Inode, first, blocks uint64) (bytes uint64) {
	end := min(first+blocks, content.BlocksTo(n.Size))
	switch {
	case first >= end:
		return 0
	case first == 0 && end == content.BlocksTo(n.Size) && !n.trimming:
		return n.Used
	}
	m := mapper{tx: tx, n: new(Inode)}
	for e := range tx.eachExtent(n, first, end) {
		bytes += m.taken(e) * blockBytes
	}
	return bytes
}

// shareBlocks replaces blocks of the file dst by those of src. It returns an unpublished copy of
// dst.
func (tx *Tx) shareBlocks(dst Ino, to uint64, src *Inode, from, blocks uint64) (*Inode, Errno) {
	record, errno := tx.record(src.Ino.real())
	if errno != OK {
		return nil, errno
	}
	if !record.mapped {
		record = new(*record)
		tx.remap(record, func(*mapper) {})
		tx.changeQuietly(record)
	}
	if src.view == nil {
		src = record
	}
	extents := slices.Collect(tx.eachExtent(src, from, from+blocks))
	n, errno := tx.inode(dst)
	if errno != OK {
		return nil, errno
	}
	n = new(*n)
	return n, tx.remap(n, func(m *mapper) {
		// No quota would limit the records of extents that have only holes.
		extents = slices.DeleteFunc(extents, func(e extent) bool {
			taken := m.taken(e)
			n.Used += taken * blockBytes
			return taken == 0
		})
		for _, e := range extents { // first, because the cut may drop other references to the same blocks
			tx.recount(m.owner(e), e.stored(), true)
		}
		m.cut(to, to+blocks)
		for _, e := range extents {
			e.first, e.end = e.first-from+to, e.end-from+to
			m.add(e)
		}
	})
}
