package volume

import "cmp"

// renameOp holds the lookup results of a Rename.
type renameOp struct {
	from, to   *Inode // the directories
	cookie     uint64 // of the old name
	n          *Inode // the inode being renamed
	toCookie   uint64 // of the entry that is replaced
	toEntry    dirent
	replaced   *Inode // nil: the new name is free
	newName    string
	crossesDir bool // a directory moves to another parent
}

// Rename renames an entry, replacing any existing target as POSIX rename does. A directory can
// replace only an empty directory and cannot move below itself. If both names are links to the same
// file, nothing happens.
func (tx *Tx) Rename(c *Cred, from *Inode, oldName string, to *Inode, newName string) Errno {
	if errno := tx.checkWritable(from, to); errno != OK {
		return errno
	}
	r := renameOp{newName: newName}
	var errno Errno
	if r.from, errno = tx.directory(c, from, permExec); errno != OK {
		return errno
	}
	if r.to, errno = tx.directory(c, to, permExec); errno != OK {
		return errno
	}
	for _, name := range [2]string{oldName, newName} {
		if errno := checkName(name); errno != OK {
			return errno
		}
		if isDots(name) {
			return ErrInval
		}
	}
	if errno := tx.lookupRename(&r, oldName); errno != OK {
		return errno
	}
	if r.replaced != nil && r.replaced.Ino == r.n.Ino {
		return OK
	}
	if errno := cmp.Or(tx.checkRename(c, &r), tx.admitRename(&r, oldName)); errno != OK {
		return errno
	}
	moved, replaced := tx.BreakDelegations(r.n), tx.BreakDelegations(r.replaced) // start both recalls before checking either result
	if moved != OK || replaced != OK {
		return max(moved, replaced)
	}
	return tx.rename(&r)
}

func (tx *Tx) lookupRename(r *renameOp, oldName string) Errno {
	cookie, d, found, errno := tx.find(r.from.Ino, oldName)
	if errno != OK {
		return errno
	}
	if !found {
		return ErrNoEnt
	}
	r.cookie = cookie
	if r.n, errno = tx.inode(d.ino); errno != OK {
		return errno
	}
	r.crossesDir = r.n.Type == TypeDir && r.from.Ino != r.to.Ino
	if r.toCookie, r.toEntry, found, errno = tx.find(r.to.Ino, r.newName); errno != OK || !found {
		return errno
	}
	r.replaced, errno = tx.inode(r.toEntry.ino)
	return errno
}

func (tx *Tx) checkRename(c *Cred, r *renameOp) Errno {
	if errno := mayRemove(c, r.from, r.n); errno != OK {
		return errno
	}
	if r.crossesDir {
		if errno := tx.checkNotBelow(r.n.Ino, r.to); errno != OK {
			return errno
		}
		// Moving a directory changes its ".." entry, which requires write permission.
		if errno := checkPerm(c, r.n, permWrite); errno != OK {
			return errno
		}
		if r.replaced == nil && r.to.Nlink >= MaxLinks {
			return ErrMLink
		}
	}
	if tx.pinnedByExport(r.n) {
		return ErrAccess
	}
	if r.from.dataset != r.to.dataset && !tx.mayJoin(r.n, r.to) {
		return ErrXDev
	}
	if r.replaced == nil {
		return checkPerm(c, r.to, permWrite|permExec)
	}
	if errno := mayRemove(c, r.to, r.replaced); errno != OK {
		return errno
	}
	switch {
	case r.n.Type == TypeDir && r.replaced.Type != TypeDir:
		return ErrNotDir
	case r.n.Type != TypeDir && r.replaced.Type == TypeDir:
		return ErrIsDir
	case r.replaced.Entries > 0:
		return ErrNotEmpty
	case tx.pinnedByExport(r.replaced):
		return ErrAccess
	}
	return OK
}

// checkNotBelow fails if dir is ino, is below ino, or is too deep to check.
func (tx *Tx) checkNotBelow(ino Ino, dir *Inode) Errno {
	for depth := 0; ; depth++ {
		if depth > maxRenameDepth {
			return ErrNameTooLong
		}
		if dir.Ino == ino {
			return ErrInval
		}
		if dir.Ino == RootIno || dir.Parent == 0 { // a transfer may have taken its name
			return OK
		}
		parent, errno := tx.inode(dir.Parent)
		if errno != OK {
			return errno
		}
		dir = parent
	}
}

// rename carries out a validated rename. It adds the new name before removing the old one, because
// only the addition can fail.
func (tx *Tx) rename(r *renameOp) Errno {
	if r.replaced != nil {
		tx.replaceEntry(r.to.Ino, r.toCookie, r.toEntry, r.n.Ino, r.n.Type)
	} else if errno := tx.addEntry(r.to.Ino, r.newName, r.n.Ino, r.n.Type); errno != OK {
		return errno
	}
	if errno := tx.removeEntry(r.from.Ino, r.cookie); errno != OK {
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
	if n.Type == TypeDir {
		from.Nlink--
		if r.replaced == nil {
			to.Nlink++
		}
	}
	tx.touchDir(&from)
	if to != &from {
		tx.touchDir(to)
	}
	tx.join(&n, to)
	tx.touch(&n)
	if r.replaced != nil {
		tx.dropLink(r.replaced)
	}
	return OK
}
