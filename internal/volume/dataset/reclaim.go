package dataset

import (
	"bytes"
	"path"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Reclaim continues the deletion of the snapshot whose index is era. The previous snapshot takes
// over the versions that it sees too, and the others are freed. root identifies the dataset. If the
// budget runs out, position says where the next step continues.
func (w *Worker) Reclaim(root schema.Ino, era uint64, position *txn.JobPosition) (done bool) {
	previous := w.tx.Datasets.Get(root).SnapshotIndexBefore(era)
	for {
		changed := w.tx.ChangedPage(root, era, position.Ino, max(w.Budget/2, 1))
		if len(changed) == 0 {
			break
		}

		for _, ino := range changed {
			// The rest of the position is valid only for the inode at which the last step stopped.
			if ino != position.Ino {
				*position = txn.JobPosition{Ino: ino}
			}
			if !w.reclaimInode(root, era, previous, position) {
				return false
			}
			*position = txn.JobPosition{Ino: ino + 1}
			if !w.spend(1) {
				return false
			}
		}
	}

	// The versions that no other snapshot saw are all freed now, so their bytes are taken off the
	// total that the dataset's snapshots hold.
	left := heldKey(root, era, seenByNone)
	all := schema.CounterKey{Dataset: root, Kind: schema.CountAllHeld}
	w.tx.Space.Counters[all] = w.tx.Space.Counter(all).Minus(w.tx.Space.Counter(left))
	w.tx.Space.Counters[left] = exportfs.Usage{}

	// The snapshot may have kept the dataset from being split or merged, so Reshape tries again.
	// The job is deleted first, because no files can leave a dataset that has a JobReclaim.
	w.tx.Records.Delete(schema.JobKey{Kind: schema.JobReclaim, Dataset: root, N: era}.Encode())
	if dataset := w.tx.Datasets.Get(root); dataset != nil && dataset.Problem.Exists() {
		w.datasets.Reshape()
	}
	return true
}

// reclaimInode frees the versions that the inode position.Ino has in the deleted snapshot's era, or
// passes them to the snapshot previous, which is 0 if there is none. It reports whether it has
// finished.
func (w *Worker) reclaimInode(root schema.Ino, era, previous uint64, position *txn.JobPosition) (done bool) {
	done = true
	inode, status := w.tx.Record(position.Ino)
	hasVersions := status == nfsstatus.OK && inode.Dataset == root && inode.Versioned()
	if hasVersions {
		mapper := w.files.Mapper(new(*inode))
		mapper.Budget = max(w.Budget, 1)
		done = w.reclaimVersions(&mapper, era, previous, position)
		w.Budget = mapper.Budget
		mapper.End()
		w.tx.ChangeQuietly(mapper.Inode)
	}

	// The inode now counts as changed after the previous snapshot, unless it was a remnant that has
	// gone with its last version.
	_, status = w.tx.Record(position.Ino)
	remains := status == nfsstatus.OK
	if previous != 0 {
		key := schema.ChangedKey(root, previous, position.Ino)
		if remains {
			w.tx.Records.Set(key, schema.Present)
		} else {
			w.tx.Records.Delete(key)
		}
	}
	if done {
		w.tx.Records.Delete(schema.ChangedKey(root, era, position.Ino))
	}
	return done
}

// storedVersion is a copy of the record of a version.
type storedVersion struct {
	key  schema.VersionKey
	born uint64
	body []byte
}

// versionPage returns up to limit versions that an inode has in an era, from position on. last
// reports that there are no others.
func (w *Worker) versionPage(era uint64, position *txn.JobPosition, limit int) (page []storedVersion, last bool) {
	first := schema.VersionKey{Ino: position.Ino, Era: era, Kind: schema.VersionKind(position.Kind), N: position.N}
	end := schema.VersionKey{Ino: position.Ino, Era: era + 1}

	last = true
	w.tx.ScanVersions(first, end, func(key schema.VersionKey, born uint64, body []byte) bool {
		if len(page) >= limit {
			last = false
			return false
		}
		page = append(page, storedVersion{key: key, born: born, body: bytes.Clone(body)})
		return true
	})
	return page, last
}

// reclaimVersions frees the versions of an inode in an era, or moves them to the
// snapshot previous if they already existed when previous was taken. previous is 0 if there is no
// older snapshot. The inode is position.Ino, and position advances with the work. reclaimVersions
// reports whether the mapper's budget was enough for all of them.
func (w *Worker) reclaimVersions(
	mapper *filedata.Mapper, era, previous uint64, position *txn.JobPosition,
) (done bool) {
	page, last := w.versionPage(era, position, mapper.Budget)
	for _, version := range page {
		position.Kind = uint64(version.key.Kind)
		position.N = version.key.N
		if mapper.Budget <= 0 {
			return false
		}

		w.tx.Records.Delete(version.key.Encode())
		seenByPrevious := previous != 0 && version.born <= previous
		switch {
		case seenByPrevious:
			version.key.Era = previous
			header := schema.AppendUvarints(nil, version.born)
			w.tx.Records.Set(version.key.Encode(), append(header, version.body...))
			// A large record costs more, because it takes its space twice until a compaction.
			mapper.Budget -= 1 + len(version.body)/(2*content.BlockBytes)
		case version.key.Kind != schema.VersionExtent:
			// An old inode or directory entry has no blocks, so only its record is freed.
			w.tx.State.Used -= schema.VersionCost(version.body)
			mapper.Budget--
		default:
			if freed := w.freeExtent(mapper, version); !freed {
				return false
			}
		}
	}
	return last
}

// freeExtent releases the blocks of an extent whose record has been deleted. If the budget allows
// only for some, it writes a record for the rest and returns false.
func (w *Worker) freeExtent(mapper *filedata.Mapper, version storedVersion) (done bool) {
	extent, ok := w.files.DecodeExtent(version.key, version.born, version.body)
	if !ok {
		return false
	}

	part := mapper.SpendOn(extent, filedata.Free)
	mapper.Release(part)
	if part.End < extent.End {
		rest := extent.Clip(part.End, extent.End)
		header := schema.AppendUvarints(nil, version.born)
		w.tx.Records.Set(version.key.Encode(), rest.AppendBody(header))
		return false
	}

	w.tx.State.Used -= extent.Cost()
	return true
}

// Sweep frees the inode key.ID, which a transfer or a deletion has left without a name. A directory
// is emptied first, starting at cookie. Sweep reports whether the inode is finished.
func (w *Worker) Sweep(key schema.JobKey, cookie *uint64) (done bool) {
	inode, status := w.tx.Newest(key.ID)
	if status != nfsstatus.OK || !inode.Nameless() {
		return true
	}

	if inode.Type == schema.TypeDir {
		page, done := w.nextEntries(inode.Ino, cookie)
		for _, entry := range page {
			if w.tx.Overloaded() {
				// nextEntries has moved the cookie beyond the whole page, but the next step must
				// start here.
				*cookie = entry.Cookie
				return false
			}
			w.sweepEntry(key.Dataset, inode.Ino, entry)
		}

		// Removing the entries has replaced the directory's inode, so it is read again.
		inode, status = w.tx.Newest(key.ID)
		if status != nfsstatus.OK || !done {
			return false
		}
		// A client that still has the directory's handle may have added entries meanwhile.
		if inode.Entries > 0 {
			*cookie = 0
			return false
		}
	}

	w.tree.Dispose(inode)
	return true
}

// sweepEntry removes an entry from a nameless directory of the dataset root. If the entry was the
// inode's last name, a file is disposed of at once, and a directory is queued for a sweep of its
// own.
func (w *Worker) sweepEntry(root, dir schema.Ino, entry schema.DirEntry) {
	child, status := w.tree.Detach(dir, entry.Cookie, entry.Ino)
	if status != nfsstatus.OK || !child.Nameless() {
		return
	}

	if child.Type == schema.TypeDir {
		w.tx.Jobs.Put(schema.LooseKey(root, child.Ino), txn.JobPosition{})
	} else {
		w.tree.Dispose(child)
	}
}

// Destroy deletes a directory with all its files, datasets and snapshots. With cmd.Prepare, it only
// keeps the dataset from being merged into an enclosing export when its own export is removed.
func (dm *Manager) Destroy(cmd *Destroy) *cause.Error {
	target := cmd.Path
	if cmd.Prepare {
		dataset, refusal := dm.separate(target)
		if refusal == nil {
			dm.tx.Datasets.Edit(dataset).Detached = true
		} else if outer := dm.tx.Datasets.SharedAt(target); outer != nil {
			return schema.Refuse(cause.Conflict, "the files of %s are part of %s and of its snapshots: "+
				"delete them on a client, and then remove the export without --delete-data", target, outer.Path)
		}
		return refusal
	}

	inode, refusal := dm.resolvePath(target)
	switch {
	case refusal != nil:
		return refusal
	case inode.Type != schema.TypeDir || inode.Ino == schema.RootIno:
		return schema.Refuse(cause.Invalid, "only a directory below / can be deleted, and %s is none", target)
	}

	inside := func(other string) bool { return other == target || exportfs.IsBelow(other, target) }
	for _, export := range dm.tx.Exports() {
		if inside(export.Path) {
			return schema.Refuse(cause.Conflict, "%s is exported: remove that export first", export.Path)
		}
	}

	dir, status := dm.tx.Newest(inode.Parent)
	if status != nfsstatus.OK {
		return schema.Refuse(cause.NotFound, "%s has no parent", target)
	}
	if refusal := dm.checkChangeable(dir); refusal != nil {
		return refusal
	}

	// All snapshots are checked before any is deleted, so that a refusal changes nothing.
	doomed := dm.tx.Datasets.Where(func(dataset *schema.Dataset) bool { return inside(dataset.Path) })
	for _, dataset := range doomed {
		for _, snapshot := range dataset.Snapshots {
			if refusal := dm.checkDeletable(dataset, snapshot); refusal != nil {
				return refusal
			}
		}
	}

	for _, dataset := range doomed {
		for _, snapshot := range dataset.Snapshots {
			dm.startReclaim(dataset, snapshot, 0 /* previous */)
		}
		dm.tx.Datasets.Changed[dataset.Root] = nil // nil stands for a deletion
		// An unfinished transfer may have left loose inodes.
		dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: dataset.Root})
	}

	// The directory only loses its name here. A job frees what is in it.
	cookie, _, _, _ := dm.tx.Dirents.Find(dir.Ino, path.Base(target))
	if _, status := dm.tree.Detach(dir.Ino, cookie, inode.Ino); status == nfsstatus.OK {
		dir, _ = dm.tx.Newest(dir.Ino)
		dm.tree.TouchDir(new(*dir))
		dm.tx.Jobs.Put(schema.LooseKey(dir.Dataset, inode.Ino), txn.JobPosition{})
		dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: dir.Dataset})
	}
	return nil
}
