package txn

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// When an existing directory becomes a nested export, the handles of the enclosing export that
// point into it must stop working, or they would bypass its client list. If it shares the dataset
// of that export, a mirror's transfer or a restore can also move files out of it, which its own
// clients must then not follow. The subtree check covers both: it follows Inode.Parent from a file
// up to the nearest export. All other handles stay valid, so no other client notices the new
// export.
//
// Parent is exact for directories, and for files that never had a second name. The others may seem
// to lie elsewhere although a client has just found them in its export. Their handles record that
// (schema.Handle.Linked), so the check never denies access to a file that a lookup can reach.

// CheckSubtree returns ErrStale if inode, the file of a client's handle, has left the handle's
// export or has become part of a nested one.
func (tx *Tx) CheckSubtree(handle schema.Handle, inode *schema.Inode) nfsstatus.Status {
	if handle.Linked {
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
	return inode.Type != schema.TypeDir && tx.parentSteps < maxListingSteps && tx.Outside(export, inode)
}

// Outside reports whether an export checks subtrees, and inode is known not to lie in it.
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
		ino = inode.Parent.Real()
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
			break // The file has outlived the directory in which it last got a name.
		}
		ino = dir.Parent.Real()
		tx.parentSteps++
	}
	return other, false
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
