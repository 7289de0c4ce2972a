package volume

import (
	"encoding/binary"
	"errors"
	"math"
	"unsafe"

	"holdfast/internal/storage/store"
)

// blockBytes is the unit in which Used counts the storage of objects.
const blockBytes = 4096

func roundUp(n, unit uint64) uint64 { return (n + unit - 1) / unit * unit }

// blocksOf returns the size in bytes of the blocks that [off, end) touches.
func blocksOf(off, end uint64) uint64 { return roundUp(end, blockBytes) - off/blockBytes*blockBytes }

// markSparse marks n as sparse because a hole is about to be created. It must be called before the
// size changes.
func (tx *Tx) markSparse(n *Inode) {
	if !n.Sparse {
		n.data, n.mapped = solid(n.Size).encode(), true
	}
	n.Sparse = true
}

// account updates Used after an object's content has changed; [off, end) is the range written, if
// any. A file without holes is charged for its full size, and a sparse file for the blocks that
// hold data. If those blocks are unknown, account adds the blocks of each write. This counts
// overwrites twice, so the total is capped at the file's size.
func account(n *Inode, off, end uint64) {
	switch {
	case n.Size == 0:
		n.Used = 0
	case n.Inline:
		n.Used = roundUp(n.Size, 512)
	case n.mapped:
		n.setExtents(n.extents().with(off/blockBytes, blocksTo(end)).without(blocksTo(n.Size), math.MaxUint64))
		return
	case n.Sparse:
		n.Used = min(n.Used+blocksOf(off, end), roundUp(n.Size, blockBytes))
		return
	default:
		n.Used = roundUp(n.Size, blockBytes)
	}
	n.Sparse, n.mapped, n.data = false, false, ""
}

// content returns the content of an inline file, which is always Size bytes long.
func (tx *Tx) content(n *Inode) ([]byte, Errno) {
	if n.Size == 0 {
		return nil, OK
	}
	if tx.writable {
		if b, ok := tx.inline[n.Ino]; ok {
			return b, OK
		}
	}
	b, err := tx.store.Get(inlineKey(n.Ino))
	if err != nil {
		return nil, tx.fail("read inline content", err)
	}
	return b, OK
}

// setContent replaces the content of an inline file.
func (tx *Tx) setContent(n *Inode, b []byte) {
	if len(b) == 0 {
		b = nil
	}
	if b != nil || n.Size > 0 {
		tx.inline[n.Ino] = b
	}
	n.Size = uint64(len(b))
	account(n, 0, 0)
}

// spill moves the content of an inline file to an object before the file outgrows InlineBytes.
func (tx *Tx) spill(n *Inode) Errno {
	b, errno := tx.content(n)
	if errno != OK {
		return errno
	}
	if len(b) > 0 {
		tx.addObjectOp(objectOp{kind: opWrite, ino: n.Ino, data: b})
		tx.inline[n.Ino] = nil
	}
	n.Inline = false
	account(n, 0, 0)
	return OK
}

// MaxFile returns the maximum size in bytes to which a file may grow.
func (tx *Tx) MaxFile() uint64 {
	return maxGrowBytes
}

