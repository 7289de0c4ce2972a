package dataset

import (
	"cmp"
	"context"
	"maps"
	"math"
	"path"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
)

// Catalog describes the datasets of a volume. It is safe for concurrent use.
type Catalog struct{ base *txn.Base }

// NewCatalog returns the Catalog of a volume.
func NewCatalog(base *txn.Base) Catalog { return Catalog{base} }

// inspect is like txn.Base.Inspect, and also provides a Manager.
func (cat *Catalog) inspect(fn func(tx *txn.Tx, dm *Manager) error) error {
	return filedata.Inspect(cat.base, func(tx *txn.Tx, files *filedata.Files) error {
		return fn(tx, &Manager{tx, files, new(namespace.NewTree(tx, files))})
	})
}

// CheckVacant checks that a Graft could create a path. The error wraps ErrNotFound if its directory
// is missing, and ErrConflict if the path exists or lies in a mirror.
func (cat *Catalog) CheckVacant(p string) error {
	return cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		dir, r := dm.resolvePath(path.Dir(p))
		if r != nil {
			return r
		}
		if _, r = dm.resolvePath(p); r == nil {
			return schema.Refuse(cause.Conflict, "%s exists", p)
		} else if dir.Type != schema.TypeDir {
			return schema.Refuse(cause.Conflict, "%s is not a directory", path.Dir(p))
		}
		if r := dm.changeable(dir); r != nil && r.Code != cause.Busy {
			return r
		}
		return nil
	})
}

// Locks has the earliest and the latest LockedUntil of a dataset's locked snapshots.
type Locks struct{ First, Last int64 }

// Locks returns the locks of the datasets that have any, by path.
func (cat *Catalog) Locks() (all map[string]Locks, err error) {
	all = map[string]Locks{}
	return all, cat.base.Inspect(func(*txn.Tx) error {
		for _, ds := range cat.base.Datasets.ByRoot {
			for _, s := range ds.Snapshots {
				if until := s.LockedUntil; until != 0 {
					l := all[ds.Path]
					all[ds.Path] = Locks{min(cmp.Or(l.First, until), until), max(l.Last, until)}
				}
			}
		}
		return nil
	})
}

// Info is a directory tree with its own usage, quotas and snapshots. Every export is one,
// without the exports that are nested in it. A dataset outlives its export unless it lies in
// another export.
type Info struct {
	Path     string
	Exported bool
	Usage    exportfs.Usage
	Limit    exportfs.Usage // Quota.Total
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
	Transfer *schema.Transfer
}

// Stall returns why the dataset's rollback or clone cannot continue, or nil.
func (d *Info) Stall() error {
	if d.Transfer == nil || d.Transfer.Stalled == "" {
		return nil
	}

	fields := cause.Fields{Path: d.Path, Transfer: cause.Transfer(d.Transfer.Kind)}
	if d.Transfer.Stalled == schema.StalledFull { // the record does not say which limit it was
		const text = "a disk is full, or the volume's size limit or the export's quota is reached"
		return cause.Errorf(cause.NoSpace, text).With(fields)
	}
	const text = "its source is inconsistent; run `holdfast volume check`"
	return cause.Errorf(cause.Inconsistent, text).With(fields)
}

// CopyID is the ID of the transfers of all passes of a copy from another server.
const CopyID = "copy"

// AwaitsChanges returns the copy or restore that has begun to fill the dataset and has more to
// send, or "". Only the leader knows whether it is still running.
func (d *Info) AwaitsChanges() cause.Transfer {
	switch t := d.Transfer; {
	case t == nil, t.Kind != schema.TransferReceive, t.Finishing, d.Mirror:
		return ""
	case t.ID == CopyID:
		return cause.Copy
	}
	return cause.Restore
}

// maxExamined is the number of versions after which Frees stops if it has found enough.
const maxExamined = 1 << 12

// Snapshot describes a snapshot of a dataset.
type Snapshot struct {
	schema.SnapshotSpec
	// Usage is that of the dataset at the time.
	Usage exportfs.Usage
	// UniqueBytes is the space that deleting this snapshot alone would free, and CumulativeBytes
	// the space that deleting it and all older ones would free. Both include data that clones
	// share.
	UniqueBytes, CumulativeBytes uint64
	// LacksMerged means that it may lack the files of a nested dataset that was merged later.
	LacksMerged bool
}

