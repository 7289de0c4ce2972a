package volume

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/wire/exportfs"
)

// Dataset is a directory tree with its own usage, quotas and snapshots. Every export is one,
// without the exports that are nested in it. A dataset outlives its export unless it lies in
// another export.
type Dataset struct {
	Path     string
	Exported bool
	Usage    Usage
	Limit    Usage // Quota.Total
	// Counting means that files are still being assigned to the dataset, or taken from it, because
	// an export was added to or removed from existing files. Usage is incomplete meanwhile.
	Counting bool
	// Problem says why the dataset's extent differs from its export's, and what to do. It is
	// usually empty.
	Problem string
	// Snapshots is the number of snapshots. SnapshotBytes is the space that only snapshots hold,
	// including deleted ones whose space has not been reclaimed yet.
	Snapshots     int
	SnapshotBytes uint64
	Mirror        bool
	// Matches is the ID of the snapshot that a mirror's files are equal to, if any.
	Matches  string
	Transfer *Transfer
}

// dataset is the record of a Dataset, in JSON. A published one is immutable. A dataset without a
// record, such as that of the files outside all exports, has only counters.
type dataset struct {
	Root Ino    `json:"root"`
	Path string `json:"path"`
	// Salt is added to an inode's number to give its FileID.
	Salt    uint64 `json:"salt"`
	Created uint64 `json:"created"` // log index
	// The snapshots with indexes in [MergedFrom, Merged) may lack the files of a nested dataset
	// that this one has taken over since.
	MergedFrom uint64 `json:"mergedFrom,omitempty"`
	Merged     uint64 `json:"merged,omitempty"`
	// Detached keeps a dataset without an export out of an enclosing one, because it is about to be
	// exported, grafted or destroyed.
	Detached bool   `json:"detached,omitempty"`
	Problem  string `json:"problem,omitempty"`

	// Number is that of the last snapshot taken. Listed and ListChange are the time and the index
	// of the last change to .snapshot.
	Number     uint32 `json:"number,omitempty"`
	Listed     int64  `json:"listed,omitempty"`
	ListChange uint64 `json:"listChange,omitempty"`

	Links   linkState    `json:"links,omitempty"`
	Foreign *foreignLink `json:"foreign,omitempty"`

	Mirror       bool      `json:"mirror,omitempty"`
	Matches      uint64    `json:"matches,omitempty"` // index of a snapshot
	Transfer     *transfer `json:"transfer,omitempty"`
	LastTransfer string    `json:"lastTransfer,omitempty"` // ID of the last one that ended

	snapshots []*snapshot // sorted by index
}

// datasets holds the published datasets of a volume.
type datasets struct {
	byRoot map[Ino]*dataset
	byPath map[string]Ino
	// pinned caches pinnedByExport, or is nil. Only Apply uses it.
	pinned map[Ino]bool
}

func newDatasets() datasets { return datasets{byRoot: map[Ino]*dataset{}, byPath: map[string]Ino{}} }

func (all *datasets) load(s store.Reader) error {
	var bad error
	err := s.Scan([]byte{prefixDataset}, []byte{prefixDataset + 1}, func(key, value []byte) bool {
		ds := new(dataset)
		if json.Unmarshal(value, ds) != nil || len(key) != 9 || ds.Root != inoOfKey(key) {
			bad = fmt.Errorf("%w: dataset %x", errCorrupt, key)
		}
		all.byRoot[ds.Root], all.byPath[ds.Path] = ds, ds.Root
		return bad == nil
	})
	if err := errors.Join(bad, err); err != nil {
		return err
	}
	err = s.Scan([]byte{prefixSnapshot}, []byte{prefixSnapshot + 1}, func(key, value []byte) bool {
		root, s, ok := decodeSnapshot(key, value)
		if ds := all.byRoot[root]; ok && ds != nil {
			ds.snapshots = append(ds.snapshots, s)
		} else {
			bad = fmt.Errorf("%w: snapshot %x", errCorrupt, key)
		}
		return bad == nil
	})
	return errors.Join(bad, err)
}

// update publishes the changes of an entry.
func (all *datasets) update(changed map[Ino]*dataset) {
	for root, ds := range changed {
		old := all.byRoot[root]
		if old == nil || ds == nil {
			all.pinned = nil
		}
		if ds != nil {
			all.byRoot[root], all.byPath[ds.Path] = ds, root
		} else if old != nil {
			delete(all.byRoot, root)
			delete(all.byPath, old.Path)
		}
	}
}

func (tx *Tx) publishDatasets(b *store.Batch) {
	for root, ds := range tx.datasets {
		if ds == nil {
			b.Delete(key9(prefixDataset, uint64(root)))
		} else {
			b.Set(key9(prefixDataset, uint64(root)), mustMarshal(ds))
		}
	}
}

// dataset returns the dataset with the given root, or nil.
func (tx *Tx) dataset(root Ino) *dataset {
	if ds, changed := tx.datasets[root]; changed {
		return ds
	}
	return tx.v.datasets.byRoot[root]
}

// edit returns the Tx's own copy of a dataset, which the caller may change. Its snapshots and its
// transfer must be replaced rather than changed.
func (tx *Tx) edit(ds *dataset) *dataset {
	if own := tx.datasets[ds.Root]; own != nil {
		return own
	}
	own := *ds
	tx.datasets[ds.Root] = &own
	return &own
}

