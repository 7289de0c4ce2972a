package volume

import (
	"holdfast/internal/volume/content"
	"slices"
)

const blockBytes = content.BlockBytes

func roundUp(n, unit uint64) uint64 { return (n + unit - 1) / unit * unit }

// inlineContent returns the content of an inline file, which is always Size bytes long.
func (tx *Tx) inlineContent(n *Inode) ([]byte, Errno) {
	if n.Size == 0 {
		return nil, OK
	}
	if n.preserved() {
		return n.view.inline, OK
	}
	if tx.writable {
		if b, ok := tx.inline[n.Ino.real()]; ok {
			return b, OK
		}
	}
	b, err := tx.store.Get(inlineKey(n.Ino.real()))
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
	n.Size, n.Used = uint64(len(b)), inlineUsed(uint64(len(b)))
}

// inlineUsed returns Used for an inline file of the given size.
func inlineUsed(size uint64) uint64 { return roundUp(size, 512) }

// frozen reports whether a snapshot sees the blocks of n, which must not be mapped.
func (tx *Tx) frozen(n *Inode) bool {
	return !n.Inline && n.Size > 0 && tx.dataset(n.dataset).sees(n.written)
}

// inPlace reports whether the blocks of n can be changed without a mapper.
func (tx *Tx) inPlace(n *Inode) bool { return !n.mapped && !tx.frozen(n) }