// CheckDatasets returns an error that wraps ErrConflict if an export table with these paths would
// give a dataset a Problem that it does not have now.
func (cat *Catalog) CheckDatasets(exports []string) error {
	wanted := make(map[string]bool, len(exports))
	for _, p := range exports {
		wanted[p] = true
	}
	return cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		for _, p := range exports {
			if _, known := cat.base.Datasets.ByPath[p]; known || tx.Datasets.Exported(p) {
				continue
			}
			if n, r := dm.resolvePath(p); r == nil && n.Type == schema.TypeDir && !dm.splittable(n) && tx.Datasets.Get(n.Dataset).Latest() != 0 {
				return schema.Refuse(cause.Conflict, "%s", splitProblem(tx.Datasets.Get(n.Dataset).Path, p))
			}
		}
		for _, ds := range cat.base.Datasets.ByRoot {
			if wanted[ds.Path] || len(ds.Snapshots) == 0 || ds.Detached || ds.Problem.Exists() {
				continue
			}
			if outer := schema.Enclosing(ds.Path, func(p string) bool { return wanted[p] }); outer != "" {
				return schema.Refuse(cause.Conflict, "%s", mergeProblem(ds.Path, outer))
			}
		}
		return nil
	})
}

// describe returns the public view of a dataset. counting comes from Manager.Counting.
func (dm *Manager) describe(ds *schema.Dataset, counting map[string]bool) Info {
	total := schema.CounterKey{Dataset: ds.Root}
	d := Info{
		Path: ds.Path, Exported: dm.tx.Datasets.Exported(ds.Path), Usage: dm.tx.Space.Counter(total), Limit: schema.LimitOf(dm.tx.Handles().Quotas[ds.Root], total),
		Counting: counting[ds.Path], Problem: problemText(ds.Path, ds.Problem), Mirror: ds.Mirror,
		SnapshotBytes: dm.tx.Space.Counter(schema.CounterKey{Dataset: ds.Root, Kind: schema.CountAllHeld}).Bytes,
	}
	for _, s := range ds.Snapshots {
		if s.Hidden() {
			continue
		}
		d.Snapshots++
		if s.Index == ds.Matches {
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
func (cat *Catalog) Datasets() ([]Info, error) { return cat.DatasetsIn("/") }

// DatasetsIn is like Datasets for those at or below dir.
func (cat *Catalog) DatasetsIn(dir string) (out []Info, err error) {
	var all []*schema.Dataset
	var counting map[string]bool
	err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		all, counting = slices.Collect(maps.Values(cat.base.Datasets.ByRoot)), dm.Counting()
		return nil
	})
	all = slices.DeleteFunc(all, func(ds *schema.Dataset) bool { return ds.Path != dir && !exportfs.IsBelow(ds.Path, dir) })
	slices.SortFunc(all, func(a, b *schema.Dataset) int { return cmp.Compare(a.Path, b.Path) })
	for page := range slices.Chunk(all, txn.ListPage) {
		err = cmp.Or(err, cat.inspect(func(tx *txn.Tx, dm *Manager) error {
			for _, ds := range page {
				out = append(out, dm.describe(ds, counting))
			}
			return nil
		}))
	}
	return out, err
}

// Dataset returns one dataset, or an error that wraps ErrNotFound.
func (cat *Catalog) Dataset(path string) (d Info, err error) {
	err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		ds, r := tx.Datasets.At(path)
		if r != nil {
			return r
		}
		d = dm.describe(ds, dm.Counting())
		return nil
	})
	return d, err
}

// Owners calls fn for the users, and then the groups, that own files in a dataset, in order of ID,
// until it returns false.
func (cat *Catalog) Owners(path string, fn func(u schema.OwnerUsage) bool) error {
	for from := (schema.CounterKey{Kind: schema.CountUser}); ; {
		var page []schema.OwnerUsage
		err := cat.base.Inspect(func(tx *txn.Tx) error {
			ds, r := tx.Datasets.At(path)
			if r != nil {
				return r
			}
			from.Dataset = ds.Root
			q := tx.Handles().Quotas[ds.Root]
			tx.Space.ScanCounters(from, schema.CounterKey{Dataset: ds.Root, Kind: schema.CountGroup, ID: math.MaxUint64, Oldest: 0}, func(key schema.CounterKey, u exportfs.Usage) bool {
				page = append(page, schema.OwnerUsage{Kind: schema.OwnerKind(key.Kind), ID: uint32(key.ID), Usage: u, Limit: schema.LimitOf(q, key)})
				from.Kind = key.Kind
				from.ID = key.ID + 1
				return len(page) < txn.ListPage
			})
			return nil
		})
		if err != nil || slices.ContainsFunc(page, func(u schema.OwnerUsage) bool { return !fn(u) }) || len(page) < txn.ListPage {
			return err
		}
	}
}

