package volume

import (
	"fmt"
	"slices"

	"holdfast/internal/volume/content"
)

// receiver applies changes to a dataset. Whatever they are, the dataset remains a valid file system
// apart from its loose inodes, and a change can be applied again.
type receiver struct {
	*Tx
	ds *dataset
	t  transfer
}

// fileID returns the ID of an inode of the dataset.
func (ds *dataset) fileID(n *Inode) FileID {
	switch {
	case n.Ino.real() == ds.Root:
		return RootID
	case n.origin != 0:
		return n.origin
	}
	return FileID(ds.Salt + uint64(n.Ino.real()))
}

func originKey(dataset Ino, id FileID) []byte {
	return keyOf(prefixOrigin, uint64(dataset), uint64(id))
}

func (tx *Tx) forgetOrigin(n *Inode) {
	if n.origin != 0 {
		tx.records.Delete(originKey(n.dataset, n.origin))
	}
}

// resolve is the inverse of fileID. It returns nil for an unknown ID, and may return a remnant.
func (in *receiver) resolve(id FileID) *Inode {
	ino := Ino(uint64(id) - in.ds.Salt)
	if id == RootID {
		ino = in.ds.Root
	} else if b := in.records.Get(originKey(in.ds.Root, id)); b != nil && !readNumbers(b, (*uint64)(&ino)) {
		in.corrupt("an origin", originKey(in.ds.Root, id))
	}
	if n, errno := in.record(ino); errno == OK && n.dataset == in.ds.Root && in.ds.fileID(n) == id {
		return n
	}
	return nil
}

// existing returns the inode with the given ID and type, or nil.
func (in *receiver) existing(id FileID, typ FileType) *Inode {
	if n := in.resolve(id); n != nil && !n.remnant && n.Type == typ {
		return n
	}
	return nil
}

// checkReceived stops a stream that has added more than the whole quota. The files that a mirror's
// transfer removes are freed only at its end, so the exact check is in endTransfer.
func (in *receiver) checkReceived() *refusal {
	if in.t.Kind != TransferReceive {
		return nil
	}
	used, base := in.counter(counterKey{dataset: in.ds.Root}), in.ds.baseUsage()
	return in.checkTotal(in.ds, Usage{}, used.Minus(Usage{Bytes: min(used.Bytes, base.Bytes), Files: min(used.Files, base.Files)}))
}

// baseUsage returns the usage of a mirror before its current transfer.
func (ds *dataset) baseUsage() Usage {
	if s := ds.withIndex(ds.Matches); s != nil {
		return s.usage
	}
	return Usage{}
}

// misfit is the refusal of a change that does not fit the state.
func (in *receiver) misfit(c *Change, why string) *refusal {
	return refuse(ErrConflict, "the changes do not fit the files in %s: file %x %s", in.ds.Path, c.ID, why)
}

// outcome converts the result of an operation on a file.
func (in *receiver) outcome(c *Change, errno Errno) *refusal {
	switch errno {
	case OK:
		return nil
	case ErrDelay:
		return refuse(ErrBusy, "a file in %s is delegated to a client, or is still being truncated", in.ds.Path)
	}
	return in.misfit(c, "cannot be changed: "+errno.String())
}

// apply applies a change. It may shorten a ChangeData that has a source.
func (in *receiver) apply(c *Change) *refusal {
	// A rollback was admitted as a whole.
	if grows := c.Kind == ChangeInode || c.Kind == ChangeData || c.Kind == ChangeLink; grows && in.t.Kind != TransferRollback {
		if r := in.checkReceived(); r != nil {
			return r
		}
		if r := in.checkRoom(inodeCost + uint64(len(c.Data))); r != nil {
			return r
		}
	}
	switch c.Kind {
	case ChangeInode:
		return in.setInode(c)
	case ChangeData, ChangeZero:
		return in.setData(c)
	case ChangeUnlink:
		return in.unlink(c)
	case ChangeLink:
		return in.link(c)
	}
	return nil
}

func (in *receiver) setInode(c *Change) *refusal {
	a, n := &c.Attr, in.resolve(c.ID)
	switch {
	case n == nil:
		n = in.newInode(&Inode{dataset: in.ds.Root}, a.Type)
		n.origin, n.remnant = c.ID, true
		in.records.Set(originKey(n.dataset, c.ID), appendNumbers(nil, uint64(n.Ino)))
		in.state.nextIno++
	case n.Type != a.Type:
		return in.misfit(c, "has another type")
	case n.trimming:
		return in.outcome(c, ErrDelay)
	default:
		if r := in.outcome(c, in.BreakDelegations(n)); r != nil {
			return r
		}
		n = new(*n)
	}
	if c.Fresh && n.Type == TypeFile && n.Size > 0 {
		if in.resize(n, 0); n.trimming {
			in.revise(n)
			return in.outcome(c, ErrDelay)
		}
	}
	switch {
	case n.remnant && n.Type == TypeDir:
		n.Nlink, n.Parent = 2, 0
	case n.remnant:
		n.Nlink = 0
	case n.Nlink == 0:
		in.orphans[n.Ino] = false
	}
	if n.remnant = false; n.nameless() {
		in.putJob(looseKey(n.dataset, n.Ino), position{})
	}
	n.Mode, n.UID, n.GID, n.Rdev, n.HasVerifier, n.Verifier = a.Mode, a.UID, a.GID, a.Rdev, false, [8]byte{}
	n.ACL, n.DefaultACL = a.ACL, a.DefaultACL
	n.Atime, n.Mtime, n.Ctime, n.Btime = a.Atime, a.Mtime, a.Ctime, a.Btime
	if in.t.Kind == TransferRollback {
		n.Ctime = in.now // so that programs which look for changes find this one
	}
	switch n.Type {
	case TypeFile:
		in.resize(n, a.Size)
	case TypeSymlink:
		n.Target, n.Size, n.Used = a.Target, a.Size, a.Size
	}
	in.dropXattrs(n)
	for _, x := range a.Xattrs {
		n.xattrs.add(x.Name, x.Value)
		in.xattrs[xattrID{n.Ino, x.Name}] = append([]byte{}, x.Value...)
	}
	in.revise(n)
	in.t.Files++
	return nil
}