// changeBlocks calls change with the blocks of n, which must be an unpublished copy that can be
// changed in place. The content of an inline file is first moved to a block.
func (tx *Tx) changeBlocks(n *Inode, change func(f *content.File)) Errno {
	f := n.file()
	if n.Inline && n.Size > 0 {
		b, errno := tx.inlineContent(n)
		if errno != OK {
			return errno
		}
		tx.blocks.Write(&f, 0, b, nil)
		tx.inline[n.Ino] = nil
	}
	change(&f)
	n.setFile(&f)
	if tx.dataset(n.dataset).latest() != 0 {
		n.written = tx.index
	}
	return tx.recordsErrno()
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
	if errno := tx.mayGrow(n, off, off+uint64(len(data))); errno != OK {
		return nil, errno
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	m := *n
	if errno := tx.writeData(&m, off, data); errno != OK {
		return nil, errno
	}
	if c != nil && c.UID != 0 {
		m.Mode = withoutPrivileges(c, m.Mode, m.GID)
	}
	tx.markWritten(&m)
	tx.v.onIO(0, len(data))
	return &m, OK
}

// writeData writes to n, which must be an unpublished copy.
func (tx *Tx) writeData(n *Inode, off uint64, data []byte) Errno {
	switch {
	case n.Inline && off+uint64(len(data)) <= InlineBytes:
		return tx.writeInline(n, off, data)
	case tx.inPlace(n):
		return tx.changeBlocks(n, func(f *content.File) { tx.blocks.Write(f, off, data, tx.bulk) })
	}
	return tx.remap(n, func(m *mapper) { m.write(off, data) })
}

// mayGrow checks that there is space to write [off, end). Blocks that hold data or are allocated
// can always be written, unless they are shared.
func (tx *Tx) mayGrow(n *Inode, off, end uint64) Errno {
	if tx.omitted {
		return ErrNoSpace
	}
	if tx.quota(n) == nil && tx.admit(end-off+3*blockBytes, n) == OK { // the most that it can take
		return OK
	}
	used, space := tx.needs(n, off, end)
	if tx.admit(space, n) != OK || tx.room.Full && n.Inline && end > n.Size {
		return ErrNoSpace
	}
	return tx.checkQuota(charge{n, Usage{Bytes: used}})
}

// writableFile returns the current version of n, or an error if the Tx cannot make changes or n is
// not a regular file.
func (tx *Tx) writableFile(n *Inode) (*Inode, Errno) {
	if errno := tx.checkWritable(n); errno != OK {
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
	case n.trimming, tx.effort > requestExtents && !tx.internal: // a compound can have many operations
		return nil, ErrDelay
	case !tx.inPlace(n) && n.file().Size > maxStorageBytes:
		return nil, ErrFBig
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
	old, errno := tx.inlineContent(n)
	if errno != OK {
		return errno
	}
	b := make([]byte, max(n.Size, off+uint64(len(data))))
	copy(b, old)
	copy(b[off:], data)
	tx.setContent(n, b)
	return OK
}

// resize truncates or extends n, which must be an unpublished copy. It must not be extended while
// it is being trimmed.
func (tx *Tx) resize(n *Inode, size uint64) {
	switch {
	case size == n.Size:
	case n.Inline && size <= InlineBytes:
		old, errno := tx.inlineContent(n)
		if errno != OK {
			return
		}
		b := make([]byte, size)
		copy(b, old)
		tx.setContent(n, b)
	case !tx.inPlace(n):
		tx.remap(n, func(m *mapper) { m.resize(size) })
	case size == 0:
		f := n.file()
		tx.blocks.Remove(&f)
		n.setFile(&f)
		n.Inline = true
	case size < n.Size:
		tx.changeBlocks(n, func(f *content.File) { tx.blocks.Truncate(f, size) })
	default:
		tx.changeBlocks(n, func(f *content.File) { f.Size = size })
	}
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
	}
	end := off + length
	if n.mapped {
		if n.Used == roundUp(n.Size, blockBytes) { // there are no holes to look for
			off = max(off, min(n.Size, end-1))
		}
		if first, blocks := off/blockBytes, content.BlocksTo(end)-off/blockBytes; tx.reach(n, first, blocks, allocateExtents) < blocks {
			return nil, ErrInval // after ErrNotSupp, Linux would never try ALLOCATE again on that mount
		}
	}
	bytes, _ := tx.needs(n, off, end)
	if errno := tx.admit(bytes, n); errno != OK {
		return nil, errno
	}
	if errno := tx.checkQuota(charge{n, Usage{Bytes: bytes}}); errno != OK {
		return nil, errno
	}
	if !within(tx.room.Share, tx.state.used, bytes) {
		tx.v.claim.Store(bytes)
		return nil, ErrDelay
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	m, done := *n, true
	switch {
	case m.Inline && end <= InlineBytes:
		tx.resize(&m, max(end, m.Size))
	case tx.inPlace(&m):
		errno = tx.changeBlocks(&m, func(f *content.File) { tx.blocks.Allocate(f, off, end) })
	default:
		errno = tx.remap(&m, func(p *mapper) { done = p.allocate(off, end) })
	}
	if errno != OK {
		return nil, errno
	}
	return tx.markAllocated(c, &m, done)
}

// markAllocated updates the attributes of n after ALLOCATE or DEALLOCATE, in the same way as after
// a write. If the range had too many extents for one entry, done is false, and the client's retry
// continues the work.
func (tx *Tx) markAllocated(c *Cred, n *Inode, done bool) (*Inode, Errno) {
	if c != nil && c.UID != 0 {
		n.Mode = withoutPrivileges(c, n.Mode, n.GID)
	}
	if tx.markWritten(n); !done {
		return nil, ErrDelay
	}
	return n, OK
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
	// A hole in shared blocks frees nothing, and takes extents.
	if tx.admitTrim(0, n) != OK || !tx.inPlace(n) && tx.admitTrim(2*extentCost) != OK {
		return nil, ErrNoSpace
	}
	// Zeroing a part of a shared block takes a new block.
	for _, at := range [...]uint64{off, off + length} {
		if at%blockBytes != 0 && at < n.Size && !tx.inPlace(n) {
			if used, space := tx.needs(n, at, at+1); used == 0 && space > 0 && tx.admit(space) != OK {
				return nil, ErrNoSpace
			}
		}
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	m := *n
	done, errno := tx.punch(&m, off, min(off+length, n.Size))
	if errno != OK {
		return nil, errno
	}
	return tx.markAllocated(c, &m, done)
}

// punch makes [off, end) of n a hole, or a part of it if done is false. n must be an unpublished
// copy, and end must not exceed its size.
func (tx *Tx) punch(n *Inode, off, end uint64) (done bool, errno Errno) {
	switch {
	case off >= end:
		return true, OK
	case n.Inline:
		old, errno := tx.inlineContent(n)
		if errno == OK {
			b := slices.Clone(old)
			clear(b[off:end])
			tx.setContent(n, b)
		}
		return true, errno
	case tx.inPlace(n):
		return true, tx.changeBlocks(n, func(f *content.File) { tx.blocks.Punch(f, off, end) })
	}
	errno = tx.remap(n, func(m *mapper) { done = m.punch(off, end) })
	return done, errno
}

// Seek implements SEEK (RFC 7862 section 15.11). It returns the first offset at or after off that
// lies in a hole if hole is true, or that holds data if hole is false. If there is none, it returns
// the file size with eof set. If off is at or beyond the size, it returns ErrNXIO.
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
	switch {
	case !n.Inline:
		at = min(max(off, tx.seekBlock(n, off/blockBytes, hole)*blockBytes), n.Size)
	case hole:
		at = n.Size
	default:
		at = off
	}
	return at, at == n.Size, tx.recordsErrno()
}
