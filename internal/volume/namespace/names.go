package namespace

import (
	"cmp"
	"slices"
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
func NewTree(tx *txn.Tx, files *filedata.Files) Tree { return Tree{tx, files} }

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

// directory returns the current version of dir. It fails unless dir is a directory on which the
// caller has the permissions in want.
func (t *Tree) directory(c *schema.Cred, dir *schema.Inode, want acl.Perm) (*schema.Inode, nfsstatus.Status) {
	dir, errno := t.tx.Current(dir)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	if dir.Type != schema.TypeDir {
		return nil, nfsstatus.ErrNotDir
	}
	return dir, checkPerm(c, dir, want)
}

// Lookup finds a name in dir; "." and ".." are found as well.
func (t *Tree) Lookup(c *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	dir, errno := t.directory(c, dir, schema.PermExec)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := schema.CheckName(name); errno != nfsstatus.OK {
		return nil, errno
	}
	switch name {
	case ".":
		return dir, nfsstatus.OK
	case "..":
		return t.tx.Inode(dir.Parent, dir.AnchorFor(dir.Parent, schema.TypeDir))
	}
	if dir.View != nil {
		return t.lookupInView(c, dir, name)
	}
	cookie, d, found, errno := t.tx.Dirents.Find(dir.Ino, name)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	if !found {
		return t.lookupListing(c, dir, name)
	}
	t.tx.Base.NotePlace(d.Ino, dir.Ino, cookie)
	return t.tx.Inode(d.Ino, 0)
}

// Parent returns "..".
func (t *Tree) Parent(c *schema.Cred, dir *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	return t.Lookup(c, dir, "..")
}

// checkVacant checks that name does not exist in dir and that the caller may add it. It returns the
// current version of dir.
func (t *Tree) checkVacant(c *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	if errno := t.tx.CheckWritable(dir); errno != nfsstatus.OK {
		return nil, errno
	}
	dir, errno := t.directory(c, dir, schema.PermExec)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := schema.CheckName(name); errno != nfsstatus.OK {
		return nil, errno
	}
	if schema.IsDots(name) {
		return nil, nfsstatus.ErrExist
	}
	_, _, found, errno := t.tx.Dirents.Find(dir.Ino, name)
	switch {
	case errno != nfsstatus.OK:
		return nil, errno
	case found:
		return nil, nfsstatus.ErrExist
	}
	if errno := t.tx.Space.Admit(schema.InodeCost+schema.NameCost, dir); errno != nfsstatus.OK {
		return nil, errno
	}
	return dir, checkPerm(c, dir, schema.PermWrite|schema.PermExec)
}

// addName adds an entry for n to dir and updates the directory's attributes.
func (t *Tree) addName(dir *schema.Inode, name string, n *schema.Inode) nfsstatus.Status {
	if errno := t.tx.Dirents.Add(dir.Ino, name, n.Ino, n.Type); errno != nfsstatus.OK {
		return errno
	}
	d := *dir
	d.Entries++
	if n.Type == schema.TypeDir {
		d.Nlink++
	}
	t.TouchDir(&d)
	return nfsstatus.OK
}

// TouchDir updates a directory's mtime, ctime and change attribute after its entries have changed.
func (t *Tree) TouchDir(d *schema.Inode) {
	d.Mtime = t.tx.Now
	t.tx.Touch(d)
}

// Create creates a regular file or any other non-directory type. It fails with ErrExist if the name
// is taken.
func (t *Tree) Create(c *schema.Cred, dir *schema.Inode, name string, typ schema.FileType, attr CreateAttr) (*schema.Inode, nfsstatus.Status) {
	dir, errno := t.checkVacant(c, dir, name)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	switch typ {
	case schema.TypeFile, schema.TypeSocket, schema.TypeFIFO:
	case schema.TypeBlock, schema.TypeChar:
		if c != nil && c.UID != 0 {
			return nil, nfsstatus.ErrPerm
		}
	case schema.TypeSymlink:
		if attr.Target == "" || strings.Contains(attr.Target, "\x00") {
			return nil, nfsstatus.ErrInval
		}
		if len(attr.Target) > schema.MaxSymlinkBytes {
			return nil, nfsstatus.ErrNameTooLong
		}
	default:
		return nil, nfsstatus.ErrBadType
	}
	if typ == schema.TypeFile && attr.Size != nil && *attr.Size > t.files.MaxFile() {
		return nil, nfsstatus.ErrFBig
	}
	n := t.tx.NewInode(dir, typ)
	t.initAttributes(c, dir, n, &attr.SetAttr, 0o600)
	switch typ {
	case schema.TypeBlock, schema.TypeChar:
		n.Rdev = attr.Rdev
	case schema.TypeSymlink:
		n.Mode = 0o777
		n.Target, n.Size, n.Used = attr.Target, uint64(len(attr.Target)), uint64(len(attr.Target))
	case schema.TypeFile:
		if attr.Verifier != nil {
			n.Verifier = *attr.Verifier
			n.HasVerifier = true
		}
	}
	return t.linkNew(c, dir, name, n, &attr.SetAttr)
}

// linkNew links a new inode into dir. If that fails, the inode is discarded.
func (t *Tree) linkNew(c *schema.Cred, dir *schema.Inode, name string, n *schema.Inode, attr *SetAttr) (*schema.Inode, nfsstatus.Status) {
	if n.Ino > schema.LastCreatedIno {
		return nil, nfsstatus.ErrNoSpace
	}
	grows := n.Usage()
	if n.Type == schema.TypeFile && attr.Size != nil {
		grows.Bytes += filedata.UsedAfterResize(n, *attr.Size)
	}
	if errno := t.tx.Space.Admit(grows.Bytes+schema.NameCost, dir); errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := t.tx.Space.CheckQuota(txn.Charge{N: n, Usage: grows}, txn.Charge{N: dir, Usage: exportfs.Usage{Bytes: schema.NameCost}}); errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := t.addName(dir, name, n); errno != nfsstatus.OK {
		return nil, errno
	}
	t.tx.State.NextIno++
	if n.Type == schema.TypeFile && attr.Size != nil {
		t.files.Resize(n, *attr.Size)
	}
	t.tx.Touch(n)
	t.noteName(c, schema.AuditCreate, dir, name, n)
	return n, nfsstatus.OK
}

// Mkdir creates a directory.
func (t *Tree) Mkdir(c *schema.Cred, dir *schema.Inode, name string, attr SetAttr) (*schema.Inode, nfsstatus.Status) {
	dir, errno := t.checkVacant(c, dir, name)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	if dir.Nlink >= schema.MaxLinks {
		return nil, nfsstatus.ErrMLink
	}
	n := t.tx.NewInode(dir, schema.TypeDir)
	n.Nlink = 2
	t.initAttributes(c, dir, n, &attr, 0o700)
	return t.linkNew(c, dir, name, n, &attr)
}

// initAttributes sets the owner, mode, ACLs and times of a new inode. As is usual for NFS servers,
// it ignores a requested owner or group that the caller may not set, because a squashed client
// sends them in good faith.
func (t *Tree) initAttributes(c *schema.Cred, dir, n *schema.Inode, attr *SetAttr, mode uint32) {
	if c != nil {
		n.UID = c.UID
		n.GID = c.GID
	}
	privileged := c == nil || c.UID == 0
	if dir.Mode&schema.ModeSetGID != 0 {
		n.GID = dir.GID
	}
	if attr.UID != nil && privileged {
		n.UID = *attr.UID
	}
	if attr.GID != nil && (privileged || c.InGroup(*attr.GID)) {
		n.GID = *attr.GID
	}
	if attr.Mode != nil {
		mode = *attr.Mode & schema.ModeBits
	}
	if mode&schema.ModeSetGID != 0 && !privileged && !c.InGroup(n.GID) {
		mode &^= schema.ModeSetGID
	}
	if n.Type == schema.TypeDir {
		mode |= dir.Mode & schema.ModeSetGID
	}
	n.Mode = mode
	if n.Type != schema.TypeSymlink {
		n.Inherit(dir.DefaultACL, attr.Umask)
		attr.setACLs(n)
	}
	if attr.Atime != nil {
		n.Atime = *attr.Atime
	}
	if attr.Mtime != nil {
		n.Mtime = *attr.Mtime
	}
	if attr.Btime != nil {
		n.Btime = *attr.Btime
	}
}

// Link creates a hard link to n in dir.
func (t *Tree) Link(c *schema.Cred, n, dir *schema.Inode, name string) nfsstatus.Status {
	dir, errno := t.checkVacant(c, dir, name)
	if errno != nfsstatus.OK {
		return errno
	}
	if n, errno = t.tx.Current(n); errno != nfsstatus.OK {
		return errno
	}
	switch {
	case n.Type == schema.TypeDir:
		return nfsstatus.ErrIsDir
	case n.Nlink == 0:
		return nfsstatus.ErrNoEnt
	case n.Nlink >= schema.MaxLinks:
		return nfsstatus.ErrMLink
	case n.View != nil || !t.tx.Datasets.MayJoin(n, dir):
		return nfsstatus.ErrXDev
	}
	if errno := cmp.Or(t.tx.Space.Admit(schema.NameCost, n, dir), t.tx.Space.CheckQuota(txn.Charge{N: dir, Usage: exportfs.Usage{Bytes: schema.NameCost}})); errno != nfsstatus.OK {
		return errno
	}
	if errno := t.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return errno
	}
	if errno := t.addName(dir, name, n); errno != nfsstatus.OK {
		return errno
	}
	m := *n
	m.Nlink++
	t.tx.Datasets.Join(&m, dir)
	t.tx.Touch(&m)
	t.noteName(c, schema.AuditLink, dir, name, n)
	return nfsstatus.OK
}

