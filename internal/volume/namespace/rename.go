package namespace

import (
	"strings"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// renameOp holds the lookup results of a Rename.
type renameOp struct {
	fromDir, toDir *schema.Inode // the directories
	fromCookie     uint64        // of the old name
	inode          *schema.Inode // the inode being renamed
	toCookie       uint64        // of the entry that is replaced
	toEntry        schema.Dirent
	replaced       *schema.Inode // nil: the new name is free
	newName        string
	reparentsDir   bool // a directory moves to another parent
}

// replacesEntry reports whether the new name exists already.
func (op *renameOp) replacesEntry() bool { return op.replaced != nil }

// Rename renames an entry, replacing any existing target as POSIX rename does. A directory can
// replace only an empty directory and cannot move below itself. If both names are links to the same
// file, nothing happens.
func (t *Tree) Rename(
	cred *schema.Cred, from *schema.Inode, oldName string, to *schema.Inode, newName string,
) nfsstatus.Status {
	if status := t.tx.CheckWritable(from, to); status != nfsstatus.OK {
		return status
	}

	op := renameOp{newName: newName}
	var status nfsstatus.Status
	if op.fromDir, status = t.accessDir(cred, from, schema.PermExec); status != nfsstatus.OK {
		return status
	}
	if op.toDir, status = t.accessDir(cred, to, schema.PermExec); status != nfsstatus.OK {
		return status
	}
	for _, name := range [2]string{oldName, newName} {
		if status := schema.CheckName(name); status != nfsstatus.OK {
			return status
		}
		if schema.IsDots(name) {
			return nfsstatus.ErrInval
		}
	}

	if status := t.lookupRename(&op, oldName); status != nfsstatus.OK {
		return status
	}
	// If both names are links to the same file, POSIX keeps both.
	if op.replacesEntry() && op.replaced.Ino == op.inode.Ino {
		return nfsstatus.OK
	}

	// If both checks fail, the reason why the rename is not allowed outranks the lack of space.
	checkStatus := t.checkRename(cred, &op)
	spaceStatus := t.admitRename(&op, oldName)
	if checkStatus != nfsstatus.OK {
		return checkStatus
	}
	if spaceStatus != nfsstatus.OK {
		return spaceStatus
	}

	// Both recalls start before either result is checked, so that they run at the same time.
	movedStatus := t.tx.Clients.BreakDelegations(op.inode)
	replacedStatus := t.tx.Clients.BreakDelegations(op.replaced)
	if movedStatus != nfsstatus.OK || replacedStatus != nfsstatus.OK {
		// OK is 0, so the larger status is an error.
		return max(movedStatus, replacedStatus)
	}

	if status := t.rename(&op); status != nfsstatus.OK {
		return status
	}
	t.auditRename(cred, &op, oldName)
	return nfsstatus.OK
}

// lookupRename completes op with the inode that has the old name, and the one that has the new
// name, if any.
func (t *Tree) lookupRename(op *renameOp, oldName string) nfsstatus.Status {
	cookie, entry, found, status := t.tx.Dirents.Find(op.fromDir.Ino, oldName)
	if status != nfsstatus.OK {
		return status
	}
	if !found {
		return nfsstatus.ErrNoEnt
	}

	op.fromCookie = cookie
	if op.inode, status = t.tx.Newest(entry.Ino); status != nfsstatus.OK {
		return status
	}
	op.reparentsDir = op.inode.Type == schema.TypeDir && op.fromDir.Ino != op.toDir.Ino

	op.toCookie, op.toEntry, found, status = t.tx.Dirents.Find(op.toDir.Ino, op.newName)
	if status != nfsstatus.OK || !found {
		return status
	}
	op.replaced, status = t.tx.Newest(op.toEntry.Ino)
	return status
}

// checkRename checks that the caller may take the old name away, and may create or replace the new
// one.
func (t *Tree) checkRename(cred *schema.Cred, op *renameOp) nfsstatus.Status {
	if status := checkRemovePerm(cred, op.fromDir, op.inode); status != nfsstatus.OK {
		return status
	}

	if op.reparentsDir {
		if status := t.CheckNotBelow(op.inode.Ino, op.toDir); status != nfsstatus.OK {
			return status
		}
		// Moving a directory changes its ".." entry, which requires write permission.
		if status := checkPerm(cred, op.inode, schema.PermWrite); status != nfsstatus.OK {
			return status
		}
		if !op.replacesEntry() && op.toDir.Nlink >= schema.MaxLinks {
			return nfsstatus.ErrMLink
		}
	}

	if t.tx.Datasets.PinnedByExport(op.inode) {
		return nfsstatus.ErrAccess
	}
	if op.fromDir.Dataset != op.toDir.Dataset && !t.tx.Datasets.MayJoin(op.inode, op.toDir) {
		return nfsstatus.ErrXDev
	}

	if !op.replacesEntry() {
		return checkPerm(cred, op.toDir, schema.PermWrite|schema.PermExec)
	}
	if status := checkRemovePerm(cred, op.toDir, op.replaced); status != nfsstatus.OK {
		return status
	}
	switch {
	case op.inode.Type == schema.TypeDir && op.replaced.Type != schema.TypeDir:
		return nfsstatus.ErrNotDir
	case op.inode.Type != schema.TypeDir && op.replaced.Type == schema.TypeDir:
		return nfsstatus.ErrIsDir
	case op.replaced.Entries > 0:
		return nfsstatus.ErrNotEmpty
	case t.tx.Datasets.PinnedByExport(op.replaced):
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
		// A directory has no parent once a transfer or a deletion has taken its name.
		if dir.Ino == schema.RootIno || dir.Parent == 0 {
			return nfsstatus.OK
		}

		parent, status := t.tx.Newest(dir.Parent)
		if status != nfsstatus.OK {
			return status
		}
		dir = parent
	}
}

// rename carries out a validated rename. It adds the new name before removing the old one, because
// only the addition can fail.
func (t *Tree) rename(op *renameOp) nfsstatus.Status {
	if op.replacesEntry() {
		t.tx.Dirents.Replace(op.toDir.Ino, op.toCookie, op.toEntry, op.inode.Ino, op.inode.Type)
	} else {
		status := t.tx.Dirents.Add(op.toDir.Ino, op.newName, op.inode.Ino, op.inode.Type)
		if status != nfsstatus.OK {
			return status
		}
	}
	if status := t.tx.Dirents.Remove(op.fromDir.Ino, op.fromCookie); status != nfsstatus.OK {
		return status
	}

	// Within one directory, both names must be counted in the same copy of it.
	from := *op.fromDir
	to := &from
	if op.toDir.Ino != op.fromDir.Ino {
		copied := *op.toDir
		to = &copied
	}

	from.Entries--
	if !op.replacesEntry() {
		to.Entries++
	}
	if op.inode.Type == schema.TypeDir {
		// A directory's ".." counts as a link to its parent.
		from.Nlink--
		if !op.replacesEntry() {
			to.Nlink++
		}
	}

	t.TouchDir(&from)
	if to != &from {
		t.TouchDir(to)
	}

	inode := *op.inode
	t.tx.Datasets.Join(&inode, to)
	t.tx.Touch(&inode)
	if op.replacesEntry() {
		t.dropLink(op.replaced)
	}
	return nfsstatus.OK
}

// admitRename checks that there is space for a rename. A client removes a file that is still open
// by renaming it (a "silly rename"), which is therefore admitted as a removal (RFC 8881 section
// 18.25.4).
func (t *Tree) admitRename(op *renameOp, oldName string) nfsstatus.Status {
	const sillyPrefix = ".nfs"
	if strings.HasPrefix(op.newName, sillyPrefix) && !strings.HasPrefix(oldName, sillyPrefix) {
		return t.tx.Space.AdmitRemoval(op.fromDir, op.toDir, op.inode, op.replaced)
	}
	return t.tx.Space.Admit(0 /* bytes */, op.fromDir, op.toDir, op.inode, op.replaced)
}
