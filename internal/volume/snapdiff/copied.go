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

// inspect calls fn with a read-only receiver for the dataset.
func (t Target) inspect(fn func(in *receiver)) error {
	return filedata.Inspect(t.Base, func(tx *txn.Tx, files *filedata.Files) error {
		dataset, refusal := tx.Datasets.At(t.Path)
		if refusal != nil {
			return refusal
		}
		fn(&receiver{tx: tx, files: files, dataset: dataset})
		return nil
	})
}

// idOf returns the FileID of an inode, or 0 if the inode does not exist.
func (in *receiver) idOf(ino schema.Ino) schema.FileID {
	if inode, status := in.tx.Newest(ino); status == nfsstatus.OK {
		return in.dataset.FileID(inode)
	}
	return 0
}

// File returns a file and, if it is a directory, the ID of its parent. inode is nil if there is no
// such file.
func (t Target) File(id schema.FileID) (inode *schema.Inode, parent schema.FileID, err error) {
	err = t.inspect(func(in *receiver) {
		file := in.resolve(id)
		if file == nil || file.Remnant {
			return
		}

		inode = file
		if inode.Type == schema.TypeDir {
			parent = in.idOf(inode.Parent)
		}
	})
	return inode, parent, err
}

// Lookup returns the file that has a name in a directory, and its ID. inode is nil if there is
// none.
func (t Target) Lookup(dir schema.FileID, name string) (inode *schema.Inode, id schema.FileID, err error) {
	err = t.inspect(func(in *receiver) {
		parent := in.existing(dir, schema.TypeDir)
		if parent == nil {
			return
		}
		// Errors of the disk are returned by inspect.
		_, entry, found, _ := in.tx.Dirents.Find(parent.Ino, name)
		if !found {
			return
		}

		inode, _ = in.tx.Newest(entry.Ino)
		if inode != nil {
			id = in.dataset.FileID(inode)
		}
	})
	return inode, id, err
}

// Entries calls fn for the entries of a directory, some at a time. fn may change the directory.
func (t Target) Entries(dir schema.FileID, fn func(page []schema.DirEntry) error) error {
	var next uint64
	for {
		var page []schema.DirEntry
		err := t.inspect(func(in *receiver) {
			inode := in.existing(dir, schema.TypeDir)
			if inode == nil {
				return
			}
			// The transaction keeps any error of the disk.
			_ = in.tx.Dirents.Scan(inode.Ino, next, schema.EndCookie, func(cookie uint64, entry *schema.Dirent) bool {
				next = cookie + 1
				if entry.Ino != 0 { // not a tombstone
					page = append(page, schema.DirEntry{Name: entry.Name, Ino: entry.Ino, Type: entry.Typ})
				}
				return len(page) < MaxBatchChanges
			})
		})
		if err != nil {
			return err
		}

		if err := fn(page); err != nil {
			return err
		}
		if len(page) < MaxBatchChanges {
			return nil
		}
	}
}

// Read fills buf from a file, with zeros beyond its end. ok is false if some of it is unreadable.
func (t Target) Read(id schema.FileID, off uint64, buf []byte) (ok bool, err error) {
	err = t.inspect(func(in *receiver) {
		if inode := in.existing(id, schema.TypeFile); inode != nil {
			count, _, status := in.files.Read(inode, off, buf)
			clear(buf[count:])
			ok = status == nfsstatus.OK && in.files.Damage == nil
		}
	})
	return ok, err
}

// HasData reports whether [off, end) of a file may be more than a hole.
func (t Target) HasData(id schema.FileID, off, end uint64) (has bool, err error) {
	err = t.inspect(func(in *receiver) {
		if inode := in.existing(id, schema.TypeFile); inode != nil && off < inode.Size {
			dataStart, eof, status := in.files.Seek(inode, off, false /* hole */)
			found := !eof && dataStart < end
			// After a failed seek, the range is not known to be a hole.
			has = found || status != nfsstatus.OK
		}
	})
	return has, err
}
