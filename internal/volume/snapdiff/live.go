package snapdiff

import (
	"cmp"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// A replica without a leader cannot take a snapshot, so Send can also walk the current files. They
// are as good as a snapshot if each is unchanged when it is read. But unlike those of a snapshot,
// they may still be assigned to another dataset.

// liveTarget sees the current version of every record.
var liveTarget = &schema.Snapshot{Index: schema.LiveEpoch}

// checkUnchanged checks that an inode has not changed after an index.
func checkUnchanged(tx *txn.Tx, ino schema.Ino, index uint64) *cause.Error {
	// A change attribute can be slightly ahead of the log.
	if n, errno := tx.Newest(ino); tx.Base.State.Applied == index || (errno == nfsstatus.OK && n.Change <= index) {
		return nil
	}
	return schema.Refuse(cause.Busy, "files have changed while they were read")
}

// liveInode returns the current version of an inode, or nil.
func (d *differ) liveInode(ino schema.Ino) *schema.Inode {
	d.refused = cmp.Or(d.refused, checkUnchanged(d.tx, ino, d.live))
	n, _ := d.tx.Newest(ino) // the caller reports a missing one
	return n
}

// fileID returns the ID of an inode in the changes.
func (d *differ) fileID(n *schema.Inode) schema.FileID {
	if d.live != 0 && n.Ino != d.ds.Root { // the IDs of different datasets can collide
		return schema.RootID + schema.FileID(n.Ino)
	}
	return d.ds.FileID(n)
}

// walkPage returns the next entries of a directory, without nested datasets.
func (d *differ) walkPage(dir *schema.Inode, from uint64) (entries []schema.DirEntry, next uint64) {
	if d.live == 0 {
		return d.tx.EntryPage(dir, from, schema.EndCookie, differPage)
	}
	next = schema.EndCookie
	d.tx.Dirents.Scan(dir.Ino, from, next, func(cookie uint64, e *schema.Dirent) bool {
		if len(entries) == differPage {
			next = cookie
		} else if e.Ino != 0 && d.tx.Datasets.Get(e.Ino) == nil {
			entries = append(entries, schema.DirEntry{Name: e.Name, Ino: e.Ino, Type: e.Typ, Cookie: cookie})
		}
		return next == schema.EndCookie
	})
	return entries, next
}
