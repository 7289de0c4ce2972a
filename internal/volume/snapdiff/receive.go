package snapdiff

import (
	"fmt"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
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
	tx       *txn.Tx
	files    *filedata.Files
	tree     *namespace.Tree
	datasets *dataset.Manager
	dataset  *schema.Dataset
	transfer schema.TransferRecord
}

// resolve returns the inode that has an ID in the dataset, or nil. That may be a remnant, the
// record that is left of a removed file.
func (in *receiver) resolve(id schema.FileID) *schema.Inode {
	// An ID is the inode number plus the salt, except for the root and for the files that a
	// transfer has created, which have a record of their origin.
	ino := schema.Ino(uint64(id) - in.dataset.Salt)
	if id == schema.RootID {
		ino = in.dataset.Root
	} else if origin := in.tx.Records.Get(schema.OriginKey(in.dataset.Root, id)); origin != nil {
		if !schema.ReadNumbers(origin, (*uint64)(&ino)) {
			// The transaction keeps the error.
			_ = in.tx.Corrupt("an origin", schema.OriginKey(in.dataset.Root, id))
		}
	}

	// The ID may come from another cluster, and must not lead to an unrelated inode.
	inode, status := in.tx.Record(ino)
	if status == nfsstatus.OK && inode.Dataset == in.dataset.Root && in.dataset.FileID(inode) == id {
		return inode
	}
	return nil
}

// existing returns the inode with the given ID and type, or nil.
func (in *receiver) existing(id schema.FileID, typ schema.FileType) *schema.Inode {
	if inode := in.resolve(id); inode != nil && !inode.Remnant && inode.Type == typ {
		return inode
	}
	return nil
}

// checkStreamQuota refuses further changes once a stream alone has added more to the dataset than
// the export's total quota. The files that a mirror's transfer removes are freed only at its end,
// so the exact check is in End.
func (in *receiver) checkStreamQuota() *cause.Error {
	if in.transfer.Kind != schema.TransferReceive {
		return nil
	}

	used := in.tx.Space.Counter(schema.CounterKey{Dataset: in.dataset.Root})
	base := in.dataset.BaseUsage()
	// The usage may have shrunk, so min keeps the difference from going below zero.
	added := used.Minus(exportfs.Usage{Bytes: min(used.Bytes, base.Bytes), Files: min(used.Files, base.Files)})
	return in.tx.Space.CheckTotal(in.dataset, exportfs.Usage{}, added)
}

// misfit returns the refusal of a change that does not fit the dataset's files. why completes a
// sentence that starts with the file, such as "is missing".
func (in *receiver) misfit(change *Change, why string) *cause.Error {
	return schema.Refuse(cause.Conflict, "the changes do not fit the files in %s: file %x %s",
		in.dataset.Path, change.ID, why)
}

// refusalFor turns the status of an operation for a change into a refusal, or nil for OK.
func (in *receiver) refusalFor(change *Change, status nfsstatus.Status) *cause.Error {
	switch status {
	case nfsstatus.OK:
		return nil
	case nfsstatus.ErrDelay:
		return schema.Refuse(cause.Busy, "a file in %s is delegated to a client, or is still being truncated",
			in.dataset.Path)
	}
	return in.misfit(change, "cannot be changed: "+status.String())
}

// takesSpace reports whether a change of this kind can make a dataset grow.
func (k ChangeKind) takesSpace() bool {
	switch k {
	case ChangeInode, ChangeData, ChangeLink, ChangeFormer:
		return true
	default:
		return false
	}
}

// apply applies a change. It may shorten a ChangeData that has a source.
func (in *receiver) apply(change *Change) *cause.Error {
	// The space for a rollback is not checked for each change, because a rollback that has begun
	// must be able to finish; see admitRollback.
	if change.Kind.takesSpace() && in.transfer.Kind != schema.TransferRollback {
		if refusal := in.checkStreamQuota(); refusal != nil {
			return refusal
		}
		if refusal := in.tx.Space.CheckRoom(schema.InodeCost + uint64(len(change.Data))); refusal != nil {
			return refusal
		}
	}

	switch change.Kind {
	case ChangeInode:
		return in.setInode(change)
	case ChangeData, ChangeZero:
		return in.setData(change)
	case ChangeUnlink:
		return in.unlink(change)
	case ChangeLink:
		return in.link(change)
	case ChangeFormer:
		return in.setFormer(change)
	}

	// A ChangeGone needs nothing, because the end of the transfer frees all files without a name.
	return nil
}

