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
func NewCatalog(base *txn.Base) Catalog { return Catalog{base: base} }

// inspect is like txn.Base.Inspect, and also provides a Manager.
func (cat *Catalog) inspect(fn func(tx *txn.Tx, dm *Manager) error) error {
	return filedata.Inspect(cat.base, func(tx *txn.Tx, files *filedata.Files) error {
		tree := namespace.NewTree(tx, files)
		return fn(tx, &Manager{tx: tx, files: files, tree: &tree})
	})
}

// CheckVacant checks that a Graft could create a path. The error's code is cause.NotFound if its
// directory is missing, and cause.Conflict if the path exists or lies in a mirror.
func (cat *Catalog) CheckVacant(target string) error {
	return cat.inspect(func(_ *txn.Tx, dm *Manager) error {
		dir, refusal := dm.resolvePath(path.Dir(target))
		if refusal != nil {
			return refusal
		}

		if _, refusal = dm.resolvePath(target); refusal == nil {
			return schema.Refuse(cause.Conflict, "%s exists", target)
		}
		if dir.Type != schema.TypeDir {
			return schema.Refuse(cause.Conflict, "%s is not a directory", path.Dir(target))
		}
		// A dataset is busy only until its transfer ends, which does not rule out a later Graft.
		if refusal := dm.checkChangeable(dir); refusal != nil && refusal.Code != cause.Busy {
			return refusal
		}
		return nil
	})
}

// Locks has the earliest and the latest LockedUntil of a dataset's locked snapshots.
type Locks struct{ First, Last int64 }

// Locks returns the locks of the datasets that have any, by path.
func (cat *Catalog) Locks() (all map[string]Locks, err error) {
	all = map[string]Locks{}
	err = cat.base.Inspect(func(*txn.Tx) error {
		for _, dataset := range cat.base.Datasets.ByRoot {
			for _, snapshot := range dataset.Snapshots {
				until := snapshot.LockedUntil
				if until == 0 {
					continue
				}

				locks := all[dataset.Path]
				if locks.First == 0 || until < locks.First {
					locks.First = until
				}
				locks.Last = max(locks.Last, until)
				all[dataset.Path] = locks
			}
		}
		return nil
	})
	return all, err
}

// Info describes a dataset: a directory tree with its own usage, quotas and snapshots. Every export
// is one, unless it shares that of an enclosing export. A dataset lacks those that are nested in
// it, and outlives its export unless it lies in another export.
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
	// HoldsExport means that the Problem is an export which cannot take its files out.
	HoldsExport bool
	// Snapshots is the number of snapshots. SnapshotBytes is the space that only snapshots hold,
	// including deleted ones whose space has not been reclaimed yet.
	Snapshots     int
	SnapshotBytes uint64
	Mirror        bool
	// MatchingSnapshotID is the ID of the snapshot that a mirror's files are equal to, if any.
	MatchingSnapshotID string
	Transfer           *schema.Transfer
}