// Write writes data at off. data aliases the log entry and is not retained. c is used only to
// decide whether to clear setuid and setgid.
func (tx *Tx) Write(c *Cred, n *Inode, off uint64, data []byte) (*Inode, Errno) {
	n, errno := tx.writableFile(n)
	if errno != OK || len(data) == 0 {
		return n, errno
	}
	if limit := max(tx.MaxFile(), n.Size); off > limit || uint64(len(data)) > limit-off {
		return nil, ErrFBig
	}
	end := off + uint64(len(data))
	if tx.full && (end > n.Size || !n.holds(off, end)) || !tx.hasSpace(more(n, usedAfterWrite(n, off, end))) {
		return nil, ErrNoSpace
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	m := *n
	if m.Inline && end <= InlineBytes {
		errno = tx.writeInline(&m, off, data)
	} else {
		errno = tx.writeObject(&m, off, data)
	}
	if errno != OK {
		return nil, errno
	}
	if c != nil && c.UID != 0 {
		m.Mode = withoutPrivileges(m.Mode)
	}
	tx.markWritten(&m)
	tx.v.onIO(0, len(data))
	return &m, OK
}

// holds reports whether a file has data in all of [off, end), so that writing there takes no space.
func (n *Inode) holds(off, end uint64) bool {
	return !n.Sparse || n.mapped && n.extents().cover(off/blockBytes, blocksTo(end))
}

// writableFile returns the current version of n, or an error if the Tx cannot make changes or n is
// not a regular file.
func (tx *Tx) writableFile(n *Inode) (*Inode, Errno) {
	if errno := tx.checkWritable(); errno != OK {
		return nil, errno
	}
	n, errno := tx.current(n)
	switch {
	case errno != OK:
		return nil, errno
	case n.Type == TypeDir:
		return nil, ErrIsDir
	case n.Type != TypeFile:
		return nil, ErrInval
	}
	return n, OK
}

// markWritten updates the times and change attribute of n after its content has changed, and clears
// its create verifier.
func (tx *Tx) markWritten(n *Inode) {
	n.Mtime = tx.now
	n.HasVerifier, n.Verifier = false, [8]byte{}
	tx.touch(n)
}

func (tx *Tx) writeInline(n *Inode, off uint64, data []byte) Errno {
	old, errno := tx.content(n)
	if errno != OK {
		return errno
	}
	b := make([]byte, max(n.Size, off+uint64(len(data))))
	copy(b, old)
	copy(b[off:], data)
	tx.setContent(n, b)
	return OK
}

func (tx *Tx) writeObject(n *Inode, off uint64, data []byte) Errno {
	if n.Inline {
		if errno := tx.spill(n); errno != OK {
			return errno
		}
	}
	end := off + uint64(len(data))
	if off > roundUp(n.Size, blockBytes) {
		tx.markSparse(n)
	}
	n.Size = max(n.Size, end)
	tx.addObjectOp(objectOp{kind: opWrite, ino: n.Ino, off: off, data: data})
	account(n, off, end)
	return OK
}

// resize truncates or extends n, which must be an unpublished copy.
func (tx *Tx) resize(n *Inode, size uint64) {
	switch {
	case size == n.Size:
	case n.Inline && size <= InlineBytes:
		old, errno := tx.content(n)
		if errno != OK {
			return
		}
		b := make([]byte, size)
		copy(b, old)
		tx.setContent(n, b)
	case n.Inline:
		if tx.spill(n) == OK {
			tx.extend(n, size)
			account(n, 0, 0)
		}
	case size == 0:
		tx.removeObject(n.Ino)
		n.Inline, n.Size = true, 0
		account(n, 0, 0)
	case size < n.Size:
		tx.addObjectOp(objectOp{kind: opTruncate, ino: n.Ino, off: size})
		n.Size = size
		account(n, 0, 0)
	default:
		// The object holds nothing beyond the old size, so adding a hole does not change it.
		tx.extend(n, size)
		account(n, 0, 0)
	}
}

// extend grows n by appending a hole.
func (tx *Tx) extend(n *Inode, size uint64) {
	if roundUp(n.Size, blockBytes) < size {
		tx.markSparse(n)
	}
	n.Size = size
}

// Allocate implements ALLOCATE (RFC 7862 section 15.1). It reserves storage and extends the file to
// the end of the region.
func (tx *Tx) Allocate(c *Cred, n *Inode, off, length uint64) (*Inode, Errno) {
	n, errno := tx.writableFile(n)
	switch {
	case errno != OK:
		return nil, errno
	case length == 0:
		return nil, ErrInval
	case off > tx.MaxFile() || length > tx.MaxFile()-off:
		return nil, ErrFBig
	case tx.full || length > tx.allocatable():
		return nil, ErrNoSpace
	}
	end := off + length
	if !tx.hasSpace(more(n, usedAfterWrite(n, off, end))) {
		return nil, ErrNoSpace
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	m := *n
	if m.Inline && end <= InlineBytes {
		if end > m.Size {
			tx.resize(&m, end)
		}
	} else {
		if m.Inline {
			if errno := tx.spill(&m); errno != OK {
				return nil, errno
			}
		}
		tx.addObjectOp(objectOp{kind: opAllocate, ino: m.Ino, off: off, length: length})
		if off > roundUp(m.Size, blockBytes) {
			tx.markSparse(&m)
		}
		m.Size = max(m.Size, end)
		account(&m, off, end)
	}
	tx.markAllocated(c, &m)
	return &m, OK
}

// markAllocated updates the attributes of n after ALLOCATE or DEALLOCATE, in the same way as after
// a write.
func (tx *Tx) markAllocated(c *Cred, n *Inode) {
	if c != nil && c.UID != 0 {
		n.Mode = withoutPrivileges(n.Mode)
	}
	tx.markWritten(n)
}

// allocatable returns the maximum number of bytes that ALLOCATE may request. The limit is the free
// space in the replicated statistics, so that no client can fill a replica's disk with a single
// call. There is no limit until statistics are available.
func (tx *Tx) allocatable() uint64 {
	s := tx.hostSpace()
	if s.TotalBytes == 0 {
		return MaxFileBytes
	}
	return s.FreeBytes
}

// Deallocate implements DEALLOCATE (RFC 7862 section 15.4). It punches a hole without changing the
// size.
func (tx *Tx) Deallocate(c *Cred, n *Inode, off, length uint64) (*Inode, Errno) {
	n, errno := tx.writableFile(n)
	switch {
	case errno != OK:
		return nil, errno
	case length == 0:
		return nil, ErrInval
	case off > MaxFileBytes || length > MaxFileBytes-off:
		return nil, ErrFBig
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	end := min(off+length, n.Size)
	m := *n
	switch {
	case off >= end:
	case m.Inline:
		old, errno := tx.content(&m)
		if errno != OK {
			return nil, errno
		}
		b := append([]byte(nil), old...)
		clear(b[off:end])
		tx.setContent(&m, b)
	default:
		tx.addObjectOp(objectOp{kind: opPunch, ino: m.Ino, off: off, length: end - off})
		tx.accountPunch(&m, off, end)
	}
	tx.markAllocated(c, &m)
	return &m, OK
}

// accountPunch updates the extents and Used of n after a hole has been punched in [off, end).
func (tx *Tx) accountPunch(n *Inode, off, end uint64) {
	first, last := blocksTo(off), end/blockBytes
	if end == n.Size {
		last = blocksTo(end)
	}
	if last <= first {
		return
	}
	all := first == 0 && end == n.Size
	if all {
		n.mapped = true // the previous extents no longer matter
	}
	solid := !n.Sparse
	tx.markSparse(n)
	switch {
	case n.mapped:
		n.setExtents(n.extents().without(first, last))
	case all:
		n.Used = 0
	case solid:
		n.Used -= (last - first) * blockBytes
	}
}

// Seek implements SEEK (RFC 7862 section 15.11). It returns the first offset at or after off that
// lies in a hole if hole is true, or that holds data if hole is false. If there is none, it returns
// the file size with eof set. If off is at or beyond the size, it returns ErrNXIO.
//
// The location of holes depends on the host and may differ between replicas, so in Apply every file
// is treated as having only the implicit hole at its end.
func (tx *Tx) Seek(n *Inode, off uint64, hole bool) (at uint64, eof bool, errno Errno) {
	n, errno = tx.current(n)
	switch {
	case errno != OK:
		return 0, false, errno
	case n.Type == TypeDir:
		return 0, false, ErrIsDir
	case n.Type != TypeFile:
		return 0, false, ErrInval
	case off >= n.Size:
		return 0, false, ErrNXIO
	}
	if n.Inline || tx.writable {
		if hole {
			return n.Size, true, OK
		}
		return off, false, OK
	}
	var found int64
	var err error
	tx.unlocked(func() { found, err = tx.v.store.SeekObject(uint64(n.Ino), int64(off), hole) })
	switch {
	case errors.Is(err, store.ErrNoData):
		if hole {
			return off, false, OK // everything beyond the object's end is a hole
		}
		return n.Size, true, OK
	case err != nil:
		return 0, false, tx.fail("seek", err)
	case uint64(found) >= n.Size:
		return n.Size, true, OK
	}
	return uint64(found), false, OK
}

// offsetIn returns the offset of part within whole, if part is a subslice of whole.
func offsetIn(whole, part []byte) (int, bool) {
	if len(part) == 0 || len(whole) == 0 {
		return 0, false
	}
	at := uintptr(unsafe.Pointer(unsafe.SliceData(part))) - uintptr(unsafe.Pointer(unsafe.SliceData(whole)))
	if at > uintptr(len(whole)) || uintptr(len(part)) > uintptr(len(whole))-at {
		return 0, false
	}
	return int(at), true
}

func putSpace(total, free uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, total), free)
}
