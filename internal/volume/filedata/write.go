package filedata

import (
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Files reads and changes file data within one transaction.
type Files struct {
	tx      *txn.Tx
	Bulk    []byte // the part of the log entry that is in a pack
	Omitted bool   // the entry lacks the data of its WRITE
	// OnWrite, if set, is called by PreviewWrite.
	OnWrite func(n *schema.Inode, off, end uint64)
	// BytesRead and BytesWritten count the data of Read and Write.
	BytesRead, BytesWritten uint32
	// Damage is the first read that met damaged or missing blocks.
	Damage  *BlockError
	effort  int    // the records that mappers have changed or looked at
	freed   uint64 // see freeable
	opsDone int    // tx.Blocks.Ops[:opsDone] have run
}

// NewFiles returns the Files of a transaction, of which there must be only one.
func NewFiles(tx *txn.Tx) Files { return Files{tx: tx} }

// Inspect is like txn.Base.Inspect, and also provides the Files.
func Inspect(base *txn.Base, fn func(tx *txn.Tx, files *Files) error) error {
	return base.Inspect(func(tx *txn.Tx) error { return fn(tx, &Files{tx: tx}) })
}

// setContent replaces the content of an inline file.
func (fd *Files) setContent(n *schema.Inode, b []byte) {
	if len(b) == 0 {
		b = nil
	}
	if b != nil || n.Size > 0 {
		fd.tx.Inline[n.Ino] = b
	}
	n.Size, n.Used = uint64(len(b)), InlineUsed(uint64(len(b)))
}

// InlineUsed returns Used for an inline file of the given size.
func InlineUsed(size uint64) uint64 { return schema.RoundUp(size, 512) }

// frozen reports whether a snapshot sees the blocks of n, which must not be mapped.
func (fd *Files) frozen(n *schema.Inode) bool {
	return !n.Inline && n.Size > 0 && fd.tx.Datasets.Get(n.Dataset).Sees(n.Written)
}

// inPlace reports whether the blocks of n can be changed without a mapper.
func (fd *Files) inPlace(n *schema.Inode) bool { return !n.Mapped && !fd.frozen(n) }

// freesInPlace reports whether the blocks of n that [off, end) touches can be freed without a
// mapper, and if so counts them. A mapper leaves them to a job if they are too many.
func (fd *Files) freesInPlace(n *schema.Inode, off, end uint64) bool {
	if !fd.inPlace(n) {
		return false
	}
	f := n.File()
	r := content.Range{File: uint64(n.Ino), First: off / content.BlockBytes, End: content.BlocksTo(end)}
	reached, work := fd.freeable(&f, r)
	if reached == r.End {
		fd.freed += work
	}
	return reached == r.End
}

// MayExtend returns ErrDelay if n cannot grow to size yet, because a job has still to drop the
// extents that a truncation has left there.
func (fd *Files) MayExtend(n *schema.Inode, size uint64) nfsstatus.Status {
	if first, end := content.BlocksTo(n.Size), content.BlocksTo(size); n.Trimming && first < end && len(fd.liveExtents(n.Ino, first, end, 1)) > 0 {
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

// Effort returns about the number of records that the transaction has spent on extents.
func (fd *Files) Effort() int { return fd.effort }

// Records is like Effort, but includes the records of the blocks themselves.
func (fd *Files) Records() int { return fd.effort + fd.tx.Blocks.Changes() }

// changeBlocks calls change with the blocks of n, which must be an unpublished copy that can be
// changed in place. The content of an inline file is first moved to a block.
func (fd *Files) changeBlocks(n *schema.Inode, change func(f *content.File)) nfsstatus.Status {
	f := n.File()
	if n.Inline && n.Size > 0 {
		b, errno := fd.tx.InlineContent(n)
		if errno != nfsstatus.OK {
			return errno
		}
		fd.tx.Blocks.Write(&f, 0, b, nil)
		fd.tx.Inline[n.Ino] = nil
	}
	change(&f)
	n.SetFile(&f)
	if fd.tx.Datasets.Get(n.Dataset).Latest() != 0 {
		n.Written = fd.tx.Index
	}
	return fd.tx.Status()
}

// MaxFile returns the maximum size in bytes to which a file may grow.
func (fd *Files) MaxFile() uint64 {
	return schema.MaxGrowBytes
}

// Write writes data at off. data aliases the log entry and is not retained. c is used only to
// decide whether to clear setuid and setgid.
func (fd *Files) Write(c *schema.Cred, n *schema.Inode, off uint64, data []byte) (*schema.Inode, nfsstatus.Status) {
	n, errno := fd.WritableFile(n)
	if errno != nfsstatus.OK || len(data) == 0 {
		return n, errno
	}
	if limit := max(fd.MaxFile(), n.Size); off > limit || uint64(len(data)) > limit-off {
		return nil, nfsstatus.ErrFBig
	}
	if errno := fd.MayExtend(n, off+uint64(len(data))); errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := fd.mayGrow(n, off, off+uint64(len(data))); errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := fd.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return nil, errno
	}
	m := *n
	if errno := fd.WriteData(&m, off, data); errno != nfsstatus.OK {
		return nil, errno
	}
	if c != nil && c.UID != 0 {
		m.Mode = schema.WithoutPrivileges(c, m.Mode, m.GID)
	}
	fd.markWritten(&m)
	fd.tx.Base.OnIO(0, len(data))
	fd.BytesWritten += uint32(len(data))
	return &m, nfsstatus.OK
}

// WriteData writes to n, which must be an unpublished copy.
func (fd *Files) WriteData(n *schema.Inode, off uint64, data []byte) nfsstatus.Status {
	switch {
	case n.Inline && off+uint64(len(data)) <= schema.InlineBytes:
		return fd.writeInline(n, off, data)
	case fd.inPlace(n):
		return fd.changeBlocks(n, func(f *content.File) { fd.tx.Blocks.Write(f, off, data, fd.Bulk) })
	}
	return fd.Remap(n, func(m *Mapper) { m.write(off, data) })
}

// mayGrow checks that there is space to write [off, end). Blocks that hold data or are allocated
// can always be written, unless they are shared.
func (fd *Files) mayGrow(n *schema.Inode, off, end uint64) nfsstatus.Status {
	if fd.Omitted {
		return fd.tx.Space.Refuse(end - off)
	}
	if fd.tx.Space.Quota(n) == nil && fd.tx.Space.Admit(end-off+3*content.BlockBytes, n) == nfsstatus.OK { // the most that it can take
		return nfsstatus.OK
	}
	used, space := fd.Needs(n, off, end)
	if errno := fd.tx.Space.Admit(space, n); errno != nfsstatus.OK {
		return errno
	}
	if fd.tx.Space.Room.Full && n.Inline && end > n.Size {
		return fd.tx.Space.Refuse(space)
	}
	return fd.tx.Space.CheckQuota(txn.Charge{N: n, Usage: exportfs.Usage{Bytes: used}})
}

// WritableFile returns the current version of n, or an error if the Tx cannot make changes or n is
// not a regular file.
func (fd *Files) WritableFile(n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	if errno := fd.tx.CheckWritable(n); errno != nfsstatus.OK {
		return nil, errno
	}
	n, errno := fd.tx.Current(n)
	switch {
	case errno != nfsstatus.OK:
		return nil, errno
	case n.Type == schema.TypeDir:
		return nil, nfsstatus.ErrIsDir
	case n.Type != schema.TypeFile:
		return nil, nfsstatus.ErrInval
	case fd.effort > RequestExtents && !fd.tx.Internal: // a compound can have many operations
		return nil, nfsstatus.ErrDelay
	case !fd.inPlace(n) && n.File().Size > maxStorageBytes:
		return nil, nfsstatus.ErrFBig
	}
	return n, nfsstatus.OK
}

// markWritten updates the times and change attribute of n after its content has changed, and clears
// its create verifier.
func (fd *Files) markWritten(n *schema.Inode) {
	n.Mtime = fd.tx.Now
	n.HasVerifier = false
	n.Verifier = [8]byte{}
	fd.tx.Touch(n)
}

func (fd *Files) writeInline(n *schema.Inode, off uint64, data []byte) nfsstatus.Status {
	old, errno := fd.tx.InlineContent(n)
	if errno != nfsstatus.OK {
		return errno
	}
	b := make([]byte, max(n.Size, off+uint64(len(data))))
	copy(b, old)
	copy(b[off:], data)
	fd.setContent(n, b)
	return nfsstatus.OK
}

// Resize truncates or extends n, which must be an unpublished copy. It must not be extended unless
// MayExtend allows it.
func (fd *Files) Resize(n *schema.Inode, size uint64) {
	switch f := n.File(); {
	case size == n.Size:
	case n.Inline && size <= schema.InlineBytes:
		old, errno := fd.tx.InlineContent(n)
		if errno != nfsstatus.OK {
			return
		}
		b := make([]byte, size)
		copy(b, old)
		fd.setContent(n, b)
	case !fd.inPlace(n), size < n.Size && (size > 0 || !f.Simple()) && !fd.freesInPlace(n, size, n.Size):
		fd.remapToFree(n, func(m *Mapper) { m.resize(size) })
	case size == 0:
		fd.tx.Blocks.Remove(&f)
		n.SetFile(&f)
		n.Inline = true
	case size < n.Size:
		fd.changeBlocks(n, func(f *content.File) { fd.tx.Blocks.Truncate(f, size) })
	default:
		fd.changeBlocks(n, func(f *content.File) { f.Size = size })
	}
}

// Allocate implements ALLOCATE (RFC 7862 section 15.1). It reserves storage and extends the file to
// the end of the region.
func (fd *Files) Allocate(c *schema.Cred, n *schema.Inode, off, length uint64) (*schema.Inode, nfsstatus.Status) {
	n, errno := fd.WritableFile(n)
	switch {
	case errno != nfsstatus.OK:
		return nil, errno
	case length == 0:
		return nil, nfsstatus.ErrInval
	case off > fd.MaxFile() || length > fd.MaxFile()-off:
		return nil, nfsstatus.ErrFBig
	case n.Interim: // it might have to free all that is parked
		return nil, nfsstatus.ErrDelay
	}
	end := off + length
	if errno := fd.MayExtend(n, end); errno != nfsstatus.OK {
		return nil, errno
	}
	if n.Mapped {
		if !n.Trimming && n.Used == schema.RoundUp(n.Size, content.BlockBytes) { // there are no holes to look for
			off = max(off, min(n.Size, end-1))
		}
		if first, blocks := off/content.BlockBytes, content.BlocksTo(end)-off/content.BlockBytes; fd.reach(n, first, blocks, allocateExtents, Refer) < blocks {
			return nil, nfsstatus.ErrInval // after ErrNotSupp, Linux would never try ALLOCATE again on that mount
		}
	}
	bytes, _ := fd.Needs(n, off, end)
	if errno := fd.tx.Space.Admit(bytes, n); errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := fd.tx.Space.CheckQuota(txn.Charge{N: n, Usage: exportfs.Usage{Bytes: bytes}}); errno != nfsstatus.OK {
		return nil, errno
	}
	if !txn.Within(fd.tx.Space.Room.Share, fd.tx.State.Used, bytes) {
		fd.tx.Base.Claim.Store(bytes)
		return nil, nfsstatus.ErrDelay
	}
	if errno := fd.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return nil, errno
	}
	m, done := *n, true
	switch {
	case m.Inline && end <= schema.InlineBytes:
		fd.Resize(&m, max(end, m.Size))
	case fd.inPlace(&m):
		errno = fd.changeBlocks(&m, func(f *content.File) { fd.tx.Blocks.Allocate(f, off, end) })
	default:
		errno = fd.Remap(&m, func(p *Mapper) { done = p.allocate(off, end) })
	}
	if errno != nfsstatus.OK {
		return nil, errno
	}
	return fd.markAllocated(c, &m, done)
}

// markAllocated updates the attributes of n after ALLOCATE or DEALLOCATE, in the same way as after
// a write. If the range had too many extents for one entry, done is false, and the client's retry
// continues the work.
func (fd *Files) markAllocated(c *schema.Cred, n *schema.Inode, done bool) (*schema.Inode, nfsstatus.Status) {
	if c != nil && c.UID != 0 {
		n.Mode = schema.WithoutPrivileges(c, n.Mode, n.GID)
	}
	fd.markWritten(n)
	if !done {
		return nil, nfsstatus.ErrDelay
	}
	return n, nfsstatus.OK
}

// Deallocate implements DEALLOCATE (RFC 7862 section 15.4). It punches a hole without changing the
// size.
func (fd *Files) Deallocate(c *schema.Cred, n *schema.Inode, off, length uint64) (*schema.Inode, nfsstatus.Status) {
	n, errno := fd.WritableFile(n)
	switch {
	case errno != nfsstatus.OK:
		return nil, errno
	case length == 0:
		return nil, nfsstatus.ErrInval
	case off > schema.MaxFileBytes || length > schema.MaxFileBytes-off:
		return nil, nfsstatus.ErrFBig
	}
	if errno := fd.tx.Space.AdmitTrim(0, n); errno != nfsstatus.OK {
		return nil, errno
	}
	// A hole in shared blocks frees nothing, and takes extents.
	if !fd.inPlace(n) && (!n.Interim || fd.frozen(n)) {
		errno := fd.tx.Space.AdmitTrim(2 * schema.ExtentCost)
		m := fd.Mapper(n)
		if errno != nfsstatus.OK && !m.frees(content.BlocksTo(off), min(off+length, n.Size)/content.BlockBytes) {
			return nil, errno
		}
	}
	// Zeroing a part of a shared block takes a new block.
	for _, at := range [...]uint64{off, off + length} {
		if at%content.BlockBytes != 0 && at < n.Size && !fd.inPlace(n) {
			if used, space := fd.Needs(n, at, at+1); used == 0 && space > 0 {
				if errno := fd.tx.Space.Admit(space); errno != nfsstatus.OK {
					return nil, errno
				}
			}
		}
	}
	if errno := fd.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return nil, errno
	}
	m := *n
	done, errno := fd.Punch(&m, off, min(off+length, n.Size))
	if errno != nfsstatus.OK {
		return nil, errno
	}
	return fd.markAllocated(c, &m, done)
}