// StallError returns why the dataset's rollback or clone cannot continue, or nil.
func (d *Info) StallError() error {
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

// UnfinishedTransfer returns cause.Copy or cause.Restore if such an operation has begun to fill the
// dataset and has more to send, and otherwise "". Only the leader knows whether the operation is
// still running.
func (d *Info) UnfinishedTransfer() cause.Transfer {
	transfer := d.Transfer
	receiving := transfer != nil && transfer.Kind == schema.TransferReceive && !transfer.Finishing
	if !receiving || d.Mirror {
		return ""
	}

	if transfer.ID == CopyID {
		return cause.Copy
	}
	return cause.Restore
}

// maxVersionsExamined is the number of versions after which Frees stops if it has found enough.
const maxVersionsExamined = 1 << 12

// Snapshot describes a snapshot of a dataset.
type Snapshot struct {
	schema.SnapshotSpec
	// Index is that of the log entry that has taken it.
	Index uint64
	// Usage is that of the dataset at the time.
	Usage exportfs.Usage
	// UniqueBytes is the space that deleting this snapshot alone would free, and CumulativeBytes
	// the space that deleting it and all older ones would free. Both include data that clones
	// share.
	UniqueBytes, CumulativeBytes uint64
	// LacksMerged means that the snapshot may lack the files of a nested dataset that was merged
	// later.
	LacksMerged bool
}

// CheckDatasets returns a cause.Conflict error if an export table with these paths would
// give a dataset a Problem that it does not have now. mayShare has the paths that would have
// schema.Export.MayShare.
func (cat *Catalog) CheckDatasets(exports []string, mayShare map[string]bool) error {
	wanted := make(map[string]bool, len(exports))
	for _, export := range exports {
		wanted[export] = true
	}

	return cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		// A new export cannot take its files out of the snapshots of another dataset.
		for _, export := range exports {
			if _, known := cat.base.Datasets.ByPath[export]; known || mayShare[export] {
				continue
			}
			hasProblemAlready := tx.Datasets.Exported(export) && tx.Datasets.SharedAt(export) == nil
			if hasProblemAlready {
				continue
			}
			dir, refusal := dm.resolvePath(export)
			isDir := refusal == nil && dir.Type == schema.TypeDir
			if !isDir || dm.splittable(dir) {
				continue
			}
			outer := tx.Datasets.Get(dir.Dataset)
			switch {
			case outer.LatestSnapshotIndex() == 0:
			case tx.Datasets.SharedAt(export) != nil && !wanted[outer.Path]:
				return schema.Refuse(cause.Conflict, "the export %s is part of the snapshots and backups of %s, "+
					"and would be left without any: remove it first, or only take the clients off %[2]s",
					export, outer.Path)
			default:
				return schema.Refuse(cause.Conflict, "%s", splitProblem(outer.Path, export))
			}
		}

		// A dataset that has snapshots cannot become part of an enclosing export.
		isWanted := func(export string) bool { return wanted[export] }
		for _, dataset := range cat.base.Datasets.ByRoot {
			staysApart := wanted[dataset.Path] || dataset.Detached
			if staysApart || len(dataset.Snapshots) == 0 || dataset.Problem.Exists() {
				continue
			}
			if outer := schema.Enclosing(dataset.Path, isWanted); outer != "" {
				return schema.Refuse(cause.Conflict, "%s", mergeProblem(dataset.Path, outer))
			}
		}
		return nil
	})
}

// SurveyExports returns those of the added paths that are directories already, and those of the
// removed ones whose datasets are detached.
func (cat *Catalog) SurveyExports(added, removed []string) (existing, detached []string, err error) {
	err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		for _, path := range added {
			if dir, refusal := dm.resolvePath(path); refusal == nil && dir.Type == schema.TypeDir {
				existing = append(existing, path)
			}
		}
		for _, path := range removed {
			if dataset, refusal := tx.Datasets.At(path); refusal == nil && dataset.Detached {
				detached = append(detached, path)
			}
		}
		return nil
	})
	return existing, detached, err
}

// Unmarked selects the paths of exports that check subtrees, unless schema.JobMark has finished.
// Until then, the old handles of files with hard links may still work there.
func (cat *Catalog) Unmarked(paths []string) (unmarked []string, err error) {
	err = cat.base.Inspect(func(tx *txn.Tx) error {
		if !tx.Jobs.Has(schema.JobMark, 0 /* dataset */) {
			return nil
		}
		for _, export := range tx.Exports() {
			if export.SubtreeCheck && slices.Contains(paths, export.Path) {
				unmarked = append(unmarked, export.Path)
			}
		}
		return nil
	})
	return unmarked, err
}

// HasSnapshot reports whether a dataset at path has the named snapshot.
func (cat *Catalog) HasSnapshot(path, name string) (found bool, err error) {
	err = cat.base.Inspect(func(tx *txn.Tx) error {
		if dataset, refusal := tx.Datasets.At(path); refusal == nil {
			found = dataset.Find(func(snapshot *schema.Snapshot) bool { return snapshot.Name == name }) != nil
		}
		return nil
	})
	return found, err
}

// describe returns the public view of a dataset. counting comes from Manager.PathsBeingCounted.
func (dm *Manager) describe(dataset *schema.Dataset, counting map[string]bool) Info {
	total := schema.CounterKey{Dataset: dataset.Root}
	info := Info{
		Path:          dataset.Path,
		Exported:      dm.tx.Datasets.Exported(dataset.Path),
		Usage:         dm.tx.Space.Counter(total),
		Limit:         schema.LimitOf(dm.tx.Handles().Quotas[dataset.Root], total),
		Counting:      counting[dataset.Path],
		Problem:       problemText(dataset.Path, dataset.Problem),
		HoldsExport:   dataset.Problem.Contains != "",
		Mirror:        dataset.Mirror,
		SnapshotBytes: dm.tx.Space.Counter(schema.CounterKey{Dataset: dataset.Root, Kind: schema.CountAllHeld}).Bytes,
	}

	for _, snapshot := range dataset.Snapshots {
		if snapshot.Hidden() {
			continue
		}
		info.Snapshots++
		if snapshot.Index == dataset.Matches {
			info.MatchingSnapshotID = snapshot.ID
		}
	}

	if dataset.Transfer != nil {
		info.Transfer = new(dataset.Transfer.Transfer)
	}
	return info
}