// Remove removes a name. Removing the last name also frees the inode, unless a program holds it
// open.
func (t *Tree) Remove(c *schema.Cred, dir *schema.Inode, name string, kind RemoveKind) nfsstatus.Status {
	if errno := t.tx.CheckWritable(dir); errno != nfsstatus.OK {
		return errno
	}
	dir, errno := t.directory(c, dir, schema.PermExec)
	if errno != nfsstatus.OK {
		return errno
	}
	if errno := schema.CheckName(name); errno != nfsstatus.OK {
		return errno
	}
	switch {
	case name == ".":
		return nfsstatus.ErrInval
	case name == "..":
		return nfsstatus.ErrNotEmpty
	}
	cookie, d, found, errno := t.tx.Dirents.Find(dir.Ino, name)
	if errno != nfsstatus.OK {
		return errno
	}
	if !found {
		return nfsstatus.ErrNoEnt
	}
	n, errno := t.tx.Newest(d.Ino)
	if errno != nfsstatus.OK {
		return errno
	}
	if errno := mayRemove(c, dir, n); errno != nfsstatus.OK {
		return errno
	}
	switch {
	case kind == RemoveFile && n.Type == schema.TypeDir:
		return nfsstatus.ErrIsDir
	case kind == RemoveDir && n.Type != schema.TypeDir:
		return nfsstatus.ErrNotDir
	case n.Type == schema.TypeDir && n.Entries > 0:
		return nfsstatus.ErrNotEmpty
	case t.tx.Datasets.PinnedByExport(n):
		return nfsstatus.ErrAccess
	}
	if errno = t.tx.Space.AdmitRemoval(dir); errno == nfsstatus.OK && n.Type != schema.TypeDir && n.Nlink > 1 {
		errno = t.tx.Space.AdmitRemoval(n)
	}
	if errno != nfsstatus.OK {
		return errno
	}
	if errno := t.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return errno
	}
	if errno = t.dropName(dir, cookie, n); errno == nfsstatus.OK {
		t.noteName(c, schema.AuditRemove, dir, name, n)
	}
	return errno
}