// datasetAt returns the dataset with the given path, unless the Tx has created it.
func (tx *Tx) datasetAt(path string) (*dataset, *refusal) {
	if ds := tx.dataset(tx.v.datasets.byPath[path]); ds != nil {
		return ds, nil
	}
	if x, ok := tx.Handles().Export(exportfs.ID(path)); ok && x.Path == path {
		return nil, refuse(ErrNotFound, "%s is still part of the export that contains it: `holdfast status` says why", path)
	}
	return nil, refuse(ErrNotFound, "volume %s has no export %s", tx.v.name, path)
}

// datasetsWhere returns the datasets that match, sorted by path.
func (tx *Tx) datasetsWhere(match func(ds *dataset) bool) (found []*dataset) {
	for root, ds := range tx.v.datasets.byRoot {
		if _, changed := tx.datasets[root]; !changed && match(ds) {
			found = append(found, ds)
		}
	}
	for _, ds := range tx.datasets {
		if ds != nil && match(ds) {
			found = append(found, ds)
		}
	}
	slices.SortFunc(found, func(a, b *dataset) int { return cmp.Compare(a.Path, b.Path) })
	return found
}

// allDatasets returns the datasets, sorted by path.
func (tx *Tx) allDatasets() []*dataset { return tx.datasetsWhere(func(*dataset) bool { return true }) }

// exported reports whether an export has the given path.
func (tx *Tx) exported(path string) bool {
	x, ok := tx.Handles().Export(exportfs.ID(path))
	return ok && x.Path == path
}

// describe returns the public view of a dataset. counting comes from Tx.counting.
func (tx *Tx) describe(ds *dataset, counting map[string]bool) Dataset {
	total := counterKey{dataset: ds.Root}
	d := Dataset{
		Path: ds.Path, Exported: tx.exported(ds.Path), Usage: tx.counter(total), Limit: limitOf(tx.Handles().quotas[ds.Root], total),
		Counting: counting[ds.Path], Problem: ds.Problem, Mirror: ds.Mirror,
		SnapshotBytes: tx.counter(counterKey{dataset: ds.Root, kind: countAllHeld}).Bytes,
	}
	for _, s := range ds.snapshots {
		if s.hidden() {
			continue
		}
		if d.Snapshots++; s.index == ds.Matches {
			d.Matches = s.ID
		}
	}
	if ds.Transfer != nil {
		d.Transfer = new(ds.Transfer.Transfer)
	}
	return d
}

// Datasets returns all datasets, sorted by path. Like all methods that describe datasets, it may
// wait for the disk.
func (v *Volume) Datasets() ([]Dataset, error) { return v.DatasetsIn("/") }

// DatasetsIn is like Datasets for those at or below dir.
func (v *Volume) DatasetsIn(dir string) (out []Dataset, err error) {
	var all []*dataset
	var counting map[string]bool
	err = v.inspect(func(tx *Tx) error {
		all, counting = slices.Collect(maps.Values(v.datasets.byRoot)), tx.counting()
		return nil
	})
	all = slices.DeleteFunc(all, func(ds *dataset) bool { return ds.Path != dir && !exportfs.IsBelow(ds.Path, dir) })
	slices.SortFunc(all, func(a, b *dataset) int { return cmp.Compare(a.Path, b.Path) })
	for page := range slices.Chunk(all, listPage) {
		err = cmp.Or(err, v.inspect(func(tx *Tx) error {
			for _, ds := range page {
				out = append(out, tx.describe(ds, counting))
			}
			return nil
		}))
	}
	return out, err
}

// Dataset returns one dataset, or an error that wraps ErrNotFound.
func (v *Volume) Dataset(path string) (d Dataset, err error) {
	err = v.inspect(func(tx *Tx) error {
		ds, r := tx.datasetAt(path)
		if r != nil {
			return r
		}
		d = tx.describe(ds, tx.counting())
		return nil
	})
	return d, err
}

// applyCommand applies an EntryDataset.
func (tx *Tx) applyCommand(payload []byte) *refusal {
	var c Command
	if err := json.Unmarshal(payload, &c); err != nil {
		return refuse(ErrBadCommand, "the command is malformed")
	}
	switch {
	case c.CreateSnapshot != nil:
		return tx.createSnapshots(c.CreateSnapshot)
	case c.DeleteSnapshot != nil:
		return tx.deleteSnapshot(c.DeleteSnapshot)
	case c.LockSnapshot != nil:
		return tx.lockSnapshot(c.LockSnapshot)
	case c.Rollback != nil:
		return tx.rollback(c.Rollback)
	case c.Clone != nil:
		return tx.clone(c.Clone)
	case c.Destroy != nil:
		return tx.destroy(c.Destroy)
	case c.SetMirror != nil:
		return tx.setMirror(c.SetMirror)
	case c.BeginTransfer != nil:
		return tx.beginTransfer(c.BeginTransfer)
	case c.FinishTransfer != nil:
		return tx.finishTransfer(c.FinishTransfer)
	case c.Graft != nil:
		return tx.graft(c.Graft)
	}
	return refuse(ErrBadCommand, "the command is empty")
}
