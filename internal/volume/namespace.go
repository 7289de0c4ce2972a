package volume

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/volume/acl"
)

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

// checkName rejects invalid entry names. It accepts "." and "..".
func checkName(name string) Errno {
	switch {
	case len(name) > MaxNameBytes:
		return ErrNameTooLong
	case name == "" || strings.ContainsAny(name, "/\x00"):
		return ErrInval
	}
	return OK
}

func isDots(name string) bool { return name == "." || name == ".." }

// directory returns the current version of dir. It fails unless dir is a directory on which the
// caller has the permissions in want.
func (tx *Tx) directory(c *Cred, dir *Inode, want acl.Perm) (*Inode, Errno) {
	dir, errno := tx.current(dir)
	if errno != OK {
		return nil, errno
	}
	if dir.Type != TypeDir {
		return nil, ErrNotDir
	}
	return dir, checkPerm(c, dir, want)
}

// Lookup finds a name in dir; "." and ".." are found as well.
func (tx *Tx) Lookup(c *Cred, dir *Inode, name string) (*Inode, Errno) {
	dir, errno := tx.directory(c, dir, permExec)
	if errno != OK {
		return nil, errno
	}
	if errno := checkName(name); errno != OK {
		return nil, errno
	}
	switch name {
	case ".":
		return dir, OK
	case "..":
		return tx.Inode(dir.Parent, dir.anchorFor(dir.Parent, TypeDir))
	}
	if dir.view != nil {
		return tx.lookupInView(c, dir, name)
	}
	cookie, d, found, errno := tx.find(dir.Ino, name)
	if errno != OK {
		return nil, errno
	}
	if !found {
		return tx.lookupListing(c, dir, name)
	}
	tx.v.notePlace(d.ino, dir.Ino, cookie)
	return tx.Inode(d.ino, 0)
}

// Parent returns "..".
func (tx *Tx) Parent(c *Cred, dir *Inode) (*Inode, Errno) { return tx.Lookup(c, dir, "..") }

// checkVacant checks that name does not exist in dir and that the caller may add it. It returns the
// current version of dir.
func (tx *Tx) checkVacant(c *Cred, dir *Inode, name string) (*Inode, Errno) {
	if errno := tx.checkWritable(dir); errno != OK {
		return nil, errno
	}
	dir, errno := tx.directory(c, dir, permExec)
	if errno != OK {
		return nil, errno
	}
	if errno := checkName(name); errno != OK {
		return nil, errno
	}
	if isDots(name) {
		return nil, ErrExist
	}
	_, _, found, errno := tx.find(dir.Ino, name)
	switch {
	case errno != OK:
		return nil, errno
	case found:
		return nil, ErrExist
	case tx.admit(inodeCost+nameCost, dir) != OK:
		return nil, ErrNoSpace
	}
	return dir, checkPerm(c, dir, permWrite|permExec)
}

// addName adds an entry for n to dir and updates the directory's attributes.
func (tx *Tx) addName(dir *Inode, name string, n *Inode) Errno {
	if errno := tx.addEntry(dir.Ino, name, n.Ino, n.Type); errno != OK {
		return errno
	}
	d := *dir
	d.Entries++
	if n.Type == TypeDir {
		d.Nlink++
	}
	tx.touchDir(&d)
	return OK
}

// touchDir updates a directory's mtime, ctime and change attribute after its entries have changed.
func (tx *Tx) touchDir(d *Inode) {
	d.Mtime = tx.now
	tx.touch(d)
}

// Create creates a regular file or any other non-directory type. It fails with ErrExist if the name
// is taken.
func (tx *Tx) Create(c *Cred, dir *Inode, name string, typ FileType, attr CreateAttr) (*Inode, Errno) {
	dir, errno := tx.checkVacant(c, dir, name)
	if errno != OK {
		return nil, errno
	}
	switch typ {
	case TypeFile, TypeSocket, TypeFIFO:
	case TypeBlock, TypeChar:
		if c != nil && c.UID != 0 {
			return nil, ErrPerm
		}
	case TypeSymlink:
		if attr.Target == "" || strings.Contains(attr.Target, "\x00") {
			return nil, ErrInval
		}
		if len(attr.Target) > MaxSymlinkBytes {
			return nil, ErrNameTooLong
		}
	default:
		return nil, ErrBadType
	}
	if typ == TypeFile && attr.Size != nil && *attr.Size > tx.MaxFile() {
		return nil, ErrFBig
	}
	n := tx.newInode(dir, typ)
	tx.initAttributes(c, dir, n, &attr.SetAttr, 0o600)
	switch typ {
	case TypeBlock, TypeChar:
		n.Rdev = attr.Rdev
	case TypeSymlink:
		n.Mode = 0o777
		n.Target, n.Size, n.Used = attr.Target, uint64(len(attr.Target)), uint64(len(attr.Target))
	case TypeFile:
		if attr.Verifier != nil {
			n.Verifier, n.HasVerifier = *attr.Verifier, true
		}
	}
	return tx.linkNew(dir, name, n, &attr.SetAttr)
}

// linkNew links a new inode into dir. If that fails, the inode is discarded.
func (tx *Tx) linkNew(dir *Inode, name string, n *Inode, attr *SetAttr) (*Inode, Errno) {
	grows := n.usage()
	if n.Type == TypeFile && attr.Size != nil {
		grows.Bytes += usedAfterResize(n, *attr.Size)
	}
	if errno := tx.admit(grows.Bytes+nameCost, dir); errno != OK {
		return nil, errno
	}
	if errno := tx.checkQuota(charge{n, grows}, charge{dir, Usage{Bytes: nameCost}}); errno != OK {
		return nil, errno
	}
	if errno := tx.addName(dir, name, n); errno != OK {
		return nil, errno
	}
	tx.state.nextIno++
	if n.Type == TypeFile && attr.Size != nil {
		tx.resize(n, *attr.Size)
	}
	tx.touch(n)
	return n, OK
}