// setFormer applies a ChangeFormer, which gives a file the number and the handles that it has on
// the server that is being copied.
func (in *receiver) setFormer(change *Change) *cause.Error {
	inode := in.resolve(change.ID)
	switch {
	case !in.tx.Switch.Predecessor.In(predecessor.Copying) || in.dataset.Mirror:
		// The source of a mirror is another cluster, which must not be able to plant handles.
		return schema.Refuse(cause.Conflict, "%s is not being copied from another server", in.dataset.Path)
	case inode == nil || inode.Remnant:
		return in.misfit(change, "is missing")
	}

	inode = new(*inode)
	inode.Former = change.Attr.Former
	in.tx.State.ReserveNumber(inode.Former) // new files must not get the same number
	in.tx.Revise(inode)
	return nil
}

// setInode applies a ChangeInode, which creates a file without a name or replaces its attributes.
func (in *receiver) setInode(change *Change) *cause.Error {
	attr := &change.Attr
	inode := in.resolve(change.ID)
	switch {
	case inode == nil:
		// A new inode starts as a remnant, so that revive treats it like a file that comes back.
		inode = in.tx.NewInode(&schema.Inode{Dataset: in.dataset.Root}, attr.Type)
		inode.Origin = change.ID
		inode.Remnant = true
		in.tx.Records.Set(schema.OriginKey(inode.Dataset, change.ID), schema.AppendNumbers(nil, uint64(inode.Ino)))
		in.tx.State.NextIno++
	case inode.Type != attr.Type:
		return in.misfit(change, "has another type")
	case in.files.CheckExtend(inode, attr.Size) != nfsstatus.OK:
		return in.refusalFor(change, nfsstatus.ErrDelay)
	default:
		if status := in.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
			return in.refusalFor(change, status)
		}
		inode = new(*inode)
	}

	dropsContent := change.Fresh && inode.Type == schema.TypeFile && inode.Size > 0
	if dropsContent {
		in.files.Resize(inode, 0)
		// If a job has to drop the old blocks, the truncation is kept and the change is repeated
		// later.
		if in.files.CheckExtend(inode, attr.Size) != nfsstatus.OK {
			in.tx.Revise(inode)
			return in.refusalFor(change, nfsstatus.ErrDelay)
		}
	}

	in.revive(inode)
	in.setAttributes(inode, attr)
	in.tx.Revise(inode)
	in.transfer.Files++
	return nil
}

// revive makes an unpublished inode an ordinary one if it was removed (a remnant), or removed but
// still open (an orphan). If it has no name, it is queued to be freed at the end of the transfer,
// unless a ChangeLink gives it a name.
func (in *receiver) revive(inode *schema.Inode) {
	switch {
	case inode.Remnant && inode.Type == schema.TypeDir:
		// A directory without a name has the links of an empty one, and is marked by a Parent of 0.
		inode.Nlink = 2
		inode.Parent = 0
	case inode.Remnant:
		inode.Nlink = 0
	case inode.Nlink == 0:
		in.tx.Orphans[inode.Ino] = false
	}

	inode.Remnant = false
	if inode.Nameless() {
		in.tx.Jobs.Put(schema.LooseKey(inode.Dataset, inode.Ino), txn.JobPosition{})
	}
}

// setAttributes replaces the attributes, the size and the extended attributes of an unpublished
// inode. It also drops the verifier, which only serves to recognize a retry of an exclusive create.
func (in *receiver) setAttributes(inode *schema.Inode, attr *FileAttr) {
	inode.Mode = attr.Mode
	inode.UID = attr.UID
	inode.GID = attr.GID
	inode.Rdev = attr.Rdev
	inode.HasVerifier = false
	inode.Verifier = [8]byte{}
	inode.ACL = attr.ACL
	inode.DefaultACL = attr.DefaultACL
	inode.Atime = attr.Atime
	inode.Mtime = attr.Mtime
	inode.Ctime = attr.Ctime
	inode.Btime = attr.Btime

	if in.transfer.Kind == schema.TransferRollback {
		inode.Ctime = in.tx.Now // so that programs which look for changes find this one
	}

	switch inode.Type {
	case schema.TypeFile:
		in.files.Resize(inode, attr.Size)
	case schema.TypeSymlink:
		inode.Target = attr.Target
		inode.Size = attr.Size
		inode.Used = attr.Size
	}

	in.tx.DropXattrs(inode)
	for _, xattr := range attr.Xattrs {
		inode.Xattrs.Add(xattr.Name, xattr.Value)
		// The copy of an empty value must not be nil, which stands for a removal.
		in.tx.Xattrs[txn.XattrID{Ino: inode.Ino, Name: xattr.Name}] = append([]byte{}, xattr.Value...)
	}
	in.tx.XattrWork += int(inode.Xattrs.Bytes)
}

