package namespace

import (
	"cmp"
	"strings"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// renameOp holds the lookup results of a Rename.
type renameOp struct {
	from, to   *schema.Inode // the directories
	cookie     uint64        // of the old name
	n          *schema.Inode // the inode being renamed
	toCookie   uint64        // of the entry that is replaced
	toEntry    schema.Dirent
	replaced   *schema.Inode // nil: the new name is free
	newName    string
	crossesDir bool // a directory moves to another parent
}

// Rename renames an entry, replacing any existing target as POSIX rename does. A directory can
// replace only an empty directory and cannot move below itself. If both names are links to the same
// file, nothing happens.
func (t *Tree) Rename(c *schema.Cred, from *schema.Inode, oldName string, to *schema.Inode, newName string) nfsstatus.Status {
	if errno := t.tx.CheckWritable(from, to); errno != nfsstatus.OK {
		return errno
	}
	r := renameOp{newName: newName}
	var errno nfsstatus.Status
	if r.from, errno = t.directory(c, from, schema.PermExec); errno != nfsstatus.OK {
		return errno
	}
	if r.to, errno = t.directory(c, to, schema.PermExec); errno != nfsstatus.OK {
		return errno
	}
	for _, name := range [2]string{oldName, newName} {
		if errno := schema.CheckName(name); errno != nfsstatus.OK {
			return errno
		}
		if schema.IsDots(name) {
			return nfsstatus.ErrInval
		}
	}
	if errno := t.lookupRename(&r, oldName); errno != nfsstatus.OK {
		return errno
	}
	if r.replaced != nil && r.replaced.Ino == r.n.Ino {
		return nfsstatus.OK
	}
	if errno := cmp.Or(t.checkRename(c, &r), t.admitRename(&r, oldName)); errno != nfsstatus.OK {
		return errno
	}
	moved, replaced := t.tx.Clients.BreakDelegations(r.n), t.tx.Clients.BreakDelegations(r.replaced) // start both recalls before checking either result
	if moved != nfsstatus.OK || replaced != nfsstatus.OK {
		return max(moved, replaced)
	}
	if errno = t.rename(&r); errno == nfsstatus.OK {
		t.noteRename(c, &r, oldName)
	}
	return errno
}

func (t *Tree) lookupRename(r *renameOp, oldName string) nfsstatus.Status {
	cookie, d, found, errno := t.tx.Dirents.Find(r.from.Ino, oldName)
	if errno != nfsstatus.OK {
		return errno
	}
	if !found {
		return nfsstatus.ErrNoEnt
	}
	r.cookie = cookie
	if r.n, errno = t.tx.Newest(d.Ino); errno != nfsstatus.OK {
		return errno
	}
	r.crossesDir = r.n.Type == schema.TypeDir && r.from.Ino != r.to.Ino
	if r.toCookie, r.toEntry, found, errno = t.tx.Dirents.Find(r.to.Ino, r.newName); errno != nfsstatus.OK || !found {
		return errno
	}
	r.replaced, errno = t.tx.Newest(r.toEntry.Ino)
	return errno
}

func (t *Tree) checkRename(c *schema.Cred, r *renameOp) nfsstatus.Status {
	if errno := mayRemove(c, r.from, r.n); errno != nfsstatus.OK {
		return errno
	}
	if r.crossesDir {
		if errno := t.CheckNotBelow(r.n.Ino, r.to); errno != nfsstatus.OK {
			return errno
		}
		// Moving a directory changes its ".." entry, which requires write permission.
		if errno := checkPerm(c, r.n, schema.PermWrite); errno != nfsstatus.OK {
			return errno
		}
		if r.replaced == nil && r.to.Nlink >= schema.MaxLinks {
			return nfsstatus.ErrMLink
		}
	}
	if t.tx.Datasets.PinnedByExport(r.n) {
		return nfsstatus.ErrAccess
	}
	if r.from.Dataset != r.to.Dataset && !t.tx.Datasets.MayJoin(r.n, r.to) {
		return nfsstatus.ErrXDev
	}
	if r.replaced == nil {
		return checkPerm(c, r.to, schema.PermWrite|schema.PermExec)
	}
	if errno := mayRemove(c, r.to, r.replaced); errno != nfsstatus.OK {
		return errno
	}
	switch {
	case r.n.Type == schema.TypeDir && r.replaced.Type != schema.TypeDir:
		return nfsstatus.ErrNotDir
	case r.n.Type != schema.TypeDir && r.replaced.Type == schema.TypeDir:
		return nfsstatus.ErrIsDir
	case r.replaced.Entries > 0:
		return nfsstatus.ErrNotEmpty
	case t.tx.Datasets.PinnedByExport(r.replaced):
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// CheckNotBelow fails if dir is ino, is below ino, or is too deep to check.
func (t *Tree) CheckNotBelow(ino schema.Ino, dir *schema.Inode) nfsstatus.Status {
	for depth := 0; ; depth++ {
		if depth > schema.MaxRenameDepth {
			return nfsstatus.ErrNameTooLong
		}
		if dir.Ino == ino {
			return nfsstatus.ErrInval
		}
		if dir.Ino == schema.RootIno || dir.Parent == 0 { // a transfer may have taken its name
			return nfsstatus.OK
		}
		parent, errno := t.tx.Newest(dir.Parent)
		if errno != nfsstatus.OK {
			return errno
		}
		dir = parent
	}
}

// rename carries out a validated rename. It adds the new name before removing the old one, because
// only the addition can fail.
func (t *Tree) rename(r *renameOp) nfsstatus.Status {
	if r.replaced != nil {
		t.tx.Dirents.Replace(r.to.Ino, r.toCookie, r.toEntry, r.n.Ino, r.n.Type)
	} else if errno := t.tx.Dirents.Add(r.to.Ino, r.newName, r.n.Ino, r.n.Type); errno != nfsstatus.OK {
		return errno
	}
	if errno := t.tx.Dirents.Remove(r.from.Ino, r.cookie); errno != nfsstatus.OK {
		return errno
	}
	from := *r.from
	to := &from
	if r.to.Ino != r.from.Ino {
		copied := *r.to
		to = &copied
	}
	from.Entries--
	if r.replaced == nil {
		to.Entries++
	}
	n := *r.n
	if n.Type == schema.TypeDir {
		from.Nlink--
		if r.replaced == nil {
			to.Nlink++
		}
	}
	t.TouchDir(&from)
	if to != &from {
		t.TouchDir(to)
	}
	t.tx.Datasets.Join(&n, to)
	t.tx.Touch(&n)
	if r.replaced != nil {
		t.dropLink(r.replaced)
	}
	return nfsstatus.OK
}

// admitRename admits a rename. That by which a client removes a file that is still open is a
// removal (RFC 8881 section 18.25.4).
func (t *Tree) admitRename(r *renameOp, oldName string) nfsstatus.Status {
	const silly = ".nfs"
	if strings.HasPrefix(r.newName, silly) && !strings.HasPrefix(oldName, silly) {
		return t.tx.Space.AdmitRemoval(r.from, r.to, r.n, r.replaced)
	}
	return t.tx.Space.Admit(0, r.from, r.to, r.n, r.replaced)
}
