package namespace

import (
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Tree reads and changes names and attributes within one transaction.
type Tree struct {
	tx    *txn.Tx
	files *filedata.Files
}

// NewTree returns the Tree of a transaction.
func NewTree(tx *txn.Tx, files *filedata.Files) Tree { return Tree{tx: tx, files: files} }

// CreateAttr holds the initial attributes of a new inode.
type CreateAttr struct {
	SetAttr
	Rdev     uint64
	Target   string
	Verifier *[8]byte
}

// RemoveKind restricts the file types that Remove accepts.
type RemoveKind uint8

// The values of RemoveKind.
const (
	RemoveAny  RemoveKind = iota // REMOVE of NFSv4
	RemoveFile                   // REMOVE of NFSv3: anything but a directory
	RemoveDir                    // RMDIR of NFSv3
)

// accessDir returns the current version of dir. It fails unless dir is a directory on which the
// caller has the permissions in want.
func (t *Tree) accessDir(cred *schema.Cred, dir *schema.Inode, want acl.Perm) (*schema.Inode, nfsstatus.Status) {
	dir, status := t.tx.Current(dir)
	if status != nfsstatus.OK {
		return nil, status
	}
	if dir.Type != schema.TypeDir {
		return nil, nfsstatus.ErrNotDir
	}
	return dir, checkPerm(cred, dir, want)
}

// Lookup finds a name in dir; "." and ".." are found as well.
func (t *Tree) Lookup(cred *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	dir, status := t.accessDir(cred, dir, schema.PermExec)
	if status != nfsstatus.OK {
		return nil, status
	}
	if status := schema.CheckName(name); status != nfsstatus.OK {
		return nil, status
	}

	if name == "." {
		return dir, nfsstatus.OK
	}

	// A directory has a view if it is .snapshot or a part of a snapshot.
	if dir.View != nil {
		return t.lookupInView(cred, dir, name)
	}
	if name == ".." {
		return t.parentOf(dir)
	}

	cookie, entry, found, status := t.tx.Dirents.Find(dir.Ino, name)
	if status != nfsstatus.OK {
		return nil, status
	}
	if !found {
		return t.lookupSnapshotDir(cred, dir, name)
	}

	// An inode does not record its names, so this hint saves a search when its path is needed.
	t.tx.Base.NotePlace(entry.Ino, dir.Ino, cookie)
	return t.tx.Inode(entry.Ino, 0 /* any generation */)
}

// parentOf returns ".." without checking permissions.
func (t *Tree) parentOf(dir *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	return t.tx.Inode(dir.Parent, dir.AnchorFor(dir.Parent, schema.TypeDir))
}

// Parent returns "..".
func (t *Tree) Parent(cred *schema.Cred, dir *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	return t.Lookup(cred, dir, "..")
}

// checkVacant checks that name does not exist in dir, that the volume has space for a new file, and
// that the caller may add the name. It returns the current version of dir. An existing name is
// reported first, then a lack of space, and then a lack of write permission.
func (t *Tree) checkVacant(cred *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	if status := t.tx.CheckWritable(dir); status != nfsstatus.OK {
		return nil, status
	}
	dir, status := t.accessDir(cred, dir, schema.PermExec)
	if status != nfsstatus.OK {
		return nil, status
	}

	if status := schema.CheckName(name); status != nfsstatus.OK {
		return nil, status
	}
	if schema.IsDots(name) {
		return nil, nfsstatus.ErrExist
	}
	_, _, found, status := t.tx.Dirents.Find(dir.Ino, name)
	switch {
	case status != nfsstatus.OK:
		return nil, status
	case found:
		return nil, nfsstatus.ErrExist
	}

	if status := t.tx.Space.Admit(schema.InodeCost+schema.NameCost, dir); status != nfsstatus.OK {
		return nil, status
	}
	return dir, checkPerm(cred, dir, schema.PermWrite|schema.PermExec)
}

// addName adds an entry for inode to dir and updates the directory's attributes.
func (t *Tree) addName(dir *schema.Inode, name string, inode *schema.Inode) nfsstatus.Status {
	if status := t.tx.Dirents.Add(dir.Ino, name, inode.Ino, inode.Type); status != nfsstatus.OK {
		return status
	}

	updated := *dir
	updated.Entries++
	if inode.Type == schema.TypeDir {
		updated.Nlink++
	}
	t.TouchDir(&updated)
	return nfsstatus.OK
}

// TouchDir updates a directory's mtime, ctime and change attribute after its entries have changed.
// dir must be the caller's own copy, which becomes the current version.
func (t *Tree) TouchDir(dir *schema.Inode) {
	dir.Mtime = t.tx.Now
	t.tx.Touch(dir)
}

// Create creates a regular file or any other non-directory type. It fails with ErrExist if the name
// is taken.
func (t *Tree) Create(
	cred *schema.Cred, dir *schema.Inode, name string, typ schema.FileType, attr CreateAttr,
) (*schema.Inode, nfsstatus.Status) {
	dir, status := t.checkVacant(cred, dir, name)
	if status != nfsstatus.OK {
		return nil, status
	}
	if status := t.checkCreate(cred, typ, &attr); status != nfsstatus.OK {
		return nil, status
	}

	inode := t.tx.NewInode(dir, typ)
	t.initAttributes(cred, dir, inode, &attr.SetAttr, 0o600 /* default mode */)
	switch typ {
	case schema.TypeBlock, schema.TypeChar:
		inode.Rdev = attr.Rdev
	case schema.TypeSymlink:
		inode.Mode = 0o777
		inode.Target = attr.Target
		inode.Size = uint64(len(attr.Target))
		inode.Used = inode.Size
	case schema.TypeFile:
		if attr.Verifier != nil {
			inode.Verifier = *attr.Verifier
			inode.HasVerifier = true
		}
	}

	return t.linkNew(cred, dir, name, inode, &attr.SetAttr)
}

// checkCreate checks that the caller may create a file with the given type and attributes.
func (t *Tree) checkCreate(cred *schema.Cred, typ schema.FileType, attr *CreateAttr) nfsstatus.Status {
	switch typ {
	case schema.TypeFile:
		if attr.Size != nil && *attr.Size > t.files.MaxFile() {
			return nfsstatus.ErrFBig
		}
	case schema.TypeBlock, schema.TypeChar:
		if !isPrivileged(cred) {
			return nfsstatus.ErrPerm
		}
	case schema.TypeSymlink:
		if attr.Target == "" || strings.Contains(attr.Target, "\x00") {
			return nfsstatus.ErrInval
		}
		if len(attr.Target) > schema.MaxSymlinkBytes {
			return nfsstatus.ErrNameTooLong
		}
	case schema.TypeSocket, schema.TypeFIFO:
		// Any user may create these.
	default:
		return nfsstatus.ErrBadType
	}
	return nfsstatus.OK
}

// linkNew links a new inode into dir. If that fails, the inode is discarded. Of attr, only the size
// is used, and only for a regular file.
func (t *Tree) linkNew(
	cred *schema.Cred, dir *schema.Inode, name string, inode *schema.Inode, attr *SetAttr,
) (*schema.Inode, nfsstatus.Status) {
	// The inode numbers above LastCreatedIno are reserved for the volume's own work, which cannot
	// be refused.
	if inode.Ino > schema.LastCreatedIno {
		return nil, nfsstatus.ErrNoSpace
	}

	grows := inode.Usage()
	if inode.Type == schema.TypeFile && attr.Size != nil {
		grows.Bytes += filedata.UsedAfterResize(inode, *attr.Size)
	}
	if status := t.tx.Space.Admit(grows.Bytes+schema.NameCost, dir); status != nfsstatus.OK {
		return nil, status
	}
	inodeCharge := txn.Charge{Inode: inode, Usage: grows}
	if status := t.tx.Space.CheckQuota(inodeCharge, chargeBytes(dir, schema.NameCost)); status != nfsstatus.OK {
		return nil, status
	}

	if status := t.addName(dir, name, inode); status != nfsstatus.OK {
		return nil, status
	}

	// The inode's number is used up only now that the creation can no longer be refused.
	t.tx.State.NextIno++
	if inode.Type == schema.TypeFile && attr.Size != nil {
		t.files.Resize(inode, *attr.Size)
	}
	t.tx.Touch(inode)

	t.auditName(cred, schema.AuditCreate, dir, name, inode)
	return inode, nfsstatus.OK
}

// chargeBytes returns a charge of bytes to the quotas that inode counts toward.
func chargeBytes(inode *schema.Inode, bytes uint64) txn.Charge {
	return txn.Charge{Inode: inode, Usage: exportfs.Usage{Bytes: bytes}}
}

// admitGrowth checks that the volume and the quotas of charged have space for more bytes. changing
// lists the inodes whose old versions snapshots may keep. Both checks run. If both fail, the
// volume's lack of space is reported.
func (t *Tree) admitGrowth(charged *schema.Inode, bytes uint64, changing ...*schema.Inode) nfsstatus.Status {
	spaceStatus := t.tx.Space.Admit(bytes, changing...)
	quotaStatus := t.tx.Space.CheckQuota(chargeBytes(charged, bytes))
	if spaceStatus != nfsstatus.OK {
		return spaceStatus
	}
	return quotaStatus
}

// Mkdir creates a directory.
func (t *Tree) Mkdir(
	cred *schema.Cred, dir *schema.Inode, name string, attr SetAttr,
) (*schema.Inode, nfsstatus.Status) {
	dir, status := t.checkVacant(cred, dir, name)
	if status != nfsstatus.OK {
		return nil, status
	}
	if dir.Nlink >= schema.MaxLinks {
		return nil, nfsstatus.ErrMLink
	}

	inode := t.tx.NewInode(dir, schema.TypeDir)
	inode.Nlink = 2 // its name and "."
	t.initAttributes(cred, dir, inode, &attr, 0o700 /* default mode */)
	return t.linkNew(cred, dir, name, inode, &attr)
}

// initAttributes sets the owner, mode, ACLs and times of a new inode. mode applies if attr has
// none. As is usual for NFS servers, it ignores a requested owner or group that the caller may not
// set, because a client does not know that the export squashes its user.
func (t *Tree) initAttributes(cred *schema.Cred, dir, inode *schema.Inode, attr *SetAttr, mode uint32) {
	if cred != nil {
		inode.UID = cred.UID
		inode.GID = cred.GID
	}
	// A setgid directory passes its group on to new files, and the bit itself to new directories.
	if dir.Mode&schema.ModeSetGID != 0 {
		inode.GID = dir.GID
	}
	if attr.UID != nil && isPrivileged(cred) {
		inode.UID = *attr.UID
	}
	if attr.GID != nil && mayUseGroup(cred, *attr.GID) {
		inode.GID = *attr.GID
	}

	if attr.Mode != nil {
		mode = *attr.Mode & schema.ModeBits
	}
	if mode&schema.ModeSetGID != 0 && !mayUseGroup(cred, inode.GID) {
		mode &^= schema.ModeSetGID
	}
	if inode.Type == schema.TypeDir {
		mode |= dir.Mode & schema.ModeSetGID
	}
	inode.Mode = mode

	if inode.Type != schema.TypeSymlink {
		inode.Inherit(dir.DefaultACL, attr.Umask)
		attr.setACLs(inode)
	}

	if attr.Atime != nil {
		inode.Atime = *attr.Atime
	}
	if attr.Mtime != nil {
		inode.Mtime = *attr.Mtime
	}
	if attr.Btime != nil {
		inode.Btime = *attr.Btime
	}
}

// mayUseGroup reports whether the caller may give a file the group gid, or the setgid bit for it.
func mayUseGroup(cred *schema.Cred, gid uint32) bool {
	return isPrivileged(cred) || cred.InGroup(gid)
}

// Link creates a hard link to inode in dir.
func (t *Tree) Link(cred *schema.Cred, inode, dir *schema.Inode, name string) nfsstatus.Status {
	dir, status := t.checkVacant(cred, dir, name)
	if status != nfsstatus.OK {
		return status
	}

	if inode, status = t.tx.Current(inode); status != nfsstatus.OK {
		return status
	}
	switch {
	case inode.Type == schema.TypeDir:
		return nfsstatus.ErrIsDir
	case inode.Nlink == 0:
		// The file has been removed, and exists only because it is still open.
		return nfsstatus.ErrNoEnt
	case inode.Nlink >= schema.MaxLinks:
		return nfsstatus.ErrMLink
	case inode.View != nil || !t.tx.Datasets.MayJoin(inode, dir):
		// The file is in a snapshot, or cannot have a name in the dataset of dir.
		return nfsstatus.ErrXDev
	}

	if status := t.admitGrowth(dir, schema.NameCost, inode, dir); status != nfsstatus.OK {
		return status
	}
	if status := t.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return status
	}

	if status := t.addName(dir, name, inode); status != nfsstatus.OK {
		return status
	}
	updated := *inode
	updated.Nlink++
	t.tx.Datasets.Join(&updated, dir)
	t.tx.Touch(&updated)

	t.auditName(cred, schema.AuditLink, dir, name, inode)
	return nfsstatus.OK
}

