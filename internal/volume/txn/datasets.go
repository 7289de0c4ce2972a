package txn

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Datasets is the part of a Tx that has the records of datasets, and knows which files may
// belong to which.
type Datasets struct {
	tx      *Tx
	Changed map[schema.Ino]*schema.Dataset // nil: gone
}

// datasetTable holds the published datasets of a volume.
type datasetTable struct {
	ByRoot map[schema.Ino]*schema.Dataset
	ByPath map[string]schema.Ino
	// pinned caches PinnedByExport, or is nil. Only Apply uses it.
	pinned map[schema.Ino]bool
}

func newDatasets() datasetTable {
	return datasetTable{ByRoot: map[schema.Ino]*schema.Dataset{}, ByPath: map[string]schema.Ino{}}
}

// load fills an empty table from the store.
func (all *datasetTable) load(records store.Reader) error {
	if err := all.loadDatasets(records); err != nil {
		return err
	}
	return all.loadSnapshots(records)
}

// loadDatasets reads the datasets without their snapshots.
func (all *datasetTable) loadDatasets(records store.Reader) error {
	const keyBytes = 1 + 8 // the prefix and the root

	var corrupt error
	err := records.Scan([]byte{schema.PrefixDataset}, []byte{schema.PrefixDataset + 1}, func(key, value []byte) bool {
		dataset := new(schema.Dataset)
		err := json.Unmarshal(value, dataset)
		if err != nil || len(key) != keyBytes || dataset.Root != schema.InoOfKey(key) {
			corrupt = fmt.Errorf("%w: dataset %x", content.ErrCorrupt, key)
		}

		all.ByRoot[dataset.Root] = dataset
		all.ByPath[dataset.Path] = dataset.Root
		return corrupt == nil
	})
	return errors.Join(corrupt, err)
}

// loadSnapshots adds the snapshots to the datasets that loadDatasets has read.
func (all *datasetTable) loadSnapshots(records store.Reader) error {
	var corrupt error
	err := records.Scan([]byte{schema.PrefixSnapshot}, []byte{schema.PrefixSnapshot + 1}, func(key, value []byte) bool {
		root, snapshot, ok := schema.DecodeSnapshot(key, value)
		dataset := all.ByRoot[root]
		if !ok || dataset == nil {
			corrupt = fmt.Errorf("%w: snapshot %x", content.ErrCorrupt, key)
			return false
		}

		dataset.Snapshots = append(dataset.Snapshots, snapshot)
		return true
	})
	return errors.Join(corrupt, err)
}

// update publishes the changes of an entry.
func (all *datasetTable) update(changed map[schema.Ino]*schema.Dataset) {
	for root, dataset := range changed {
		old := all.ByRoot[root]
		if old == nil || dataset == nil {
			// A dataset has come or gone, so other directories are pinned now.
			all.pinned = nil
		}

		if dataset != nil {
			all.ByRoot[root] = dataset
			all.ByPath[dataset.Path] = root
		} else if old != nil {
			delete(all.ByRoot, root)
			delete(all.ByPath, old.Path)
		}
	}
}

// Get returns the dataset with the given root, or nil.
func (sets *Datasets) Get(root schema.Ino) *schema.Dataset {
	if dataset, changed := sets.Changed[root]; changed {
		return dataset
	}
	return sets.tx.Base.Datasets.ByRoot[root]
}

// Edit returns the Tx's own copy of a dataset, which the caller may change. Its snapshots and its
// transfer must be replaced rather than changed.
func (sets *Datasets) Edit(dataset *schema.Dataset) *schema.Dataset {
	if own := sets.Changed[dataset.Root]; own != nil {
		return own
	}
	own := *dataset
	sets.Changed[dataset.Root] = &own
	return &own
}

// At returns the dataset with the given path. It does not find one that this Tx has created.
func (sets *Datasets) At(path string) (*schema.Dataset, *cause.Error) {
	if dataset := sets.Get(sets.tx.Base.Datasets.ByPath[path]); dataset != nil {
		return dataset, nil
	}

	if outer := sets.SharedAt(path); outer != nil {
		return nil, schema.Refuse(cause.NotFound,
			"%s is part of the snapshots, backups and quota of %s: name that export instead, "+
				"or use `holdfast export file` for its files", path, outer.Path)
	}
	if sets.Exported(path) {
		return nil, schema.Refuse(cause.NotFound,
			"%s is still part of the export that contains it: `holdfast status` says why", path)
	}
	return nil, cause.Missing("export", path, "volume %s has no export %s", sets.tx.Base.Name, path)
}

// Where returns the datasets that match, sorted by path.
func (sets *Datasets) Where(match func(dataset *schema.Dataset) bool) (found []*schema.Dataset) {
	for root, dataset := range sets.tx.Base.Datasets.ByRoot {
		if _, changed := sets.Changed[root]; !changed && match(dataset) {
			found = append(found, dataset)
		}
	}
	for _, dataset := range sets.Changed {
		if dataset != nil && match(dataset) {
			found = append(found, dataset)
		}
	}

	slices.SortFunc(found, func(a, b *schema.Dataset) int { return cmp.Compare(a.Path, b.Path) })
	return found
}

