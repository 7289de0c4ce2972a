package namespace

import (
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// ReadDir calls fn for each entry after cookie until fn returns false. A cookie of 0 starts at the
// beginning, and "." and ".." are omitted. eof reports whether the end was reached. The caller must
// first check read permission with Access. fn may read through the Tx but must not change anything.
func (t *Tree) ReadDir(dir *schema.Inode, cookie uint64, fn func(e schema.DirEntry) bool) (eof bool, errno nfsstatus.Status) {
	return t.readDir(dir, cookie, false, fn)
}

// ReadDirPlus is like ReadDir, for callers that also read the inode of each entry.
func (t *Tree) ReadDirPlus(dir *schema.Inode, cookie uint64, fn func(e schema.DirEntry) bool) (eof bool, errno nfsstatus.Status) {
	return t.readDir(dir, cookie, true, fn)
}

func (t *Tree) readDir(dir *schema.Inode, cookie uint64, inodes bool, fn func(e schema.DirEntry) bool) (eof bool, errno nfsstatus.Status) {
	dir, errno = t.tx.Current(dir)
	if errno != nfsstatus.OK {
		return false, errno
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
	return t.tx.Dirents.List(dir, cookie, inodes, fn)
}

// EntryNumber returns Inode.Number for a directory entry.
func (t *Tree) EntryNumber(e schema.DirEntry) uint64 {
	if (e.Ino.IsVirtual() && e.Type != schema.TypeDir) || t.tx.Switch.Predecessor != nil {
		if n, errno := t.tx.Inode(e.Ino, e.Gen); errno == nfsstatus.OK {
			return n.Number()
		}
	}
	return e.Ino.DirectoryNumber()
}

// readView implements ReadDir for a directory that has a view.
func (t *Tree) readView(dir *schema.Inode, cookie uint64, fn func(e schema.DirEntry) bool) (eof bool, errno nfsstatus.Status) {
	if dir.View.Snapshot == nil {
		for _, s := range t.tx.SnapshotsOf(t.tx.Datasets.Get(dir.Dataset), dir.Parent) {
			if schema.FirstCookie+s.Index > cookie && !fn(schema.DirEntry{Name: s.Name, Ino: s.Ino(dir.Parent), Type: schema.TypeDir, Cookie: schema.FirstCookie + s.Index}) {
				return false, t.tx.Status()
			}
		}
		return true, t.tx.Status()
	}
	for next := cookie + 1; next < schema.EndCookie; {
		var entries []schema.DirEntry
		entries, next = t.tx.EntryPage(dir, next, schema.EndCookie, txn.ListPage)
		if errno := t.tx.Status(); errno != nfsstatus.OK || slices.ContainsFunc(entries, func(e schema.DirEntry) bool { return !fn(e) }) {
			return false, errno
		}
	}
	return true, nfsstatus.OK
}