// setData applies a ChangeData or a ChangeZero.
func (in *receiver) setData(change *Change) *cause.Error {
	inode := in.existing(change.ID, schema.TypeFile)
	switch {
	case inode == nil || change.Off+change.Len > inode.Size:
		return in.misfit(change, "is missing or too short")
	case change.Len == 0:
		return nil
	}

	inode, status := in.files.WritableFile(inode)
	if status == nfsstatus.ErrFBig && in.transfer.Kind == schema.TransferRollback {
		// A rollback takes no new blocks, so it may restore a file whose storage has no room left.
		inode = in.existing(change.ID, schema.TypeFile)
	} else if status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}
	if status := in.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}

	done := true
	switch {
	case change.Kind == ChangeZero:
		inode = new(*inode)
		done, status = in.files.Punch(inode, change.Off, change.Off+change.Len)
	case change.source == nil:
		inode = new(*inode)
		status = in.files.WriteData(inode, change.Off, change.Data)
	default:
		// The source is in this volume, so its blocks are shared. The change is shortened to what
		// one step can do, and the differ continues from there.
		first := change.Off / content.BlockBytes
		blocks := in.files.ShareableBlocks(inode, first, change.source, first, content.BlocksTo(change.Len),
			txn.StepRecords)
		change.Len = min(change.Len, blocks*content.BlockBytes)
		inode, status = in.files.ShareBlocks(inode.Ino, first, change.source, first, blocks)
	}
	if status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}

	in.tx.Revise(inode)
	if !done {
		// Only a part of the hole was punched, so the change must be repeated.
		return in.refusalFor(change, nfsstatus.ErrDelay)
	}
	if change.Kind == ChangeData {
		in.transfer.Bytes += change.Len
	}
	return nil
}

// unlink applies a ChangeUnlink. A name that is gone already is no error.
func (in *receiver) unlink(change *Change) *cause.Error {
	dir := in.existing(change.ID, schema.TypeDir)
	if dir == nil {
		return nil
	}

	cookie, entry, found, status := in.tx.Dirents.Find(dir.Ino, change.Name)
	if !found {
		return in.refusalFor(change, status)
	}
	inode, status := in.tx.Newest(entry.Ino)
	if status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}

	// Nested datasets stay, and so do the directories that lead to them.
	if inode.Dataset != in.dataset.Root {
		return nil
	}
	if in.tx.Datasets.PinnedByExport(inode) {
		// A shared directory cannot stay, because the stream goes on to change what is in it. Nor
		// can it leave, which would open its files to the clients of the enclosing export.
		if export := in.datasets.SharingBelow(inode); export != "" && in.transfer.Kind == schema.TransferReceive {
			return schema.Refuse(cause.Conflict, "the source has moved or removed the directory of the export %s: "+
				"remove that export on the receiving side too", export)
		}
		return nil
	}
	if status := in.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}

	inode, status = in.tree.Detach(dir.Ino, cookie, entry.Ino)
	if status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}
	// The file is not freed yet, because a later change may give it another name.
	if inode.Nameless() {
		in.tx.Jobs.Put(schema.LooseKey(inode.Dataset, inode.Ino), txn.JobPosition{})
	}
	return nil
}