// Punch makes [off, end) of n a hole, or a part of it if done is false. n must be an unpublished
// copy, and end must not exceed its size.
func (fd *Files) Punch(n *schema.Inode, off, end uint64) (done bool, errno nfsstatus.Status) {
	switch {
	case off >= end:
		return true, nfsstatus.OK
	case n.Inline:
		old, errno := fd.tx.InlineContent(n)
		if errno == nfsstatus.OK {
			b := slices.Clone(old)
			clear(b[off:end])
			fd.setContent(n, b)
		}
		return true, errno
	case fd.freesInPlace(n, off, end):
		return true, fd.changeBlocks(n, func(f *content.File) { fd.tx.Blocks.Punch(f, off, end) })
	}
	errno = fd.remapToFree(n, func(m *Mapper) { done = m.punch(off, end) })
	return done, errno
}

// Seek implements SEEK (RFC 7862 section 15.11). It returns the first offset at or after off that
// lies in a hole if hole is true, or that holds data if hole is false. If there is none, it returns
// the file size with eof set. If off is at or beyond the size, it returns ErrNXIO.
func (fd *Files) Seek(n *schema.Inode, off uint64, hole bool) (at uint64, eof bool, errno nfsstatus.Status) {
	n, errno = fd.tx.Current(n)
	switch {
	case errno != nfsstatus.OK:
		return 0, false, errno
	case n.Type == schema.TypeDir:
		return 0, false, nfsstatus.ErrIsDir
	case n.Type != schema.TypeFile:
		return 0, false, nfsstatus.ErrInval
	case off >= n.Size:
		return 0, false, nfsstatus.ErrNXIO
	}
	switch {
	case !n.Inline:
		at = min(max(off, fd.seekBlock(n, off/content.BlockBytes, hole)*content.BlockBytes), n.Size)
	case hole:
		at = n.Size
	default:
		at = off
	}
	return at, at == n.Size, fd.tx.Status()
}

