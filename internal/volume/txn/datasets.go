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

func (all *datasetTable) load(s store.Reader) error {
	var bad error
	err := s.Scan([]byte{schema.PrefixDataset}, []byte{schema.PrefixDataset + 1}, func(key, value []byte) bool {
		ds := new(schema.Dataset)
		if json.Unmarshal(value, ds) != nil || len(key) != 9 || ds.Root != schema.InoOfKey(key) {
			bad = fmt.Errorf("%w: dataset %x", content.ErrCorrupt, key)
		}
		all.ByRoot[ds.Root], all.ByPath[ds.Path] = ds, ds.Root
		return bad == nil
	})
	if err := errors.Join(bad, err); err != nil {
		return err
	}
	err = s.Scan([]byte{schema.PrefixSnapshot}, []byte{schema.PrefixSnapshot + 1}, func(key, value []byte) bool {
		root, s, ok := schema.DecodeSnapshot(key, value)
		if ds := all.ByRoot[root]; ok && ds != nil {
			ds.Snapshots = append(ds.Snapshots, s)
		} else {
			bad = fmt.Errorf("%w: snapshot %x", content.ErrCorrupt, key)
		}
		return bad == nil
	})
	return errors.Join(bad, err)
}

// update publishes the changes of an entry.
func (all *datasetTable) update(changed map[schema.Ino]*schema.Dataset) {
	for root, ds := range changed {
		old := all.ByRoot[root]
		if old == nil || ds == nil {
			all.pinned = nil
		}
		if ds != nil {
			all.ByRoot[root], all.ByPath[ds.Path] = ds, root
		} else if old != nil {
			delete(all.ByRoot, root)
			delete(all.ByPath, old.Path)
		}
	}
}

// Get returns the dataset with the given root, or nil.
func (sets *Datasets) Get(root schema.Ino) *schema.Dataset {
	if ds, changed := sets.Changed[root]; changed {
		return ds
	}
	return sets.tx.Base.Datasets.ByRoot[root]
}

// Edit returns the Tx's own copy of a dataset, which the caller may change. Its snapshots and its
// transfer must be replaced rather than changed.
func (sets *Datasets) Edit(ds *schema.Dataset) *schema.Dataset {
	if own := sets.Changed[ds.Root]; own != nil {
		return own
	}
	own := *ds
	sets.Changed[ds.Root] = &own
	return &own
}

// At returns the dataset with the given path, unless the Tx has created it.
func (sets *Datasets) At(path string) (*schema.Dataset, *cause.Error) {
	if ds := sets.Get(sets.tx.Base.Datasets.ByPath[path]); ds != nil {
		return ds, nil
	}
	if x, ok := sets.tx.Handles().Export(exportfs.ID(path)); ok && x.Path == path {
		return nil, schema.Refuse(cause.NotFound, "%s is still part of the export that contains it: `holdfast status` says why", path)
	}
	return nil, cause.Missing("export", path,
		"volume %s has no export %s", sets.tx.Base.Name, path)
}

// Where returns the datasets that match, sorted by path.
func (sets *Datasets) Where(match func(ds *schema.Dataset) bool) (found []*schema.Dataset) {
	for root, ds := range sets.tx.Base.Datasets.ByRoot {
		if _, changed := sets.Changed[root]; !changed && match(ds) {
			found = append(found, ds)
		}
	}
	for _, ds := range sets.Changed {
		if ds != nil && match(ds) {
			found = append(found, ds)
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
	x, ok := sets.tx.Handles().Export(exportfs.ID(path))
	return ok && x.Path == path
}

// Every inode names its dataset. When an export is added to existing files or removed from them, a
// job walks the tree and reassigns them. No file leaves a dataset that has snapshots, so all
// versions of an inode belong to one dataset.

// MayLeave reports whether files can be taken from a dataset.
func (sets *Datasets) MayLeave(root schema.Ino) bool {
	ds := sets.Get(root)
	return (ds == nil || (len(ds.Snapshots) == 0 && ds.Transfer == nil && !ds.Mirror)) && !sets.tx.Jobs.Has(schema.JobReclaim, root)
}

// MayJoin reports whether n can get a name in dir.
func (sets *Datasets) MayJoin(n, dir *schema.Inode) bool {
	return n.Dataset == dir.Dataset || sets.MayLeave(n.Dataset)
}

// Join notes that n, an unpublished copy, has a name in dir. It reports whether that has moved n to
// another dataset.
func (sets *Datasets) Join(n, dir *schema.Inode) bool {
	n.Parent = dir.Ino
	switch {
	case n.Dataset == dir.Dataset || sets.Get(n.Ino) != nil:
		return false
	case !sets.MayLeave(n.Dataset):
		sets.suspectLinks(dir.Dataset)
		return false
	case n.Type != schema.TypeDir && n.Nlink > 1:
		sets.suspectLinks(n.Dataset)
	}
	sets.Assign(n, dir.Dataset)
	return true
}

// Assign moves n, an unpublished copy, to a dataset, and has a job move what it contains.
func (sets *Datasets) Assign(n *schema.Inode, root schema.Ino) {
	sets.tx.forgetOrigin(n)
	n.Dataset = root
	n.Origin = 0
	n.QuietIndex = sets.tx.Index
	if n.Entries > 0 {
		sets.tx.Jobs.Put(schema.JobKey{Kind: schema.QueueAssign, Dataset: root, ID: n.Ino}, JobPosition{})
		sets.tx.Jobs.Add(schema.JobKey{Kind: schema.JobAssign, Dataset: root})
	}
}

func (sets *Datasets) suspectLinks(root schema.Ino) {
	if ds := sets.Get(root); ds != nil && ds.Links != schema.LinksSuspect {
		sets.Edit(ds).Links = schema.LinksSuspect
	}
}

// PinnedByExport reports whether n is the root of an export or a dataset, or an ancestor of one.
// Such a directory must not be renamed or removed.
func (sets *Datasets) PinnedByExport(n *schema.Inode) bool {
	if n.Type != schema.TypeDir {
		return false
	}
	all := &sets.tx.Base.Datasets
	if all.pinned == nil {
		all.pinned = map[schema.Ino]bool{}
		roots := slices.Collect(maps.Keys(all.ByRoot))
		for i := range sets.tx.Exports() {
			roots = append(roots, sets.tx.Exports()[i].Root)
		}
		for _, ino := range roots {
			for !all.pinned[ino] {
				all.pinned[ino] = true
				if dir, errno := sets.tx.Newest(ino); errno == nfsstatus.OK {
					ino = dir.Parent
				}
			}
		}
	}
	return all.pinned[n.Ino]
}