// Remove removes a name. Removing the last name also frees the inode, unless a client has it open.
// kind says which types of file may be removed.
func (t *Tree) Remove(cred *schema.Cred, dir *schema.Inode, name string, kind RemoveKind) nfsstatus.Status {
	if status := t.tx.CheckWritable(dir); status != nfsstatus.OK {
		return status
	}
	dir, status := t.accessDir(cred, dir, schema.PermExec)
	if status != nfsstatus.OK {
		return status
	}

	if status := schema.CheckName(name); status != nfsstatus.OK {
		return status
	}
	switch name {
	case ".":
		return nfsstatus.ErrInval
	case "..":
		return nfsstatus.ErrNotEmpty
	}

	cookie, entry, found, status := t.tx.Dirents.Find(dir.Ino, name)
	if status != nfsstatus.OK {
		return status
	}
	if !found {
		return nfsstatus.ErrNoEnt
	}
	inode, status := t.tx.Newest(entry.Ino)
	if status != nfsstatus.OK {
		return status
	}

	if status := t.checkRemove(cred, dir, inode, kind); status != nfsstatus.OK {
		return status
	}
	if status := t.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return status
	}

	if status := t.dropName(dir, cookie, inode); status != nfsstatus.OK {
		return status
	}
	t.auditName(cred, schema.AuditRemove, dir, name, inode)
	return nfsstatus.OK
}