func (in *receiver) setData(c *Change) *refusal {
	n := in.existing(c.ID, TypeFile)
	switch {
	case n == nil || c.Off+c.Len > n.Size:
		return in.misfit(c, "is missing or too short")
	case c.Len == 0:
		return nil
	}
	n, errno := in.writableFile(n)
	if errno == ErrFBig && in.t.Kind == TransferRollback { // it takes no new blocks
		n, errno = in.existing(c.ID, TypeFile), OK
	}
	if errno == OK {
		errno = in.BreakDelegations(n)
	}
	if errno != OK {
		return in.outcome(c, errno)
	}
	done := true
	switch first := c.Off / blockBytes; {
	case c.Kind == ChangeZero:
		n = new(*n)
		done, errno = in.punch(n, c.Off, c.Off+c.Len)
	case c.source == nil:
		n = new(*n)
		errno = in.writeData(n, c.Off, c.Data)
	default:
		blocks := in.reach(c.source, first, content.BlocksTo(c.Len), stepRecords)
		c.Len = min(c.Len, blocks*blockBytes)
		n, errno = in.shareBlocks(n.Ino, first, c.source, first, blocks)
	}
	if errno != OK {
		return in.outcome(c, errno)
	}
	if in.revise(n); !done {
		return in.outcome(c, ErrDelay)
	}
	if c.Kind == ChangeData {
		in.t.Bytes += c.Len
	}
	return nil
}

func (in *receiver) unlink(c *Change) *refusal {
	dir := in.existing(c.ID, TypeDir)
	if dir == nil {
		return nil
	}
	cookie, d, found, errno := in.find(dir.Ino, c.Name)
	if !found {
		return in.outcome(c, errno)
	}
	n, errno := in.inode(d.ino)
	switch {
	case errno != OK:
	case n.dataset != in.ds.Root || in.pinnedByExport(n):
		return nil // the way to a nested export stays
	default:
		errno = in.BreakDelegations(n)
	}
	if errno == OK {
		n, errno = in.detach(dir.Ino, cookie, d.ino)
	}
	if errno == OK && n.nameless() {
		in.putJob(looseKey(n.dataset, n.Ino), position{})
	}
	return in.outcome(c, errno)
}

func (in *receiver) link(c *Change) *refusal {
	dir, n := in.existing(c.ID, TypeDir), in.resolve(c.Child)
	if dir == nil || n == nil || n.remnant {
		return in.misfit(c, "or its entry is missing")
	}
	_, d, found, errno := in.find(dir.Ino, c.Name)
	switch {
	case errno != OK || found && d.ino == n.Ino:
		return in.outcome(c, errno)
	case in.t.Kind == TransferRollback && (found && in.pinnedByExport(&Inode{Ino: d.ino, Type: d.typ}) || in.pinnedByExport(n)):
		return nil // see unlink
	case found:
		return in.misfit(c, fmt.Sprintf("already has an entry %q, perhaps for a nested export", c.Name))
	case n.Type != TypeDir && n.Nlink >= MaxLinks, n.Type == TypeDir && dir.Nlink >= MaxLinks:
		return in.outcome(c, ErrMLink)
	case n.Type == TypeDir && (n.Parent != 0 || n.Ino == dir.Ino || n.Entries > 0 && in.t.Kind == TransferReceive && in.checkNotBelow(n.Ino, dir) != OK):
		return in.misfit(c, fmt.Sprintf("would give a directory two names, put it below itself, or move it more than %d levels deep", maxRenameDepth))
	}
	if errno = in.BreakDelegations(n); errno == OK {
		errno = in.addEntry(dir.Ino, c.Name, n.Ino, n.Type)
	}
	if errno != OK {
		return in.outcome(c, errno)
	}
	if n.nameless() {
		in.records.Delete(looseKey(n.dataset, n.Ino).encode())
	}
	if n.Nlink == 0 {
		in.orphans[n.Ino] = false
	}
	dir, n = new(*dir), new(*n)
	if dir.Entries, n.Parent = dir.Entries+1, dir.Ino; n.Type == TypeDir {
		dir.Nlink++
	} else {
		n.Nlink++
	}
	in.revise(dir)
	in.revise(n)
	return nil
}

// attributes returns the attributes of n for a ChangeInode.
func (tx *Tx) attributes(n *Inode) FileAttr {
	a := FileAttr{
		Type: n.Type, Mode: n.Mode, UID: n.UID, GID: n.GID, Rdev: n.Rdev, Target: n.Target, ACL: n.ACL, DefaultACL: n.DefaultACL,
		Atime: n.Atime, Mtime: n.Mtime, Ctime: n.Ctime, Btime: n.Btime, Xattrs: tx.allXattrs(n),
	}
	if slices.Contains([]FileType{TypeFile, TypeSymlink}, n.Type) {
		a.Size = n.Size
	}
	return a
}
