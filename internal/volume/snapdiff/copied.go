package snapdiff

import (
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// Target reads the current files of a dataset by their IDs, for a sender that has no snapshot in
// common with it. It sees the files without a name too.
type Target struct {
	Base *txn.Base
	Path string
}

func (t Target) inspect(fn func(in *receiver)) error {
	return filedata.Inspect(t.Base, func(tx *txn.Tx, files *filedata.Files) error {
		ds, r := tx.Datasets.At(t.Path)
		if r != nil {
			return r
		}
		fn(&receiver{tx: tx, files: files, ds: ds})
		return nil
	})
}

// idOf returns the ID of an inode, or 0 if there is none.
func (in *receiver) idOf(ino schema.Ino) schema.FileID {
	if n, errno := in.tx.Newest(ino); errno == nfsstatus.OK {
		return in.ds.FileID(n)
	}
	return 0
}

// File returns a file and the ID of its Inode.Parent. n is nil if there is no such file.
func (t Target) File(id schema.FileID) (n *schema.Inode, parent schema.FileID, err error) {
	err = t.inspect(func(in *receiver) {
		if n = in.resolve(id); n == nil || n.Remnant {
			n = nil
		} else if n.Type == schema.TypeDir {
			parent = in.idOf(n.Parent)
		}
	})
	return n, parent, err
}

// Lookup returns the file that has a name in a directory, and its ID. n is nil if there is none.
func (t Target) Lookup(dir schema.FileID, name string) (n *schema.Inode, id schema.FileID, err error) {
	err = t.inspect(func(in *receiver) {
		if dir := in.existing(dir, schema.TypeDir); dir != nil {
			if _, d, found, _ := in.tx.Dirents.Find(dir.Ino, name); found {
				n, _ = in.tx.Newest(d.Ino)
				if n != nil {
					id = in.ds.FileID(n)
				}
			}
		}
	})
	return n, id, err
}

// Entries calls fn for the entries of a directory, some at a time. fn may change the directory.
func (t Target) Entries(dir schema.FileID, fn func(page []schema.DirEntry) error) (err error) {
	for cookie, more := uint64(0), true; more && err == nil; {
		var page []schema.DirEntry
		err = t.inspect(func(in *receiver) {
			if dir := in.existing(dir, schema.TypeDir); dir != nil {
				in.tx.Dirents.Scan(dir.Ino, cookie, schema.EndCookie, func(at uint64, d *schema.Dirent) bool {
					cookie = at + 1
					if d.Ino != 0 {
						page = append(page, schema.DirEntry{Name: d.Name, Ino: d.Ino, Type: d.Typ})
					}
					return len(page) < MaxBatchChanges
				})
			}
		})
		more = len(page) == MaxBatchChanges
		if err == nil {
			err = fn(page)
		}
	}
	return err
}

// Read fills buf from a file, with zeros beyond its end. ok is false if some of it is unreadable.
func (t Target) Read(id schema.FileID, off uint64, buf []byte) (ok bool, err error) {
	err = t.inspect(func(in *receiver) {
		if n := in.existing(id, schema.TypeFile); n != nil {
			count, _, errno := in.files.Read(n, off, buf)
			clear(buf[count:])
			ok = errno == nfsstatus.OK && in.files.Damage == nil
		}
	})
	return ok, err
}

// HasData reports whether [off, end) of a file may be more than a hole.
func (t Target) HasData(id schema.FileID, off, end uint64) (has bool, err error) {
	err = t.inspect(func(in *receiver) {
		if n := in.existing(id, schema.TypeFile); n != nil && off < n.Size {
			at, eof, errno := in.files.Seek(n, off, false)
			has = errno != nfsstatus.OK || (!eof && at < end)
		}
	})
	return has, err
}
