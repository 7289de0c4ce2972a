package snapdiff

import (
	"fmt"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// receiver applies changes to a dataset. Whatever they are, the dataset remains a valid file system
// apart from its loose inodes, and a change can be applied again.
type receiver struct {
	tx    *txn.Tx
	files *filedata.Files
	tree  *namespace.Tree
	ds    *schema.Dataset
	t     schema.TransferRecord
}

// resolve is the inverse of FileID. It returns nil for an unknown ID, and may return a remnant.
func (in *receiver) resolve(id schema.FileID) *schema.Inode {
	ino := schema.Ino(uint64(id) - in.ds.Salt)
	if id == schema.RootID {
		ino = in.ds.Root
	} else if b := in.tx.Records.Get(schema.OriginKey(in.ds.Root, id)); b != nil && !schema.ReadNumbers(b, (*uint64)(&ino)) {
		in.tx.Corrupt("an origin", schema.OriginKey(in.ds.Root, id))
	}
	if n, errno := in.tx.Record(ino); errno == nfsstatus.OK && n.Dataset == in.ds.Root && in.ds.FileID(n) == id {
		return n
	}
	return nil
}

// existing returns the inode with the given ID and type, or nil.
func (in *receiver) existing(id schema.FileID, typ schema.FileType) *schema.Inode {
	if n := in.resolve(id); n != nil && !n.Remnant && n.Type == typ {
		return n
	}
	return nil
}

// checkReceived stops a stream that has added more than the whole quota. The files that a mirror's
// transfer removes are freed only at its end, so the exact check is in End.
func (in *receiver) checkReceived() *cause.Error {
	if in.t.Kind != schema.TransferReceive {
		return nil
	}
	used := in.tx.Space.Counter(schema.CounterKey{Dataset: in.ds.Root})
	base := in.ds.BaseUsage()
	return in.tx.Space.CheckTotal(in.ds, exportfs.Usage{}, used.Minus(exportfs.Usage{Bytes: min(used.Bytes, base.Bytes), Files: min(used.Files, base.Files)}))
}

// misfit is the refusal of a change that does not fit the state.
func (in *receiver) misfit(c *Change, why string) *cause.Error {
	return schema.Refuse(cause.Conflict, "the changes do not fit the files in %s: file %x %s", in.ds.Path, c.ID, why)
}

// outcome converts the result of an operation on a file.
func (in *receiver) outcome(c *Change, errno nfsstatus.Status) *cause.Error {
	switch errno {
	case nfsstatus.OK:
		return nil
	case nfsstatus.ErrDelay:
		return schema.Refuse(cause.Busy, "a file in %s is delegated to a client, or is still being truncated", in.ds.Path)
	}
	return in.misfit(c, "cannot be changed: "+errno.String())
}

// apply applies a change. It may shorten a ChangeData that has a source.
func (in *receiver) apply(c *Change) *cause.Error {
	// A rollback was admitted as a whole.
	if grows := c.Kind == ChangeInode || c.Kind == ChangeData || c.Kind == ChangeLink || c.Kind == ChangeFormer; grows && in.t.Kind != schema.TransferRollback {
		if r := in.checkReceived(); r != nil {
			return r
		}
		if r := in.tx.Space.CheckRoom(schema.InodeCost + uint64(len(c.Data))); r != nil {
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
	case ChangeFormer:
		return in.setFormer(c)
	}
	return nil
}

func (in *receiver) setFormer(c *Change) *cause.Error {
	n := in.resolve(c.ID)
	switch {
	case !in.tx.Switch.Predecessor.In(predecessor.Copying) || in.ds.Mirror: // another cluster must not plant handles
		return schema.Refuse(cause.Conflict, "%s is not being copied from another server", in.ds.Path)
	case n == nil || n.Remnant:
		return in.misfit(c, "is missing")
	}
	n = new(*n)
	n.Former = c.Attr.Former
	in.tx.State.Avoid(n.Former)
	in.tx.Revise(n)
	return nil
}

func (in *receiver) setInode(c *Change) *cause.Error {
	a, n := &c.Attr, in.resolve(c.ID)
	switch {
	case n == nil:
		n = in.tx.NewInode(&schema.Inode{Dataset: in.ds.Root}, a.Type)
		n.Origin = c.ID
		n.Remnant = true
		in.tx.Records.Set(schema.OriginKey(n.Dataset, c.ID), schema.AppendNumbers(nil, uint64(n.Ino)))
		in.tx.State.NextIno++
	case n.Type != a.Type:
		return in.misfit(c, "has another type")
	case in.files.MayExtend(n, a.Size) != nfsstatus.OK:
		return in.outcome(c, nfsstatus.ErrDelay)
	default:
		if r := in.outcome(c, in.tx.Clients.BreakDelegations(n)); r != nil {
			return r
		}
		n = new(*n)
	}
	if c.Fresh && n.Type == schema.TypeFile && n.Size > 0 {
		in.files.Resize(n, 0)
		if in.files.MayExtend(n, a.Size) != nfsstatus.OK {
			in.tx.Revise(n)
			return in.outcome(c, nfsstatus.ErrDelay)
		}
	}
	switch {
	case n.Remnant && n.Type == schema.TypeDir:
		n.Nlink = 2
		n.Parent = 0
	case n.Remnant:
		n.Nlink = 0
	case n.Nlink == 0:
		in.tx.Orphans[n.Ino] = false
	}
	n.Remnant = false
	if n.Nameless() {
		in.tx.Jobs.Put(schema.LooseKey(n.Dataset, n.Ino), txn.JobPosition{})
	}
	n.Mode = a.Mode
	n.UID = a.UID
	n.GID = a.GID
	n.Rdev = a.Rdev
	n.HasVerifier = false
	n.Verifier = [8]byte{}
	n.ACL = a.ACL
	n.DefaultACL = a.DefaultACL
	n.Atime = a.Atime
	n.Mtime = a.Mtime
	n.Ctime = a.Ctime
	n.Btime = a.Btime
	if in.t.Kind == schema.TransferRollback {
		n.Ctime = in.tx.Now // so that programs which look for changes find this one
	}
	switch n.Type {
	case schema.TypeFile:
		in.files.Resize(n, a.Size)
	case schema.TypeSymlink:
		n.Target, n.Size, n.Used = a.Target, a.Size, a.Size
	}
	in.tx.DropXattrs(n)
	for _, x := range a.Xattrs {
		n.Xattrs.Add(x.Name, x.Value)
		in.tx.Xattrs[txn.XattrID{Ino: n.Ino, Name: x.Name}] = append([]byte{}, x.Value...)
	}
	in.tx.XattrWork += int(n.Xattrs.Bytes)
	in.tx.Revise(n)
	in.t.Files++
	return nil
}

func (in *receiver) setData(c *Change) *cause.Error {
	n := in.existing(c.ID, schema.TypeFile)
	switch {
	case n == nil || c.Off+c.Len > n.Size:
		return in.misfit(c, "is missing or too short")
	case c.Len == 0:
		return nil
	}
	n, errno := in.files.WritableFile(n)
	if errno == nfsstatus.ErrFBig && in.t.Kind == schema.TransferRollback { // it takes no new blocks
		n = in.existing(c.ID, schema.TypeFile)
		errno = nfsstatus.OK
	}
	if errno == nfsstatus.OK {
		errno = in.tx.Clients.BreakDelegations(n)
	}
	if errno != nfsstatus.OK {
		return in.outcome(c, errno)
	}
	done := true
	switch first := c.Off / content.BlockBytes; {
	case c.Kind == ChangeZero:
		n = new(*n)
		done, errno = in.files.Punch(n, c.Off, c.Off+c.Len)
	case c.source == nil:
		n = new(*n)
		errno = in.files.WriteData(n, c.Off, c.Data)
	default:
		blocks := in.files.Shareable(n, first, c.source, first, content.BlocksTo(c.Len), txn.StepRecords)
		c.Len = min(c.Len, blocks*content.BlockBytes)
		n, errno = in.files.ShareBlocks(n.Ino, first, c.source, first, blocks)
	}
	if errno != nfsstatus.OK {
		return in.outcome(c, errno)
	}
	in.tx.Revise(n)
	if !done {
		return in.outcome(c, nfsstatus.ErrDelay)
	}
	if c.Kind == ChangeData {
		in.t.Bytes += c.Len
	}
	return nil
}

func (in *receiver) unlink(c *Change) *cause.Error {
	dir := in.existing(c.ID, schema.TypeDir)
	if dir == nil {
		return nil
	}
	cookie, d, found, errno := in.tx.Dirents.Find(dir.Ino, c.Name)
	if !found {
		return in.outcome(c, errno)
	}
	n, errno := in.tx.Newest(d.Ino)
	switch {
	case errno != nfsstatus.OK:
	case n.Dataset != in.ds.Root || in.tx.Datasets.PinnedByExport(n):
		return nil // the way to a nested export stays
	default:
		errno = in.tx.Clients.BreakDelegations(n)
	}
	if errno == nfsstatus.OK {
		n, errno = in.tree.Detach(dir.Ino, cookie, d.Ino)
	}
	if errno == nfsstatus.OK && n.Nameless() {
		in.tx.Jobs.Put(schema.LooseKey(n.Dataset, n.Ino), txn.JobPosition{})
	}
	return in.outcome(c, errno)
}

func (in *receiver) link(c *Change) *cause.Error {
	dir := in.existing(c.ID, schema.TypeDir)
	n := in.resolve(c.Child)
	if dir == nil || n == nil || n.Remnant {
		return in.misfit(c, "or its entry is missing")
	}
	_, d, found, errno := in.tx.Dirents.Find(dir.Ino, c.Name)
	switch {
	case errno != nfsstatus.OK || (found && d.Ino == n.Ino):
		return in.outcome(c, errno)
	case in.t.Kind == schema.TransferRollback && ((found && in.tx.Datasets.PinnedByExport(&schema.Inode{Ino: d.Ino, Type: d.Typ})) || in.tx.Datasets.PinnedByExport(n)):
		return nil // see unlink
	case found:
		return in.misfit(c, fmt.Sprintf("already has an entry %q, perhaps for a nested export", c.Name))
	case n.Type != schema.TypeDir && n.Nlink >= schema.MaxLinks, n.Type == schema.TypeDir && dir.Nlink >= schema.MaxLinks:
		return in.outcome(c, nfsstatus.ErrMLink)
	case n.Type == schema.TypeDir && (n.Parent != 0 || n.Ino == dir.Ino || (n.Entries > 0 && in.t.Kind == schema.TransferReceive && in.tree.CheckNotBelow(n.Ino, dir) != nfsstatus.OK)):
		return in.misfit(c, fmt.Sprintf("would give a directory two names, put it below itself, or move it more than %d levels deep", schema.MaxRenameDepth))
	}
	if errno = in.tx.Clients.BreakDelegations(n); errno == nfsstatus.OK {
		errno = in.tx.Dirents.Add(dir.Ino, c.Name, n.Ino, n.Type)
	}
	if errno != nfsstatus.OK {
		return in.outcome(c, errno)
	}
	if n.Nameless() {
		in.tx.Records.Delete(schema.LooseKey(n.Dataset, n.Ino).Encode())
	}
	if n.Nlink == 0 {
		in.tx.Orphans[n.Ino] = false
	}
	dir, n = new(*dir), new(*n)
	dir.Entries = dir.Entries + 1
	n.Parent = dir.Ino
	if n.Type == schema.TypeDir {
		dir.Nlink++
	} else {
		n.Nlink++
	}
	in.tx.Revise(dir)
	in.tx.Revise(n)
	return nil
}

// attributes returns the attributes of n for a ChangeInode.
func (d *differ) attributes(n *schema.Inode) FileAttr {
	a := FileAttr{
		Type: n.Type, Mode: n.Mode, UID: n.UID, GID: n.GID, Rdev: n.Rdev, Target: n.Target, ACL: n.ACL, DefaultACL: n.DefaultACL,
		Atime: n.Atime, Mtime: n.Mtime, Ctime: n.Ctime, Btime: n.Btime, Xattrs: d.tx.AllXattrs(n),
		Ino: n.Ino.Real(), Gen: n.Gen, Former: n.Former,
	}
	if slices.Contains([]schema.FileType{schema.TypeFile, schema.TypeSymlink}, n.Type) {
		a.Size = n.Size
	}
	return a
}