// checkRemove checks that the caller may remove a name of inode from dir, and that there is space
// for what snapshots will keep.
func (t *Tree) checkRemove(cred *schema.Cred, dir, inode *schema.Inode, kind RemoveKind) nfsstatus.Status {
	if status := checkRemovePerm(cred, dir, inode); status != nfsstatus.OK {
		return status
	}

	isDir := inode.Type == schema.TypeDir
	switch {
	case kind == RemoveFile && isDir:
		return nfsstatus.ErrIsDir
	case kind == RemoveDir && !isDir:
		return nfsstatus.ErrNotDir
	case isDir && inode.Entries > 0:
		return nfsstatus.ErrNotEmpty
	case t.tx.Datasets.PinnedByExport(inode):
		return nfsstatus.ErrAccess
	}

	if status := t.tx.Space.AdmitRemoval(dir); status != nfsstatus.OK {
		return status
	}
	// A file with other names stays, so a snapshot may need a copy of it.
	if !isDir && inode.Nlink > 1 {
		return t.tx.Space.AdmitRemoval(inode)
	}
	return t.tx.Space.AdmitFreeing(inode)
}

// dropName removes the entry for inode at cookie and updates the attributes of both dir and inode.
func (t *Tree) dropName(dir *schema.Inode, cookie uint64, inode *schema.Inode) nfsstatus.Status {
	if status := t.tx.Dirents.Remove(dir.Ino, cookie); status != nfsstatus.OK {
		return status
	}

	updated := *dir
	updated.Entries--
	if inode.Type == schema.TypeDir {
		updated.Nlink--
	}
	t.TouchDir(&updated)

	t.dropLink(inode)
	return nfsstatus.OK
}