// Frees returns the bytes that deleting the named snapshots of a dataset frees at least. Unlike
// Snapshot.UniqueBytes, it leaves out the blocks that other files share, for which it must read the
// records. It may stop once it has found enough. It returns 0 if one cannot be deleted now.
func (cat *Catalog) Frees(ctx context.Context, path string, names []string, enough uint64) (bytes uint64, err error) {
	var ds *schema.Dataset
	err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		ds, _ = tx.Datasets.At(path)
		if ds.Find(func(s *schema.Snapshot) bool { return slices.Contains(names, s.Name) && dm.mayDelete(ds, s) != nil }) != nil {
			ds = nil
		}
		return nil
	})
	if err != nil || ds == nil {
		return 0, err
	}
	kept, examined := uint64(0), 0 // kept is the newest snapshot so far that stays
	for _, s := range ds.Snapshots {
		if !slices.Contains(names, s.Name) {
			kept = s.Index
			continue
		}
		block := uint64(0) // where to continue in the extent from
		for from, done := (schema.VersionKey{Epoch: s.Index}), false; !done && err == nil && (bytes < enough || examined < maxExamined); {
			err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
				next := tx.ChangedPage(ds.Root, s.Index, from.Ino, 1)
				if done = len(next) == 0; done {
					return nil
				}
				if next[0] != from.Ino {
					from = schema.VersionKey{Ino: next[0], Epoch: s.Index}
				}
				lo, first := from, block
				from = schema.VersionKey{Ino: lo.Ino + 1, Epoch: s.Index}
				block = 0
				tx.ScanVersions(lo, schema.VersionKey{Ino: lo.Ino, Epoch: s.Index + 1}, func(k schema.VersionKey, born uint64, body []byte) bool {
					if k != lo {
						first = 0
					}
					examined++
					if examined%txn.ListPage == 0 || dm.files.Effort() >= txn.ListPage { // Apply waits meanwhile
						from, block = k, first
						return false
					}
					if kept == 0 || born > kept {
						var more uint64
						more, block = dm.files.Unshared(k, born, body, first, txn.ListPage)
						bytes += more
						if block != 0 {
							from = k
						}
					}
					return block == 0
				})
				return ctx.Err()
			})
		}
	}
	return bytes, err
}

// Snapshots returns the snapshots of a dataset, oldest first.
func (cat *Catalog) Snapshots(path string) (all []Snapshot, err error) {
	var ds *schema.Dataset
	err = cat.base.Inspect(func(tx *txn.Tx) error {
		var r *cause.Error
		if ds, r = tx.Datasets.At(path); r != nil {
			return r
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	previous, cumulative := uint64(0), uint64(0)
	for _, s := range ds.Snapshots {
		unique := uint64(0)
		err := cat.base.Inspect(func(tx *txn.Tx) error {
			tx.Space.ScanCounters(schema.CounterKey{Dataset: ds.Root, Kind: schema.CountHeld, ID: s.Index, Oldest: 1}, schema.CounterKey{Dataset: ds.Root, Kind: schema.CountHeld, ID: s.Index, Oldest: math.MaxUint64}, func(key schema.CounterKey, u exportfs.Usage) bool {
				cumulative += u.Bytes
				if key.Oldest > previous {
					unique += u.Bytes
				}
				return true
			})
			return nil
		})
		if err != nil {
			return nil, err
		}
		previous = s.Index
		if !s.Hidden() {
			all = append(all, Snapshot{s.SnapshotSpec, s.Usage, unique, cumulative, ds.MergedFrom <= s.Index && s.Index < ds.Merged})
		}
	}
	return all, nil
}