// Datasets returns all datasets, sorted by path. Like all methods that describe datasets, it may
// wait for the disk.
func (cat *Catalog) Datasets() ([]Info, error) { return cat.DatasetsIn("/") }

// DatasetsIn is like Datasets for those at or below dir.
func (cat *Catalog) DatasetsIn(dir string) (infos []Info, err error) {
	var all []*schema.Dataset
	var counting map[string]bool
	err = cat.inspect(func(_ *txn.Tx, dm *Manager) error {
		all = slices.Collect(maps.Values(cat.base.Datasets.ByRoot))
		counting = dm.PathsBeingCounted()
		return nil
	})

	var selected []*schema.Dataset
	for _, dataset := range all {
		if dataset.Path == dir || exportfs.IsBelow(dataset.Path, dir) {
			selected = append(selected, dataset)
		}
	}
	slices.SortFunc(selected, func(a, b *schema.Dataset) int { return cmp.Compare(a.Path, b.Path) })

	// Apply waits during inspect, so each call describes only some of the datasets.
	for page := range slices.Chunk(selected, txn.ListPage) {
		pageErr := cat.inspect(func(_ *txn.Tx, dm *Manager) error {
			for _, dataset := range page {
				infos = append(infos, dm.describe(dataset, counting))
			}
			return nil
		})
		if err == nil {
			err = pageErr
		}
	}
	return infos, err
}

// Dataset returns one dataset, or a cause.NotFound error.
func (cat *Catalog) Dataset(path string) (info Info, err error) {
	err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		dataset, refusal := tx.Datasets.At(path)
		if refusal != nil {
			return refusal
		}
		info = dm.describe(dataset, dm.PathsBeingCounted())
		return nil
	})
	return info, err
}

// Owners calls fn for the users, and then the groups, that own files in a dataset, in order of ID,
// until it returns false.
func (cat *Catalog) Owners(path string, fn func(usage schema.OwnerUsage) bool) error {
	// Apply waits during Inspect, so the counters are read in pages, and fn is called in between.
	from := schema.CounterKey{Kind: schema.CountUser}
	for {
		var page []schema.OwnerUsage
		err := cat.base.Inspect(func(tx *txn.Tx) error {
			dataset, refusal := tx.Datasets.At(path)
			if refusal != nil {
				return refusal
			}

			from.Dataset = dataset.Root
			end := schema.CounterKey{Dataset: dataset.Root, Kind: schema.CountGroup, ID: math.MaxUint64}
			quota := tx.Handles().Quotas[dataset.Root]
			tx.Space.ScanCounters(from, end, func(key schema.CounterKey, usage exportfs.Usage) bool {
				page = append(page, schema.OwnerUsage{
					Kind:  schema.OwnerKind(key.Kind),
					ID:    uint32(key.ID),
					Usage: usage,
					Limit: schema.LimitOf(quota, key),
				})
				from.Kind = key.Kind
				from.ID = key.ID + 1
				return len(page) < txn.ListPage
			})
			return nil
		})
		if err != nil {
			return err
		}

		for _, owner := range page {
			if !fn(owner) {
				return nil
			}
		}
		if len(page) < txn.ListPage {
			return nil
		}
	}
}

// Frees returns a lower bound for the bytes that deleting the named snapshots of a dataset would
// free. Unlike Snapshot.UniqueBytes, it leaves out the blocks that other files share, for which it
// must read the records. It stops early once it has found at least enough bytes and has examined
// maxVersionsExamined versions. It returns 0 if one of the snapshots is locked or is being cloned.
func (cat *Catalog) Frees(ctx context.Context, path string, names []string, enough uint64) (bytes uint64, err error) {
	var dataset *schema.Dataset
	var undeletable *schema.Snapshot
	err = cat.inspect(func(tx *txn.Tx, dm *Manager) error {
		dataset, _ = tx.Datasets.At(path)
		undeletable = dataset.Find(func(snapshot *schema.Snapshot) bool {
			return slices.Contains(names, snapshot.Name) && dm.checkDeletable(dataset, snapshot) != nil
		})
		return nil
	})
	if err != nil || dataset == nil || undeletable != nil {
		return 0, err
	}

	scan := freeScan{root: dataset.Root}
	for _, snapshot := range dataset.Snapshots {
		if !slices.Contains(names, snapshot.Name) {
			scan.lastKeptIndex = snapshot.Index
			continue
		}

		scan.nextVersion = schema.VersionKey{Era: snapshot.Index}
		scan.nextBlock = 0
		for done := false; !done; {
			if scan.freedBytes >= enough && scan.versionsExamined >= maxVersionsExamined {
				return scan.freedBytes, nil
			}

			err := cat.inspect(func(tx *txn.Tx, dm *Manager) error {
				done = scan.step(tx, dm.files, snapshot.Index)
				if done {
					return nil
				}
				return ctx.Err()
			})
			if err != nil {
				return scan.freedBytes, err
			}
		}
	}
	return scan.freedBytes, nil
}

