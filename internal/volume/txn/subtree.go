package txn

import (
	"cmp"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// When an existing directory becomes a nested export, the handles of the enclosing export that
// point into it must stop working, or they would bypass its client list. If it shares the dataset
// of that export, a mirror's transfer or a restore can also move files out of it, which its own
// clients must then not follow. The subtree check covers both: it follows Inode.Parent from a file
// up to the nearest export. All other handles stay valid, except those that it cannot check; see
// schema.Handle.Unchecked.
//
// Parent is exact for directories, and for files that never had a second name. For the others it
// may lead to another export or to a removed directory, and clients can bring that about at will.
// Such files are therefore marked with Inode.ExportRoot, where the check starts instead. A file is
// marked when it gets a second name. Those that had one before their directory was exported, or
// moved to another export, are marked by JobMark. Until that job has read their directories, their
// old handles may go on working.
//
// A file with names in several exports is marked with one of them. The handles that the clients of
// the others get record that (schema.Handle.Linked), so the check never denies access to a file
// that a lookup can reach.

// CheckSubtree returns ErrStale if inode, the file of a client's handle, has left the handle's
// export or has become part of a nested one.
func (tx *Tx) CheckSubtree(handle schema.Handle, inode *schema.Inode) nfsstatus.Status {
	if handle.Unchecked() && inode.Type != schema.TypeDir {
		return nfsstatus.OK
	}
	if tx.Outside(handle.Export, inode) {
		return nfsstatus.ErrStale
	}
	return tx.Status() // A failed read must not pass for a missing parent.
}

// maxListingSteps bounds the steps to a parent that a request spends on the handles which it gives
// out. One listing of a very deep directory could otherwise hold up the volume.
const maxListingSteps = 1 << 16

// Linked returns schema.Handle.Linked for a file that a client has found in an export. If that
// takes too long it returns false, which at worst makes the client look the file up once more.
func (tx *Tx) Linked(export uint32, inode *schema.Inode) bool {
	if inode.Type == schema.TypeDir || inode.Ino.IsVirtual() {
		return false
	}
	return tx.parentSteps < maxListingSteps && tx.Outside(export, inode)
}

// Outside reports whether an export checks subtrees, and inode does not lie in it.
func (tx *Tx) Outside(export uint32, inode *schema.Inode) bool {
	_, outside := tx.otherExport(export, inode)
	return outside
}

// otherExport implements Outside. It also returns the nested export that inode lies in instead, if
// any. A file in a snapshot lies where it did when the snapshot was taken.
func (tx *Tx) otherExport(export uint32, inode *schema.Inode) (other schema.Export, outside bool) {
	handles := tx.Handles()
	if !handles.ChecksSubtree(export) {
		return other, false
	}
	own, _ := handles.Export(export)

	// A read need not start over because a directory above its file has changed.
	watched := tx.yielder.files
	defer func() { tx.yielder.files = watched }()

	var snapshot *schema.Snapshot
	if inode.Ino.IsVirtual() {
		snapshot = inode.View.Snapshot // nil for a SnapshotDir, which lies where its directory does
	}
	ino := inode.Ino.Real()
	if inode.Type != schema.TypeDir {
		ino = cmp.Or(inode.ExportRoot, inode.Parent.Real())
	}

	// The limit bounds the work that a client can cause. No path of PATH_MAX bytes is that deep.
	for range schema.MaxRenameDepth {
		if ino == own.Root {
			return other, false
		}
		if inner, ok := handles.Inner(ino); ok || ino == schema.RootIno {
			return inner, true
		}

		if ino == inode.Dataset {
			snapshot = nil // The directories further up are not in the snapshot.
		}
		dir := tx.directoryIn(inode.Dataset, ino, snapshot)
		if dir == nil {
			// If the file has no mark, it has been in no nested export since it lost its Parent.
			return other, inode.ExportRoot != 0
		}
		ino = dir.Parent.Real()
		tx.parentSteps++
	}
	return other, true
}

// directoryIn returns a directory as a snapshot of dataset has it, or, without a snapshot, as
// clients see it now. It returns nil if there is none.
func (tx *Tx) directoryIn(dataset, ino schema.Ino, snapshot *schema.Snapshot) *schema.Inode {
	if snapshot != nil {
		return tx.VersionOf(dataset, ino, snapshot)
	}
	dir, _ := tx.Inode(ino, 0 /* any generation */) // The Tx keeps any error of the disk.
	return dir
}

// exportRootOf returns the Inode.ExportRoot for the files in dir, which is 0 if their export does
// not check subtrees. If the export cannot be told, it returns dir itself.
func (tx *Tx) exportRootOf(dir schema.Ino) schema.Ino {
	handles := tx.Handles()
	ino := dir
	for range schema.MaxRenameDepth {
		if _, checked := handles.CheckedRoot(ino); checked {
			return ino
		}
		if _, nested := handles.Inner(ino); nested || ino == schema.RootIno {
			return 0
		}

		inode, status := tx.Newest(ino)
		if status != nfsstatus.OK || inode.Parent == 0 {
			break // A transfer has yet to give the directory a name.
		}
		ino = inode.Parent
	}
	return dir
}

// SetParent records that inode, an unpublished copy, has got a name in dir. Its Nlink must include
// that name.
func (tx *Tx) SetParent(inode, dir *schema.Inode) {
	former := inode.Parent
	inode.Parent = dir.Ino

	// A client leaves a mark in place, because the file may still be open in that export.
	becomesExact := inode.Nlink <= 1 && (inode.ExportRoot == 0 || tx.Internal)
	switch {
	case inode.Type == schema.TypeDir:
		tx.markMovedDirectory(inode, former)
	case becomesExact || !tx.Handles().ChecksAnySubtree():
		inode.ExportRoot = 0
	default:
		inode.ExportRoot = tx.markForNewName(inode.ExportRoot, dir.Ino)
	}
}

// markMovedDirectory queues dir for JobMark if its move from the directory former calls for that.
func (tx *Tx) markMovedDirectory(dir *schema.Inode, former schema.Ino) {
	if dir.Entries == 0 || !tx.Handles().ChecksAnySubtree() {
		return
	}

	// Only a transfer or a restore can take a directory to another export.
	if tx.Internal && former != dir.Parent {
		if former == 0 || tx.exportRootOf(former) != tx.exportRootOf(dir.Parent) {
			tx.queueMarking(dir.Ino)
			return
		}
	}

	// It must not escape a running job by a new name that the job has already passed. If it is
	// queued already, starting over would let a client hold up the job.
	if !tx.Jobs.Has(schema.JobMark, 0 /* dataset */) || tx.Records.Get(markingKey(dir.Ino).Encode()) != nil {
		return
	}
	if _, nested := tx.Handles().Inner(tx.exportRootOf(dir.Parent)); nested {
		tx.Jobs.Put(markingKey(dir.Ino), JobPosition{})
	}
}

// markForNewName returns the Inode.ExportRoot of a file that has had several names, and gets one in
// dir.
func (tx *Tx) markForNewName(mark, dir schema.Ino) schema.Ino {
	root := tx.exportRootOf(dir)
	if tx.Internal {
		return root // A transfer or a restore may have taken the file out of its export.
	}

	markedPath, marked := tx.Handles().CheckedRoot(mark)
	path, _ := tx.Handles().CheckedRoot(root)

	// The mark stays, or the clients of one export could make files stale that are open in another.
	// But that of an enclosing export may only be one that JobMark has not replaced yet.
	if marked && (path == "" || !exportfs.IsBelow(path, markedPath)) {
		return mark
	}
	return root
}

// MarkOrphan marks a file that has lost its last name but stays open, because its directory can now
// be removed.
func (tx *Tx) MarkOrphan(inode *schema.Inode) {
	if inode.ExportRoot != 0 || !tx.Handles().ChecksAnySubtree() {
		return
	}
	root := tx.exportRootOf(inode.Parent)
	if _, known := tx.Handles().CheckedRoot(root); known {
		tx.mark(inode, root)
	}
}

// MarkEntries does a step of JobMark for some entries of dir. It changes only the files that have
// or had several names.
func (tx *Tx) MarkEntries(dir *schema.Inode, entries []schema.DirEntry) {
	root := tx.exportRootOf(dir.Ino)
	for _, entry := range entries {
		inode, status := tx.Newest(entry.Ino)
		if status != nfsstatus.OK {
			continue // The Tx keeps any error of the disk.
		}

		if inode.Type == schema.TypeDir {
			if _, nested := tx.Handles().Inner(inode.Ino); !nested && inode.Entries > 0 {
				tx.Jobs.Put(markingKey(inode.Ino), JobPosition{})
			}
			continue
		}

		exact := inode.Nlink == 1 && inode.Parent == dir.Ino && inode.ExportRoot == 0
		if !exact && inode.ExportRoot != root {
			tx.mark(inode, root)
		}
	}
}

func (tx *Tx) mark(inode *schema.Inode, root schema.Ino) {
	marked := *inode
	marked.ExportRoot = root
	tx.ChangeQuietly(&marked)
}

// markChangedSubtrees has the files of those exports marked whose check begins or ends with a new
// table.
func (tx *Tx) markChangedSubtrees(next *schema.Handles, table []schema.Export) {
	queueMissing := func(exports []schema.Export, other *schema.Handles) {
		for i := range exports {
			export := &exports[i]
			if !export.SubtreeCheck {
				continue
			}
			if same, _ := other.Export(export.ID); !same.SubtreeCheck || same.Root != export.Root {
				tx.queueMarking(export.Root)
			}
		}
	}
	queueMissing(table, tx.Handles())
	queueMissing(tx.Exports(), next)
}

func markingKey(dir schema.Ino) schema.JobKey { return schema.JobKey{Kind: schema.QueueMark, ID: dir} }

func (tx *Tx) queueMarking(dir schema.Ino) {
	tx.Jobs.Put(markingKey(dir), JobPosition{})
	tx.Jobs.Add(schema.JobKey{Kind: schema.JobMark})
}
