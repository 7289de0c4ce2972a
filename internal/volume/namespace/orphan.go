package namespace

import (
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// dropLink drops one link from inode, and frees inode if that was the last link and inode is not
// open.
func (t *Tree) dropLink(inode *schema.Inode) {
	updated := *inode
	updated.Nlink--
	if updated.Type == schema.TypeDir {
		// A directory has only one name, and its "." goes with it.
		updated.Nlink = 0
	}
	t.tx.Touch(&updated)

	if updated.Nlink == 0 {
		t.Dispose(&updated)
	}
}

// Dispose frees an inode that has no name, unless a client may have it open. Such a file is listed
// as an orphan, which ReleaseOrphan frees later.
func (t *Tree) Dispose(inode *schema.Inode) {
	if inode.Type != schema.TypeDir && t.inUse(inode) {
		t.tx.Orphans[inode.Ino] = true
		t.tx.MarkOrphan(inode)
	} else {
		t.free(inode)
	}
}

// inUse reports whether a client has, or may have, a file open.
func (t *Tree) inUse(inode *schema.Inode) bool {
	if t.tx.Clients.InUse(inode.Ino) || t.tx.Switch.Predecessor.MayBeOpen(inode) {
		return true
	}
	// The files of a destroyed dataset would otherwise all become orphans, which no client needs.
	datasetDestroyed := t.tx.Internal && t.tx.Datasets.Get(inode.Dataset) == nil
	if datasetDestroyed {
		return false
	}
	return inode.Type == schema.TypeFile && t.tx.Clients.Retains(inode.Ino)
}

// free drops an inode that has no name. If snapshots may need its old versions, or other files may
// share its blocks, an emptied record stays behind as a remnant.
func (t *Tree) free(inode *schema.Inode) {
	freed := *inode
	t.tx.DropXattrs(&freed)
	if freed.Type == schema.TypeFile {
		t.files.Resize(&freed, 0)
	}

	hasSnapshots := t.tx.Datasets.Get(freed.Dataset).LatestSnapshotIndex() != 0
	mayBeNeeded := freed.Versioned() || hasSnapshots
	if !mayBeNeeded {
		t.tx.Erase(freed.Ino)
		return
	}

	freed.Remnant = true
	freed.Nlink = 0
	freed.Size = 0
	freed.Target = ""
	freed.ACL = ""
	freed.DefaultACL = ""
	// A mapped file may have extents left for a job to drop, which count as used until then.
	if !freed.Mapped {
		freed.Used = 0
	}

	// Revise keeps the last version if a snapshot sees it. ChangeQuietly then erases the remnant if
	// nothing turns out to need it.
	t.tx.Revise(&freed)
	t.tx.ChangeQuietly(&freed)
}

// ReleaseOrphan frees an unlinked inode unless a client still has it open. An RPC program, such as
// NFSv4, calls it after closing the file.
func (t *Tree) ReleaseOrphan(ino schema.Ino) {
	if postponed := t.releaseOrphan(ino); postponed {
		t.tx.Jobs.Add(schema.JobKey{Kind: schema.JobOrphans})
	}
}

// releaseOrphan is like ReleaseOrphan, and reports whether a later entry must try again.
func (t *Tree) releaseOrphan(ino schema.Ino) (postponed bool) {
	if t.tx.CheckWritable() != nfsstatus.OK {
		return false
	}

	inode, status := t.tx.Newest(ino)
	if status != nfsstatus.OK || inode.Nlink > 0 {
		return false
	}
	if t.isLoose(inode) || t.inUse(inode) {
		return false
	}

	// One log entry can close all the files of a client. Once it has done as much work as an entry
	// may, or has copied as much as the disks allow, a background job frees the remaining orphans.
	if t.tx.Overloaded() || t.tx.Space.AdmitFreeing(inode) != nfsstatus.OK {
		return true
	}

	t.tx.Orphans[ino] = false
	t.free(inode)
	return false
}

// ReleaseOrphans does a step of JobOrphans. It releases up to budget orphans from position on,
// advances position, and reports whether it has reached the last orphan. lacksSpace means that the
// step has ended early because the disks have no room for now.
func (t *Tree) ReleaseOrphans(position *txn.JobPosition, budget int) (done, lacksSpace bool) {
	inos := t.tx.Jobs.Page(schema.PrefixOrphan, position, budget)
	for _, ino := range inos {
		if t.tx.Overloaded() || t.releaseOrphan(ino) {
			// Page has moved the position beyond the whole page, but the next step must start here.
			position.Ino = ino
			return false, !t.tx.Overloaded()
		}
	}
	return len(inos) < budget, false
}

// Orphans returns the inodes that have no name left but are held open, in order.
func (t *Tree) Orphans() []schema.Ino {
	var inos []schema.Ino
	err := t.tx.Store.Scan([]byte{schema.PrefixOrphan}, []byte{schema.PrefixOrphan + 1}, func(key, _ []byte) bool {
		ino := schema.InoOfKey(key)
		if _, changed := t.tx.Orphans[ino]; !changed {
			inos = append(inos, ino)
		}
		return true
	})
	if err != nil {
		// The transaction keeps the error.
		_ = t.tx.Fail("list orphans", err)
	}

	// The changes of this transaction are not in the store yet.
	for ino, orphan := range t.tx.Orphans {
		if orphan {
			inos = append(inos, ino)
		}
	}
	slices.Sort(inos)
	return inos
}

// isLoose reports whether inode is queued under schema.LooseKey. Such an inode has no name, and a
// job will free it unless a rollback, clone or stream of changes gives it one first.
func (t *Tree) isLoose(inode *schema.Inode) bool {
	return t.tx.Records.Get(schema.LooseKey(inode.Dataset, inode.Ino).Encode()) != nil
}

// Detach removes the entry at cookie from dir, without changing the times of the directory. ino
// must be the inode that the entry names, and Detach returns its new version. If the inode has no
// other name, the caller must free it or queue it under schema.LooseKey.
func (t *Tree) Detach(dir schema.Ino, cookie uint64, ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	parent, status := t.tx.Newest(dir)
	if status != nfsstatus.OK {
		return nil, status
	}
	inode, status := t.tx.Newest(ino)
	if status != nfsstatus.OK {
		return nil, status
	}
	if status := t.tx.Dirents.Remove(dir, cookie); status != nfsstatus.OK {
		return nil, status
	}

	parent = new(*parent)
	inode = new(*inode)
	parent.Entries--
	if inode.Type == schema.TypeDir {
		parent.Nlink--
		// A directory without a name is marked by a Parent of 0, not by its link count.
		inode.Parent = 0
	} else {
		inode.Nlink--
	}

	t.tx.Revise(parent)
	t.tx.Revise(inode)
	return inode, nfsstatus.OK
}
