package namespace

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// ReadDir calls fn for each entry after cookie until fn returns false. A cookie of 0 starts at the
// beginning, and "." and ".." are omitted. eof reports whether the end was reached. The caller must
// first check read permission with Access. fn may read through the Tx but must not change anything.
func (t *Tree) ReadDir(
	dir *schema.Inode, cookie uint64, fn func(e schema.DirEntry) bool,
) (eof bool, status nfsstatus.Status) {
	return t.readDir(dir, cookie, false /* withInodes */, fn)
}

// ReadDirPlus is like ReadDir, for callers that also read the inode of each entry.
func (t *Tree) ReadDirPlus(
	dir *schema.Inode, cookie uint64, fn func(e schema.DirEntry) bool,
) (eof bool, status nfsstatus.Status) {
	return t.readDir(dir, cookie, true /* withInodes */, fn)
}

// readDir implements ReadDir and ReadDirPlus.
func (t *Tree) readDir(
	dir *schema.Inode, cookie uint64, withInodes bool, fn func(e schema.DirEntry) bool,
) (eof bool, status nfsstatus.Status) {
	dir, status = t.tx.Current(dir)
	if status != nfsstatus.OK {
		return false, status
	}
	if dir.Type != schema.TypeDir {
		return false, nfsstatus.ErrNotDir
	}
	if cookie >= schema.EndCookie {
		return false, nfsstatus.ErrBadCookie
	}

	if dir.View != nil {
		return t.readView(dir, cookie, fn)
	}
	t.tx.RecordRead(dir)
	return t.tx.Dirents.List(dir, cookie, withInodes, fn)
}

// EntryNumber returns the inode number that clients see (Inode.Number) for a directory entry.
func (t *Tree) EntryNumber(entry schema.DirEntry) uint64 {
	// Only the inode has the number of a file's version in a snapshot, or the number that a file
	// had on the server that it was copied from. Other numbers follow from the entry, without a
	// read.
	fileInSnapshot := entry.Ino.IsVirtual() && entry.Type != schema.TypeDir
	if fileInSnapshot || t.tx.Switch.Predecessor != nil {
		if inode, status := t.tx.Inode(entry.Ino, entry.Gen); status == nfsstatus.OK {
			return inode.Number()
		}
	}
	return entry.Ino.DirectoryNumber()
}

// readView implements ReadDir for .snapshot itself, whose view has no snapshot, and for the
// directories in a snapshot.
func (t *Tree) readView(
	dir *schema.Inode, cookie uint64, fn func(e schema.DirEntry) bool,
) (eof bool, status nfsstatus.Status) {
	listsSnapshots := dir.View.Snapshot == nil
	if listsSnapshots {
		return t.readSnapshotDir(dir, cookie, fn)
	}

	for next := cookie + 1; next < schema.EndCookie; {
		var entries []schema.DirEntry
		entries, next = t.tx.EntryPage(dir, next, schema.EndCookie, txn.ListPage)
		if status := t.tx.Status(); status != nfsstatus.OK {
			return false, status
		}

		for _, entry := range entries {
			if !fn(entry) {
				return false, nfsstatus.OK
			}
		}
	}
	return true, nfsstatus.OK
}

// readSnapshotDir implements ReadDir for a directory that lists the snapshots of its parent. It
// leaves out the entries up to and including cookie.
func (t *Tree) readSnapshotDir(
	dir *schema.Inode, cookie uint64, fn func(e schema.DirEntry) bool,
) (eof bool, status nfsstatus.Status) {
	dataset := t.tx.Datasets.Get(dir.Dataset)
	for _, snapshot := range t.tx.SnapshotsOf(dataset, dir.Parent) {
		// A snapshot's index never changes, so the cookie stays valid when others are deleted.
		entryCookie := schema.FirstCookie + snapshot.Index
		if entryCookie <= cookie {
			continue
		}

		entry := schema.DirEntry{
			Name:   snapshot.Name,
			Ino:    snapshot.Ino(dir.Parent),
			Type:   schema.TypeDir,
			Cookie: entryCookie,
		}
		if !fn(entry) {
			return false, t.tx.Status()
		}
	}
	return true, t.tx.Status()
}