// All returns the datasets, sorted by path.
func (sets *Datasets) All() []*schema.Dataset {
	return sets.Where(func(*schema.Dataset) bool { return true })
}

// Exported reports whether an export has the given path.
func (sets *Datasets) Exported(path string) bool {
	export, ok := sets.tx.Handles().Export(exportfs.ID(path))
	return ok && export.Path == path
}

// SharedBy returns the dataset of an enclosing export if export leaves its files there by design
// (schema.Export.MayShare), and otherwise nil.
func (sets *Datasets) SharedBy(export *schema.Export) *schema.Dataset {
	if !export.MayShare || sets.Get(export.Root) != nil {
		return nil
	}
	root, status := sets.tx.Newest(export.Root)
	if status != nfsstatus.OK {
		return nil
	}
	return sets.Get(root.Dataset)
}

// SharedAt is like SharedBy for the export at path, if there is one.
func (sets *Datasets) SharedAt(path string) *schema.Dataset {
	export, ok := sets.tx.Handles().Export(exportfs.ID(path))
	if !ok || export.Path != path {
		return nil
	}
	return sets.SharedBy(&export)
}

// Every inode names its dataset. When an export is added to existing files or removed from them, a
// job walks the tree and reassigns them. No file leaves a dataset that has snapshots, so all
// versions of an inode belong to one dataset.

// MayLeave reports whether files can be taken from a dataset. They cannot while it has or is about
// to get snapshots, because all versions of an inode must belong to one dataset.
func (sets *Datasets) MayLeave(root schema.Ino) bool {
	if dataset := sets.Get(root); dataset != nil {
		if len(dataset.Snapshots) > 0 || dataset.Transfer != nil || dataset.Mirror {
			return false
		}
	}

	// The versions of a deleted snapshot remain until its job has ended.
	return !sets.tx.Jobs.Has(schema.JobReclaim, root)
}

// MayJoin reports whether inode can get a name in dir. It can if both are in the same dataset, or
// if inode may leave its own.
func (sets *Datasets) MayJoin(inode, dir *schema.Inode) bool {
	return inode.Dataset == dir.Dataset || sets.MayLeave(inode.Dataset)
}

// Join makes dir the parent of inode, an unpublished copy that has a name there, and moves inode to
// the dataset of dir if it can. It reports whether inode has changed datasets.
func (sets *Datasets) Join(inode, dir *schema.Inode) bool {
	sets.tx.SetParent(inode, dir)
	if inode.Dataset == dir.Dataset {
		return false
	}
	if sets.Get(inode.Ino) != nil {
		// The inode is the root of a dataset of its own.
		return false
	}
	if !sets.MayLeave(inode.Dataset) {
		// The inode stays in its dataset, so dir now names a file of another.
		sets.suspectLinks(dir.Dataset)
		return false
	}

	if inode.Type != schema.TypeDir && inode.Nlink > 1 {
		// The file's other names may stay behind in the dataset that it leaves.
		sets.suspectLinks(inode.Dataset)
	}
	sets.Assign(inode, dir.Dataset)
	return true
}

// Assign moves inode, an unpublished copy, to a dataset, and has a job move what it contains.
func (sets *Datasets) Assign(inode *schema.Inode, root schema.Ino) {
	// The ID that a transfer has given the inode holds only in the dataset that it leaves.
	sets.tx.forgetOrigin(inode)
	inode.Dataset = root
	inode.Origin = 0
	inode.QuietIndex = sets.tx.Index // Images must include the change.

	if inode.Entries > 0 {
		sets.tx.Jobs.Put(schema.JobKey{Kind: schema.QueueAssign, Dataset: root, ID: inode.Ino}, JobPosition{})
		sets.tx.Jobs.Add(schema.JobKey{Kind: schema.JobAssign, Dataset: root})
	}
}

// suspectLinks records that a dataset may have hard links to files that belong to another.
func (sets *Datasets) suspectLinks(root schema.Ino) {
	if dataset := sets.Get(root); dataset != nil && dataset.Links != schema.LinksSuspect {
		sets.Edit(dataset).Links = schema.LinksSuspect
	}
}

// PinnedByExport reports whether inode is the root of an export or a dataset, or an ancestor of
// one. Such a directory must not be renamed or removed.
func (sets *Datasets) PinnedByExport(inode *schema.Inode) bool {
	if inode.Type != schema.TypeDir {
		return false
	}

	table := &sets.tx.Base.Datasets
	if table.pinned == nil {
		table.pinned = sets.findPinned()
	}
	return table.pinned[inode.Ino]
}

// findPinned returns the roots of all exports and published datasets, and their ancestors.
func (sets *Datasets) findPinned() map[schema.Ino]bool {
	roots := slices.Collect(maps.Keys(sets.tx.Base.Datasets.ByRoot))
	exports := sets.tx.Exports()
	for i := range exports {
		roots = append(roots, exports[i].Root)
	}

	// Each walk ends at the volume's root at the latest, which is its own parent.
	pinned := map[schema.Ino]bool{}
	for _, ino := range roots {
		for !pinned[ino] {
			pinned[ino] = true
			if dir, status := sets.tx.Newest(ino); status == nfsstatus.OK {
				ino = dir.Parent
			}
		}
	}
	return pinned
}