// Mkdir creates a directory.
func (tx *Tx) Mkdir(c *Cred, dir *Inode, name string, attr SetAttr) (*Inode, Errno) {
	dir, errno := tx.checkVacant(c, dir, name)
	if errno != OK {
		return nil, errno
	}
	if dir.Nlink >= MaxLinks {
		return nil, ErrMLink
	}
	n := tx.newInode(dir, TypeDir)
	n.Nlink = 2
	tx.initAttributes(c, dir, n, &attr, 0o700)
	return tx.linkNew(dir, name, n, &attr)
}

// initAttributes sets the owner, mode, ACLs and times of a new inode. As is usual for NFS servers,
// it ignores a requested owner or group that the caller may not set, because a squashed client
// sends them in good faith.
func (tx *Tx) initAttributes(c *Cred, dir, n *Inode, attr *SetAttr, mode uint32) {
	if c != nil {
		n.UID, n.GID = c.UID, c.GID
	}
	privileged := c == nil || c.UID == 0
	if dir.Mode&modeSetGID != 0 {
		n.GID = dir.GID
	}
	if attr.UID != nil && privileged {
		n.UID = *attr.UID
	}
	if attr.GID != nil && (privileged || c.InGroup(*attr.GID)) {
		n.GID = *attr.GID
	}
	if attr.Mode != nil {
		mode = *attr.Mode & modeBits
	}
	if mode&modeSetGID != 0 && !privileged && !c.InGroup(n.GID) {
		mode &^= modeSetGID
	}
	if n.Type == TypeDir {
		mode |= dir.Mode & modeSetGID
	}
	if n.Mode = mode; n.Type != TypeSymlink {
		n.inherit(dir.DefaultACL, attr.Umask)
		n.setACLs(attr)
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
func (tx *Tx) Link(c *Cred, n, dir *Inode, name string) Errno {
	dir, errno := tx.checkVacant(c, dir, name)
	if errno != OK {
		return errno
	}
	if n, errno = tx.current(n); errno != OK {
		return errno
	}
	switch {
	case n.Type == TypeDir:
		return ErrIsDir
	case n.Nlink == 0:
		return ErrNoEnt
	case n.Nlink >= MaxLinks:
		return ErrMLink
	case n.view != nil || !tx.mayJoin(n, dir):
		return ErrXDev
	}
	if errno := cmp.Or(tx.admit(nameCost, n, dir), tx.checkQuota(charge{dir, Usage{Bytes: nameCost}})); errno != OK {
		return errno
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return errno
	}
	if errno := tx.addName(dir, name, n); errno != OK {
		return errno
	}
	m := *n
	m.Nlink++
	tx.join(&m, dir)
	tx.touch(&m)
	return OK
}

// Remove removes a name. Removing the last name also frees the inode, unless a program holds it
// open.
func (tx *Tx) Remove(c *Cred, dir *Inode, name string, kind RemoveKind) Errno {
	if errno := tx.checkWritable(dir); errno != OK {
		return errno
	}
	dir, errno := tx.directory(c, dir, permExec)
	if errno != OK {
		return errno
	}
	if errno := checkName(name); errno != OK {
		return errno
	}
	switch {
	case name == ".":
		return ErrInval
	case name == "..":
		return ErrNotEmpty
	}
	cookie, d, found, errno := tx.find(dir.Ino, name)
	if errno != OK {
		return errno
	}
	if !found {
		return ErrNoEnt
	}
	n, errno := tx.inode(d.ino)
	if errno != OK {
		return errno
	}
	if errno := mayRemove(c, dir, n); errno != OK {
		return errno
	}
	switch {
	case kind == RemoveFile && n.Type == TypeDir:
		return ErrIsDir
	case kind == RemoveDir && n.Type != TypeDir:
		return ErrNotDir
	case n.Type == TypeDir && n.Entries > 0:
		return ErrNotEmpty
	case tx.pinnedByExport(n):
		return ErrAccess
	case tx.admitRemoval(dir) != OK, n.Type != TypeDir && n.Nlink > 1 && tx.admitRemoval(n) != OK:
		return ErrNoSpace
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return errno
	}
	return tx.dropName(dir, cookie, n)
}

// dropName removes the entry for n at cookie and updates the attributes of both dir and n.
func (tx *Tx) dropName(dir *Inode, cookie uint64, n *Inode) Errno {
	if errno := tx.removeEntry(dir.Ino, cookie); errno != OK {
		return errno
	}
	d := *dir
	d.Entries--
	if n.Type == TypeDir {
		d.Nlink--
	}
	tx.touchDir(&d)
	tx.dropLink(n)
	return OK
}

// pinnedByExport reports whether n is the root of an export or a dataset, or an ancestor of one.
// Such a directory must not be renamed or removed.
func (tx *Tx) pinnedByExport(n *Inode) bool {
	if n.Type != TypeDir {
		return false
	}
	all := &tx.v.datasets
	if all.pinned == nil {
		all.pinned = map[Ino]bool{}
		roots := slices.Collect(maps.Keys(all.byRoot))
		for i := range tx.exports {
			roots = append(roots, tx.exports[i].Root)
		}
		for _, ino := range roots {
			for !all.pinned[ino] {
				all.pinned[ino] = true
				if dir, errno := tx.inode(ino); errno == OK {
					ino = dir.Parent
				}
			}
		}
	}
	return all.pinned[n.Ino]
}