// link applies a ChangeLink. It is no error if the file has that name already.
func (in *receiver) link(change *Change) *cause.Error {
	dir := in.existing(change.ID, schema.TypeDir)
	inode := in.resolve(change.Child)
	if dir == nil || inode == nil || inode.Remnant {
		return in.misfit(change, "or its entry is missing")
	}

	cookie, entry, found, status := in.tx.Dirents.Find(dir.Ino, change.Name)
	if status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}
	if found && entry.Ino == inode.Ino {
		return nil
	}

	if found && in.datasets.VacateName(dir.Ino, schema.DirEntry{Ino: entry.Ino, Cookie: cookie}) {
		found = false
		dir = in.existing(change.ID, schema.TypeDir)
	}

	// The directories that lead to nested exports have kept their names; see unlink.
	if in.transfer.Kind == schema.TransferRollback {
		namePinned := found && in.tx.Datasets.PinnedByExport(&schema.Inode{Ino: entry.Ino, Type: entry.Typ})
		if namePinned || in.tx.Datasets.PinnedByExport(inode) {
			return nil
		}
	}
	if found {
		return in.misfit(change, fmt.Sprintf("already has an entry %q, perhaps for a nested export", change.Name))
	}
	if refusal := in.checkLink(change, dir, inode); refusal != nil {
		return refusal
	}

	if status := in.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}
	if status := in.tx.Dirents.Add(dir.Ino, change.Name, inode.Ino, inode.Type); status != nfsstatus.OK {
		return in.refusalFor(change, status)
	}
	in.countLink(dir, inode)
	return nil
}

// checkLink checks that a name for inode in dir exceeds no link count, and leaves the directories a
// tree.
func (in *receiver) checkLink(change *Change, dir, inode *schema.Inode) *cause.Error {
	if inode.Type != schema.TypeDir {
		if inode.Nlink >= schema.MaxLinks {
			return in.refusalFor(change, nfsstatus.ErrMLink)
		}
		return nil
	}
	if dir.Nlink >= schema.MaxLinks {
		return in.refusalFor(change, nfsstatus.ErrMLink)
	}

	hasName := inode.Parent != 0
	if hasName || in.makesCycle(dir, inode) {
		return in.misfit(change, fmt.Sprintf(
			"would give a directory two names, put it below itself, or move it more than %d levels deep",
			schema.MaxRenameDepth))
	}
	return nil
}

// makesCycle reports whether a name in dir would put the directory child below itself, or dir is
// too deep to tell.
func (in *receiver) makesCycle(dir, child *schema.Inode) bool {
	if child.Ino == dir.Ino {
		return true
	}
	// Nothing is below an empty directory, and the volume's own differ makes no cycles.
	if child.Entries == 0 || in.transfer.Kind != schema.TransferReceive {
		return false
	}
	return in.tree.CheckNotBelow(child.Ino, dir) != nfsstatus.OK
}

// countLink updates both inodes for a new entry in dir. A file that had no name is no longer loose
// or an orphan.
func (in *receiver) countLink(dir, inode *schema.Inode) {
	if inode.Nameless() {
		in.tx.Records.Delete(schema.LooseKey(inode.Dataset, inode.Ino).Encode())
	}
	if inode.Nlink == 0 {
		in.tx.Orphans[inode.Ino] = false
	}

	dir = new(*dir)
	inode = new(*inode)
	dir.Entries++
	if inode.Type == schema.TypeDir {
		dir.Nlink++
	} else {
		inode.Nlink++
	}
	in.tx.SetParent(inode, dir)

	in.tx.Revise(dir)
	in.tx.Revise(inode)
}

// attributes returns the attributes of inode for a ChangeInode.
func (d *differ) attributes(inode *schema.Inode) FileAttr {
	attr := BasicAttributes(inode)
	attr.Xattrs = d.tx.AllXattrs(inode)
	return attr
}

// BasicAttributes returns the attributes of inode, without the extended ones.
func BasicAttributes(inode *schema.Inode) FileAttr {
	attr := FileAttr{
		Type:       inode.Type,
		Mode:       inode.Mode,
		UID:        inode.UID,
		GID:        inode.GID,
		Rdev:       inode.Rdev,
		Target:     inode.Target,
		ACL:        inode.ACL,
		DefaultACL: inode.DefaultACL,
		Atime:      inode.Atime,
		Mtime:      inode.Mtime,
		Ctime:      inode.Ctime,
		Btime:      inode.Btime,
		Ino:        inode.Ino.Real(),
		Gen:        inode.Gen,
		Former:     inode.Former,
	}
	if inode.Type == schema.TypeFile || inode.Type == schema.TypeSymlink {
		attr.Size = inode.Size
	}
	return attr
}
