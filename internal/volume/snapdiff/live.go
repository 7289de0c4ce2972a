package snapdiff

import (
	"holdfast/internal/base/cause"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// A replica without a leader cannot take a snapshot, so Send can also walk the current files. They
// are as good as a snapshot if each is unchanged when it is read. But unlike those of a snapshot,
// they may still be assigned to another dataset.

// liveTarget sees the current version of every record.
var liveTarget = &schema.Snapshot{Index: schema.LiveEra}

// checkUnchanged checks that an inode has not changed after an index.
func checkUnchanged(tx *txn.Tx, ino schema.Ino, index uint64) *cause.Error {
	inode, status := tx.Newest(ino)
	unchanged := status == nfsstatus.OK && inode.Change <= index

	// A change attribute can be slightly ahead of the log, so it does not count if no entry has
	// been applied since.
	if unchanged || tx.Base.State.Applied == index {
		return nil
	}
	return schema.Refuse(cause.Busy, "files have changed while they were read")
}

// liveInode returns the current version of an inode, or nil.
func (d *differ) liveInode(ino schema.Ino) *schema.Inode {
	d.refuse(checkUnchanged(d.tx, ino, d.liveIndex))
	inode, _ := d.tx.Newest(ino) // the caller reports a missing one
	return inode
}

// fileID returns the ID of an inode in the changes.
func (d *differ) fileID(inode *schema.Inode) schema.FileID {
	// Current files may still belong to different datasets, whose IDs can collide.
	if d.readsLiveFiles() && inode.Ino != d.dataset.Root {
		return schema.RootID + schema.FileID(inode.Ino)
	}
	return d.dataset.FileID(inode)
}

// walkPage returns the entries of a directory from a cookie on, without nested datasets. next is
// the cookie of the next page, or schema.EndCookie.
func (d *differ) walkPage(dir *schema.Inode, from uint64) (entries []schema.DirEntry, next uint64) {
	if !d.readsLiveFiles() {
		return d.tx.EntryPage(dir, from, schema.EndCookie, differPageRecords)
	}

	next = schema.EndCookie
	// The transaction keeps any error of the disk.
	_ = d.tx.Dirents.Scan(dir.Ino, from, next, func(cookie uint64, entry *schema.Dirent) bool {
		if len(entries) == differPageRecords {
			next = cookie
			return false
		}
		tombstone := entry.Ino == 0
		if !tombstone && d.tx.Datasets.Get(entry.Ino) == nil {
			entries = append(entries, schema.DirEntry{
				Name:   entry.Name,
				Ino:    entry.Ino,
				Type:   entry.Typ,
				Cookie: cookie,
			})
		}
		return true
	})
	return entries, next
}