// Growth returns the number of bytes by which n.Used would grow if it were set to used, or 0 if it
// would not grow.
func Growth(n *schema.Inode, used uint64) uint64 { return max(used, n.Used) - n.Used }

// UsedAfterResize returns an upper bound on Used after a size change.
func UsedAfterResize(n *schema.Inode, size uint64) uint64 {
	switch {
	case size <= n.Size, n.Mapped:
		return n.Used
	case n.Inline && size <= schema.InlineBytes:
		return InlineUsed(size)
	}
	return schema.RoundUp(n.Used, content.BlockBytes) // the rest is a hole
}

// The "effects" of a log entry are its object changes. They are recorded in the metadata until a
// checkpoint has made them durable. After a crash the metadata may be newer than the objects, and
// Redo replays the effects in log order. Redo does not use the other metadata, which would be too
// new. Written data is not duplicated in the effects, because it is in the log entry.

// FlushObjects carries out the pending object changes with the lock released.
func (fd *Files) FlushObjects() {
	if fd.tx.Base.Unsealed.Load() {
		fd.tx.Blocks.NoteLost(fd.tx.Store, fd.opsDone)
	}
	ops := fd.tx.Blocks.Ops[fd.opsDone:]
	if fd.tx.Status() != nfsstatus.OK || len(ops) == 0 || fd.tx.Err != nil {
		return
	}
	fd.opsDone = fd.tx.Blocks.Fence()
	fd.tx.Base.Changes = fd.tx.Base.Changes + 1
	fd.tx.Base.Changing = true
	var err error
	fd.tx.Unlocked(func() { err = content.Apply(ops, fd.tx.Base.Store, fd.tx.Base.Packs) })
	if err != nil {
		fd.tx.Fail("change", err)
	}
}

// Needs returns the number of bytes by which writing or reserving [off, end) would raise n.Used,
// and the space that writing it would take. That is more if some of the blocks are shared.
func (fd *Files) Needs(n *schema.Inode, off, end uint64) (used, space uint64) {
	if n.Mapped {
		m := fd.Mapper(n)
		return m.needs(off/content.BlockBytes, content.BlocksTo(end))
	}
	used = fd.needsInPlace(n, off, end)
	if fd.frozen(n) {
		return used, (content.BlocksTo(end) - off/content.BlockBytes) * content.BlockBytes
	}
	return used, used
}

func (fd *Files) needsInPlace(n *schema.Inode, off, end uint64) uint64 {
	f := n.File()
	switch {
	case !n.Inline:
		return fd.tx.Blocks.Needs(&f, off, end) * content.BlockBytes
	case end <= schema.InlineBytes:
		return Growth(n, InlineUsed(end))
	case n.Size > 0 && off >= content.BlockBytes:
		return Growth(n, (fd.tx.Blocks.Needs(&f, off, end)+1)*content.BlockBytes) // the inline content takes a block too
	}
	return Growth(n, fd.tx.Blocks.Needs(&f, off, end)*content.BlockBytes)
}
