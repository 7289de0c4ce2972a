package dataset

import (
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// An export with schema.Export.MayShare is only an access rule for a path. While it has no files,
// its directory is a placeholder, which makes way for the one that a restore or a mirror brings.
// The export has no directory until that transfer ends, and is then bound to whatever is at its
// path.

// maxVacatedDirs limits the directories that one call of Vacate examines.
const maxVacatedDirs = 256

// mayShare reports whether an export with the given schema.Export.MayShare can do without a dataset
// now. A copy from another server fills each export by a transfer of its own.
func (dm *Manager) mayShare(allowed bool) bool {
	return allowed && !dm.tx.Switch.Predecessor.In(predecessor.Copying)
}

// separate gives the export at path a dataset of its own if it shares one, and if no snapshot is in
// the way. It returns the dataset at path, or the refusal of txn.Datasets.At.
func (dm *Manager) separate(path string) (*schema.Dataset, *cause.Error) {
	if dm.tx.Datasets.SharedAt(path) != nil {
		export, _ := dm.tx.Handles().Export(exportfs.ID(path))
		if dataset := dm.Split(export.Root, path); dataset != nil && dataset.Root == export.Root {
			return dataset, nil
		}
	}
	return dm.tx.Datasets.At(path)
}

// AwaitedTransfer returns the dataset whose transfer may still bring the missing directory of a new
// export, or nil if the export need not wait.
func (dm *Manager) AwaitedTransfer(spec *schema.ExportSpec) *schema.Dataset {
	if !dm.mayShare(spec.MayShare) {
		return nil
	}
	if _, missing := dm.resolvePath(spec.Path); missing == nil {
		return nil
	}

	for dir := range schema.Ancestors(spec.Path) {
		if outer := dm.tx.Datasets.Get(dm.tx.Base.Datasets.ByPath[dir]); outer != nil {
			if outer.Transfer == nil {
				return nil
			}
			return outer
		}
	}
	return nil
}

// Rebind gives the exports in a dataset that have lost their placeholders the directories that are
// at their paths now. It must run in the entry that ends a transfer, so that the clients of the
// enclosing export never see those unprotected. An export without a directory leaves the table, and
// the leader adds it again like a new one.
func (dm *Manager) Rebind(dataset *schema.Dataset) {
	isUnbound := func(export schema.Export) bool {
		if !exportfs.IsBelow(export.Path, dataset.Path) {
			return false
		}
		_, status := dm.tx.Newest(export.Root)
		return status == nfsstatus.ErrStale
	}
	if dm.tx.State.Version < clusterversion.SharedDatasets || !slices.ContainsFunc(dm.tx.Exports(), isUnbound) {
		return
	}

	var table []schema.Export
	for _, export := range dm.tx.Exports() {
		if isUnbound(export) {
			dir, missing := dm.resolvePath(export.Path)
			if missing != nil || dir.Type != schema.TypeDir {
				continue
			}
			export.Root = dir.Ino
			export.Since = dm.tx.Index
			export.SubtreeCheck = true
		}
		table = append(table, export)
	}
	dm.tx.PutExports(table)
	dm.Reshape()
}

// SharingBelow returns the path of an export that shares a dataset, and whose directory is dir or
// lies below it. It returns "" if there is none.
func (dm *Manager) SharingBelow(dir *schema.Inode) string {
	for _, export := range dm.tx.Exports() {
		if dm.tx.Datasets.SharedBy(&export) == nil {
			continue
		}
		root, status := dm.tx.Newest(export.Root)
		if status == nfsstatus.OK && dm.tree.CheckNotBelow(dir.Ino, root) == nfsstatus.ErrInval {
			return export.Path
		}
	}
	return ""
}

// placeholder is a directory that exists only for the sake of empty exports with MayShare.
type placeholder struct {
	parent schema.Ino
	entry  schema.DirEntry
}

// appendPlaceholders appends an entry of the directory parent and all that is below it, the deepest
// first. It returns false unless all of them are placeholders.
func (dm *Manager) appendPlaceholders(found *[]placeholder, parent schema.Ino, entry schema.DirEntry, depth int) bool {
	dir, status := dm.tx.Newest(entry.Ino)
	if status != nfsstatus.OK || dir.Type != schema.TypeDir || len(*found)+depth > maxVacatedDirs {
		return false
	}

	export, exported := dm.tx.Handles().Inner(dir.Ino)
	isOnlyRule := exported && dm.mayShare(export.MayShare)
	leadsToExport := !exported && dir.Entries > 0
	if !isOnlyRule && !leadsToExport {
		return false
	}
	if dm.tx.Datasets.Get(dir.Ino) != nil && (!exported || !dm.tx.Datasets.MayLeave(dir.Ino)) {
		return false
	}

	// The entries are collected first, because a listing cannot be nested in another.
	var children []schema.DirEntry
	complete, _ := dm.tree.ReadDir(dir, 0 /* cookie */, func(child schema.DirEntry) bool {
		children = append(children, child)
		return child.Type == schema.TypeDir && len(children) <= maxVacatedDirs
	})
	if !complete {
		return false
	}
	for _, child := range children {
		if !dm.appendPlaceholders(found, dir.Ino, child, depth+1) {
			return false
		}
	}

	*found = append(*found, placeholder{parent: parent, entry: entry})
	return true
}

// placeholdersIn returns the placeholders that a transfer from nothing into dir removes at its
// start. It returns false if dir has anything but those and nested datasets, which can stay.
func (dm *Manager) placeholdersIn(dir *schema.Inode) (found []placeholder, vacant bool) {
	var others []schema.DirEntry
	complete, _ := dm.tree.ReadDir(dir, 0 /* cookie */, func(entry schema.DirEntry) bool {
		if dm.tx.Datasets.Get(entry.Ino) != nil {
			return true
		}
		others = append(others, entry)
		return entry.Type == schema.TypeDir && len(others) <= maxVacatedDirs
	})
	if !complete {
		return nil, false
	}

	for _, entry := range others {
		if !dm.appendPlaceholders(&found, dir.Ino, entry, 0 /* depth */) {
			return nil, false
		}
	}
	return found, true
}

// Vacant reports whether dir has nothing but nested datasets and what Vacate removes.
func (dm *Manager) Vacant(dir *schema.Inode) bool {
	_, vacant := dm.placeholdersIn(dir)
	return vacant
}

// Vacate removes the placeholders from a directory that is Vacant.
func (dm *Manager) Vacate(dir *schema.Inode) {
	found, _ := dm.placeholdersIn(dir)
	dm.removePlaceholders(found)
}

// VacateName removes an entry of the directory parent if it is a placeholder, and reports whether
// it has done so.
func (dm *Manager) VacateName(parent schema.Ino, entry schema.DirEntry) bool {
	var found []placeholder
	if !dm.appendPlaceholders(&found, parent, entry, 0 /* depth */) {
		return false
	}
	dm.removePlaceholders(found)
	return true
}

// removePlaceholders deletes the directories and the datasets of some placeholders.
func (dm *Manager) removePlaceholders(doomed []placeholder) {
	for _, p := range doomed {
		if dm.tx.Datasets.Get(p.entry.Ino) != nil {
			dm.tx.Datasets.Changed[p.entry.Ino] = nil // nil stands for a deletion
		}
		if dir, status := dm.tree.Detach(p.parent, p.entry.Cookie, p.entry.Ino); status == nfsstatus.OK {
			dm.tree.Dispose(dir)
		}
	}
}

// Unfilled reports whether the directory at path is empty enough for a transfer from nothing.
func (cat *Catalog) Unfilled(path string) (vacant bool, err error) {
	err = cat.inspect(func(_ *txn.Tx, dm *Manager) error {
		dir, refusal := dm.resolvePath(path)
		if refusal != nil {
			return refusal
		}
		vacant = dm.Vacant(dir)
		return nil
	})
	return vacant, err
}

// GivesWay reports whether the dataset at path belongs to an empty export that makes way for a file
// of the same name in a transfer to the enclosing dataset.
func (cat *Catalog) GivesWay(path string) (givesWay bool, err error) {
	err = cat.inspect(func(_ *txn.Tx, dm *Manager) error {
		dir, refusal := dm.resolvePath(path)
		if refusal != nil {
			return refusal
		}
		givesWay = dm.appendPlaceholders(new([]placeholder), dir.Parent, schema.DirEntry{Ino: dir.Ino}, 0 /* depth */)
		return nil
	})
	return givesWay, err
}

// Sharing returns those of the given paths whose files would stay in the dataset of an enclosing
// export if they were exported with MayShare.
func (cat *Catalog) Sharing(paths []string) (sharing []string, err error) {
	for page := range slices.Chunk(paths, txn.ListPage) {
		err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
			for _, path := range page {
				dir, missing := dm.resolvePath(path)
				if missing == nil && dm.mayShare(true) && tx.Datasets.Get(dir.Ino) == nil {
					sharing = append(sharing, path)
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return sharing, nil
}
