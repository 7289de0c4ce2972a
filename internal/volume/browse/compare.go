package browse

import (
	"bytes"
	"iter"
	"slices"

	"holdfast/internal/base/pace"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// The methods in this file let a restore compare its scratch dataset with the present files. They
// take and return the current inodes of any dataset, including closed ones.

// Inode returns the file at a path in the volume, or nil.
func (v *View) Inode(path string) *schema.Inode {
	inode, _ := v.tx.Newest(schema.RootIno) // the transaction keeps the error
	for _, name := range splitPath(path) {
		if inode == nil {
			break
		}
		inode = v.Child(inode, name)
	}
	return inode
}

// InodeByNumber returns a file, or nil.
func (v *View) InodeByNumber(ino schema.Ino) *schema.Inode {
	inode, _ := v.tx.Newest(ino) // the transaction keeps the error
	return inode
}

// Child returns the file that has a name in a directory, or nil.
func (v *View) Child(dir *schema.Inode, name string) *schema.Inode {
	_, entry, found, _ := v.tx.Dirents.Find(dir.Ino, name) // the transaction keeps the errors
	if !found {
		return nil
	}
	inode, _ := v.tx.Newest(entry.Ino)
	return inode
}

// Children yields the entries of a directory. It ends early if Err is set.
func (v *View) Children(dir *schema.Inode) iter.Seq2[string, *schema.Inode] {
	const pageEntries = 64

	return func(yield func(string, *schema.Inode) bool) {
		for cookie, more := uint64(0), true; more && v.Err() == nil; {
			pace.TurnstileFrom(v.ctx).Yield(v.ctx)

			// The transaction keeps the errors.
			var page []schema.Dirent
			_ = v.tx.Dirents.Scan(dir.Ino, cookie, schema.EndCookie, func(at uint64, entry *schema.Dirent) bool {
				cookie = at + 1
				page = append(page, *entry)
				return len(page) < pageEntries
			})
			more = len(page) == pageEntries

			for _, entry := range page {
				if entry.IsTombstone() {
					continue
				}
				if inode, status := v.tx.Newest(entry.Ino); status == nfsstatus.OK && !yield(entry.Name, inode) {
					return
				}
			}
		}
	}
}

// Err returns an error if the results so far may be incomplete. A file that seems to be missing may
// then exist.
func (v *View) Err() error {
	if v.tx.Status() != nfsstatus.OK {
		return v.tx.Err
	}
	return v.ctx.Err()
}

// IsExported reports whether a path is that of an export.
func (v *View) IsExported(path string) bool { return v.tx.Datasets.Exported(path) }

// IsPinned reports whether a file is an export or a dataset, or leads to one.
func (v *View) IsPinned(inode *schema.Inode) bool { return v.tx.Datasets.PinnedByExport(inode) }

// IsOtherDataset reports whether a file is the top of another dataset than that of the view.
func (v *View) IsOtherDataset(inode *schema.Inode) bool {
	return inode.Ino != v.Dataset.Root && v.tx.Datasets.Get(inode.Ino) != nil
}

// Usage returns what a file takes with all that is below it, and the bytes of data in that.
func (v *View) Usage(top *schema.Inode) (usage exportfs.Usage, dataBytes uint64) {
	var pending []schema.Ino // a user chooses the depth, so there is no recursion
	count := func(inode *schema.Inode) {
		usage = usage.Plus(inode.Usage())
		switch inode.Type {
		case schema.TypeDir:
			pending = append(pending, inode.Ino)
		case schema.TypeFile:
			dataBytes += min(inode.Size, inode.Used)
		}
	}

	count(top)
	for len(pending) > 0 {
		last := len(pending) - 1
		dir := &schema.Inode{Ino: pending[last]}
		pending = pending[:last]
		for _, child := range v.Children(dir) {
			count(child)
		}
	}
	return usage, dataBytes
}

// SameAttributes reports whether two files have the same type, owner, permissions and extended
// attributes.
func (v *View) SameAttributes(a, b *schema.Inode) bool {
	sameOwner := a.UID == b.UID && a.GID == b.GID
	samePermissions := a.Mode == b.Mode && a.ACL == b.ACL && a.DefaultACL == b.DefaultACL
	if a.Type != b.Type || !sameOwner || !samePermissions || a.Xattrs != b.Xattrs {
		return false
	}

	return slices.EqualFunc(v.tx.AllXattrs(a), v.tx.AllXattrs(b), func(x, y schema.Xattr) bool {
		return x.Name == y.Name && bytes.Equal(x.Value, y.Value)
	})
}

// SameFile reports whether two files that are no directories have the same attributes,
// modification time and content. A program that destroys a file can keep its size, its time and
// its checksums, so the data is read unless both share their blocks. An unreadable file differs.
func (v *View) SameFile(a, b *schema.Inode) bool {
	sameRecord := a.Size == b.Size && a.Mtime == b.Mtime && a.Target == b.Target && a.Rdev == b.Rdev
	if !sameRecord || !v.SameAttributes(a, b) {
		return false
	}
	if a.Type != schema.TypeFile {
		return true
	}

	fingerprintOf := func(inode *schema.Inode) string {
		return v.Fingerprint(&File{In: v.Present, Attr: snapdiff.BasicAttributes(inode)})
	}
	if fingerprint := fingerprintOf(a); fingerprint != "" && fingerprint == fingerprintOf(b) {
		return true
	}
	return v.sameData(a, b)
}

// sameData compares two files of equal size as they are now, since a view has no data. It skips
// the holes that both have.
func (v *View) sameData(a, b *schema.Inode) bool {
	const chunkBytes = 1 << 20
	size := a.Size
	first := make([]byte, min(size, chunkBytes))
	second := make([]byte, len(first))

	for off := uint64(0); off < size; off += chunkBytes {
		pace.TurnstileFrom(v.ctx).Yield(v.ctx)
		off = min(v.nextData(a.Ino, off), v.nextData(b.Ino, off))
		if off >= size {
			break
		}

		length := min(size-off, chunkBytes)
		readable := v.ctx.Err() == nil && v.read(a.Ino, off, first[:length]) && v.read(b.Ino, off, second[:length])
		if !readable || !bytes.Equal(first[:length], second[:length]) {
			return false
		}
	}
	return true
}

// nextData returns the first offset from off on at which a file may have data.
func (v *View) nextData(ino schema.Ino, off uint64) uint64 {
	next := off
	err := filedata.Inspect(v.live, func(tx *txn.Tx, files *filedata.Files) error {
		if inode, status := tx.Newest(ino); status == nfsstatus.OK {
			if found, _, status := files.Seek(inode, off, false /* hole */); status == nfsstatus.OK {
				next = found
			}
		}
		return nil
	})
	if err != nil {
		return off
	}
	return next
}

// read fills buf from a file, and reports whether it could.
func (v *View) read(ino schema.Ino, off uint64, buf []byte) (ok bool) {
	err := filedata.Inspect(v.live, func(tx *txn.Tx, files *filedata.Files) error {
		if inode, status := tx.Newest(ino); status == nfsstatus.OK {
			count, _, status := files.Read(inode, off, buf)
			ok = status == nfsstatus.OK && count == len(buf) && files.Damage == nil
		}
		return nil
	})
	return ok && err == nil
}
