package filedata

import (
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// CloneBlockBytes is the alignment that CloneRange requires.
const CloneBlockBytes = content.BlockBytes

// CloneRange makes the length bytes of dst at dstOff share the data of src at srcOff, which may be
// in a snapshot (RFC 7862 section 15.13). A length of 0 extends to the end of src. The caller must
// check permissions; c is used as in Write.
//
// It returns ErrInval for ranges that overlap or exceed src. It returns ErrNotSupp for a range that
// does not consist of whole blocks, apart from the ends of both files, or that has too many extents
// for one entry. If partial is set, it clones a shorter range instead where possible.
func (fd *Files) CloneRange(c *schema.Cred, dst *schema.Inode, dstOff uint64, src *schema.Inode, srcOff, length uint64, partial bool) (_ *schema.Inode, count uint64, errno nfsstatus.Status) {
	if dst, errno = fd.WritableFile(dst); errno != nfsstatus.OK {
		return nil, 0, errno
	}
	if src, errno = fd.tx.Current(src); errno != nfsstatus.OK {
		return nil, 0, errno
	}
	if length == 0 && srcOff <= src.Size {
		length = src.Size - srcOff
	}
	switch limit := max(fd.MaxFile(), dst.Size); {
	case src.Type == schema.TypeDir:
		return nil, 0, nfsstatus.ErrIsDir
	case src.Type != schema.TypeFile || srcOff > src.Size || length > src.Size-srcOff:
		return nil, 0, nfsstatus.ErrInval
	case dstOff > limit || length > limit-dstOff:
		return nil, 0, nfsstatus.ErrFBig
	case length == 0:
		return dst, 0, nfsstatus.OK
	case src.Ino == dst.Ino && srcOff < dstOff+length && dstOff < srcOff+length:
		return nil, 0, nfsstatus.ErrInval
	case src.Inline:
		b, errno := fd.tx.InlineContent(src)
		if errno == nfsstatus.OK {
			dst, errno = fd.Write(c, dst, dstOff, b[srcOff:srcOff+length])
		}
		return dst, length, errno
	case srcOff%content.BlockBytes != 0 || dstOff%content.BlockBytes != 0:
		return nil, 0, nfsstatus.ErrNotSupp
	}
	blocks := length / content.BlockBytes
	if srcOff+length == src.Size && dstOff+length >= dst.Size {
		blocks = content.BlocksTo(length)
	}
	if errno := fd.MayExtend(dst, dstOff+length); errno != nfsstatus.OK {
		return nil, 0, errno
	}
	blocks = fd.Shareable(dst, dstOff/content.BlockBytes, src, srcOff/content.BlockBytes, blocks, RequestExtents)
	if count = min(length, blocks*content.BlockBytes); count == 0 || (count < length && !partial) {
		return nil, 0, nfsstatus.ErrNotSupp
	}
	if errno := fd.tx.Space.Admit(schema.ExtentCost*uint64(1+fd.effort), dst); errno != nfsstatus.OK {
		return nil, 0, errno
	}
	if fd.tx.Space.Quota(dst) != nil {
		gained := fd.usedIn(src, srcOff/content.BlockBytes, blocks)
		lost := fd.usedIn(dst, dstOff/content.BlockBytes, blocks)
		if dst.Inline && dst.Size > 0 && dstOff > 0 {
			gained += content.BlockBytes // the inline content moves to a block
			lost = dst.Used
		}
		if errno := fd.tx.Space.CheckQuota(txn.Charge{N: dst, Usage: exportfs.Usage{Bytes: max(gained, lost) - lost}}); errno != nfsstatus.OK {
			return nil, 0, errno
		}
	}
	if errno := fd.tx.Clients.BreakDelegations(dst); errno != nfsstatus.OK {
		return nil, 0, errno
	}
	m, errno := fd.ShareBlocks(dst.Ino, dstOff/content.BlockBytes, src, srcOff/content.BlockBytes, blocks)
	if errno != nfsstatus.OK {
		return nil, 0, errno
	}
	m.Size = max(m.Size, dstOff+count)
	m, errno = fd.markAllocated(c, m, true)
	return m, count, errno
}

// Shareable returns how many of the given blocks ShareBlocks can share by changing about budget
// records of each file.
func (fd *Files) Shareable(dst *schema.Inode, to uint64, src *schema.Inode, from, blocks uint64, budget int) uint64 {
	blocks = fd.reach(dst, to, blocks, budget, Count)
	if entire(src, from, blocks) && fd.reach(src, from, blocks, budget, Refer) == blocks {
		return blocks
	}
	return fd.reach(src, from, blocks, budget, Count)
}

// entire reports whether the given blocks of n are all that n.Used accounts for.
func entire(n *schema.Inode, first, blocks uint64) bool {
	return first == 0 && blocks >= content.BlocksTo(n.Size) && !n.Trimming
}

// reach returns how many of the given blocks of n, from first on, can be used by changing about
// budget records. The range may extend beyond the file.
func (fd *Files) reach(n *schema.Inode, first, blocks uint64, budget int, use Use) uint64 {
	if n.Inline {
		return blocks
	}
	m := Mapper{tx: fd.tx, files: fd, N: new(schema.Inode), Budget: budget}
	for e := range fd.eachExtent(n, first, min(first+blocks, content.BlocksTo(n.Size))) {
		if part := m.Afford(e, use); part.End < e.End || m.Budget <= 0 {
			return part.End - first
		}
	}
	return blocks
}

// usedIn returns the part of n.Used that the given blocks account for.
func (fd *Files) usedIn(n *schema.Inode, first, blocks uint64) (bytes uint64) {
	end := min(first+blocks, content.BlocksTo(n.Size))
	switch {
	case first >= end:
		return 0
	case entire(n, first, blocks):
		return n.Used
	}
	m := Mapper{tx: fd.tx, files: fd, N: new(schema.Inode)}
	for e := range fd.eachExtent(n, first, end) {
		bytes += m.Taken(e) * content.BlockBytes
	}
	return bytes
}

// ShareBlocks replaces blocks of the file dst by those of src. It returns an unpublished copy of
// dst.
func (fd *Files) ShareBlocks(dst schema.Ino, to uint64, src *schema.Inode, from, blocks uint64) (*schema.Inode, nfsstatus.Status) {
	record, errno := fd.tx.Record(src.Ino.Real())
	if errno != nfsstatus.OK {
		return nil, errno
	}
	if !record.Mapped {
		record = new(*record)
		fd.Remap(record, func(*Mapper) {})
		fd.tx.ChangeQuietly(record)
	}
	if src.View == nil {
		src = record
	}
	extents := slices.Collect(fd.eachExtent(src, from, from+blocks))
	n, errno := fd.tx.Newest(dst)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	n = new(*n)
	return n, fd.Remap(n, func(m *Mapper) {
		counted := entire(src, from, blocks)
		if counted {
			n.Used += src.Used
		}
		// No quota would limit the records of extents that have only holes.
		extents = slices.DeleteFunc(extents, func(e Extent) bool {
			if counted && fd.SeekIn(m.owner(e), e, false) < e.End {
				return false
			}
			taken := m.Taken(e)
			if !counted {
				n.Used += taken * content.BlockBytes
			}
			return taken == 0
		})
		for _, e := range extents { // first, because the cut may drop other references to the same blocks
			fd.recount(m.owner(e), e.Stored(), true)
		}
		n.Interim = false
		m.parks = true
		m.cut(to, to+blocks)
		for _, e := range extents {
			e.First = e.First - from + to
			e.End = e.End - from + to
			m.add(e)
		}
	})
}