// freeScan is the progress of Frees. It works in short steps, because Apply waits during each.
type freeScan struct {
	root          schema.Ino
	lastKeptIndex uint64 // the newest snapshot so far that stays, or 0

	nextVersion schema.VersionKey // the version at which the next step starts
	nextBlock   uint64            // where to continue within that version, if it is an extent

	versionsExamined int    // the number of versions so far
	freedBytes       uint64 // the space that they would free
}

// step examines the next versions that one inode has in an era. It reports whether
// there were no inodes left.
func (s *freeScan) step(tx *txn.Tx, files *filedata.Files, era uint64) (done bool) {
	next := tx.ChangedPage(s.root, era, s.nextVersion.Ino, 1 /* limit */)
	if len(next) == 0 {
		return true
	}

	ino := next[0]
	first := s.nextVersion
	if first.Ino != ino {
		first = schema.VersionKey{Ino: ino, Era: era}
	}
	firstBlock := s.nextBlock
	end := schema.VersionKey{Ino: ino, Era: era + 1}

	// Unless the scan stops early, the next step starts at the next inode.
	s.nextVersion = schema.VersionKey{Ino: ino + 1, Era: era}
	s.nextBlock = 0

	tx.ScanVersions(first, end, func(key schema.VersionKey, born uint64, body []byte) bool {
		// Only the version at which the last step has stopped can be partly counted.
		if key != first {
			firstBlock = 0
		}

		s.versionsExamined++
		stepFull := s.versionsExamined%txn.ListPage == 0 || files.Effort() >= txn.ListPage
		if stepFull {
			s.nextVersion = key
			s.nextBlock = firstBlock
			return false
		}

		// A version is not freed if it already existed when an older snapshot that stays was taken.
		stillNeeded := s.lastKeptIndex != 0 && born <= s.lastKeptIndex
		if stillNeeded {
			return true
		}

		bytes, nextBlock := files.UnsharedBytes(key, born, body, firstBlock, txn.ListPage)
		s.freedBytes += bytes
		if nextBlock != 0 {
			// The extent is too large for this step, so the next one continues within it.
			s.nextVersion = key
			s.nextBlock = nextBlock
			return false
		}
		return true
	})
	return false
}

// Snapshots returns the snapshots of a dataset, oldest first.
func (cat *Catalog) Snapshots(path string) (all []Snapshot, err error) {
	var dataset *schema.Dataset
	err = cat.base.Inspect(func(tx *txn.Tx) error {
		var refusal *cause.Error
		if dataset, refusal = tx.Datasets.At(path); refusal != nil {
			return refusal
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	var previous, cumulative uint64
	for _, snapshot := range dataset.Snapshots {
		held, unique, err := cat.heldBy(dataset.Root, snapshot.Index, previous)
		if err != nil {
			return nil, err
		}

		cumulative += held
		previous = snapshot.Index
		if !snapshot.Hidden() {
			all = append(all, Snapshot{
				SnapshotSpec:    snapshot.SnapshotSpec,
				Index:           snapshot.Index,
				Usage:           snapshot.Usage,
				UniqueBytes:     unique,
				CumulativeBytes: cumulative,
				LacksMerged:     dataset.MergedFrom <= snapshot.Index && snapshot.Index < dataset.Merged,
			})
		}
	}
	return all, nil
}

// heldBy returns the bytes of the old versions that the snapshot with the given log index sees, but
// no newer snapshot. previous is the index of the snapshot before it, or 0. unique is the part of
// held that was created after previous, and so belongs to this snapshot alone.
func (cat *Catalog) heldBy(root schema.Ino, index, previous uint64) (held, unique uint64, err error) {
	first := heldKey(root, index, 1 /* oldest */)
	end := heldKey(root, index, math.MaxUint64 /* oldest */)
	err = cat.base.Inspect(func(tx *txn.Tx) error {
		tx.Space.ScanCounters(first, end, func(key schema.CounterKey, usage exportfs.Usage) bool {
			held += usage.Bytes
			if key.Oldest > previous {
				unique += usage.Bytes
			}
			return true
		})
		return nil
	})
	return held, unique, err
}