// dropName removes the entry for n at cookie and updates the attributes of both dir and n.
func (t *Tree) dropName(dir *schema.Inode, cookie uint64, n *schema.Inode) nfsstatus.Status {
	if errno := t.tx.Dirents.Remove(dir.Ino, cookie); errno != nfsstatus.OK {
		return errno
	}
	d := *dir
	d.Entries--
	if n.Type == schema.TypeDir {
		d.Nlink--
	}
	t.TouchDir(&d)
	t.dropLink(n)
	return nfsstatus.OK
}

// lookupListing is the outcome of looking up a name that dir has no entry for.
func (t *Tree) lookupListing(c *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	if name != schema.SnapshotDir || dir.Ino.IsVirtual() || t.tx.Internal || (c != nil && c.NoSnapshotDir) || !t.tx.Datasets.Get(dir.Dataset).HasPublic() {
		return nil, nfsstatus.ErrNoEnt
	}
	return t.tx.Listing(dir)
}

// lookupInView implements Lookup for a directory that has a view.
func (t *Tree) lookupInView(c *schema.Cred, dir *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	if dir.View.Snapshot == nil {
		s := t.tx.Datasets.Get(dir.Dataset).Named(name)
		if s == nil || !s.Public() || t.tx.VersionOf(dir.Dataset, dir.Parent, s) == nil {
			return nil, cmp.Or(t.tx.Status(), nfsstatus.ErrNoEnt)
		}
		return t.tx.Inode(s.Ino(dir.Parent), 0)
	}
	first := t.tx.Base.FirstCookie(name)
	entries, _ := t.tx.EntryPage(dir, first, first+schema.MaxOrdinal+1, schema.MaxOrdinal+2)
	if errno := t.tx.Status(); errno != nfsstatus.OK {
		return nil, errno
	}
	if i := slices.IndexFunc(entries, func(e schema.DirEntry) bool { return e.Name == name }); i >= 0 {
		return t.tx.Inode(entries[i].Ino, entries[i].Gen)
	}
	return t.lookupListing(c, dir, name)
}