// lookupSnapshotDir looks up a name that dir has no entry for. The only such name that can exist is
// .snapshot, the directory that lists the snapshots. It exists only if the dataset has a snapshot
// that clients may see, and never within a snapshot or for the volume's own work.
func (t *Tree) lookupSnapshotDir(cred *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	if name != schema.SnapshotDir || dir.Ino.IsVirtual() {
		return nil, nfsstatus.ErrNoEnt
	}

	hiddenFromClient := cred != nil && cred.NoSnapshotDir
	if hiddenFromClient || t.tx.Internal {
		return nil, nfsstatus.ErrNoEnt
	}
	if !t.tx.Datasets.Get(dir.Dataset).HasPublic() {
		return nil, nfsstatus.ErrNoEnt
	}
	return t.tx.SnapshotDirOf(dir)
}

// lookupInView implements Lookup for .snapshot itself, whose view has no snapshot, and for the
// directories in a snapshot.
func (t *Tree) lookupInView(cred *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	listsSnapshots := dir.View.Snapshot == nil
	switch {
	case name == ".." && dir.Parent.IsVirtual() && dir.Parent.SnapshotNumber() == 0:
		listing, status := t.parentOf(dir)
		return t.confine(cred, listing, status)
	case name == "..":
		return t.parentOf(dir)
	case listsSnapshots:
		version, status := t.lookupSnapshot(dir, name)
		return t.confine(cred, version, status)
	}

	// Names with the same hash have consecutive cookies, so one page has all candidates.
	first := t.tx.Base.FirstCookie(name)
	entries, _ := t.tx.EntryPage(dir, first, first+schema.MaxOrdinal+1, schema.MaxOrdinal+2)
	if status := t.tx.Status(); status != nfsstatus.OK {
		return nil, status
	}

	for _, entry := range entries {
		if entry.Name == name {
			return t.tx.Inode(entry.Ino, entry.Gen)
		}
	}
	return t.lookupSnapshotDir(cred, dir, name)
}

// confine passes on the result of a step between the present and a snapshot, unless it leads out of
// the caller's export. It does so if the directory has been moved since the snapshot.
func (t *Tree) confine(
	cred *schema.Cred, dir *schema.Inode, status nfsstatus.Status,
) (*schema.Inode, nfsstatus.Status) {
	if status == nfsstatus.OK && cred != nil && t.tx.Outside(cred.Export, dir) {
		return nil, nfsstatus.ErrAccess
	}
	return dir, status
}

// lookupSnapshot implements Lookup for a directory that lists snapshots. For DIR/.snapshot and a
// snapshot's name, it returns DIR as it was in that snapshot.
func (t *Tree) lookupSnapshot(listing *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	snapshot := t.tx.Datasets.Get(listing.Dataset).SnapshotNamed(name)
	visible := snapshot != nil && snapshot.Public()
	if visible && t.tx.VersionOf(listing.Dataset, listing.Parent, snapshot) != nil {
		return t.tx.Inode(snapshot.Ino(listing.Parent), 0 /* any generation */)
	}

	// VersionOf also returns nil after a disk error, which must not look like a missing name.
	if status := t.tx.Status(); status != nfsstatus.OK {
		return nil, status
	}
	return nil, nfsstatus.ErrNoEnt
}
