package volume

import (
	"context"
	"fmt"
	"strings"

	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// Datasets returns all datasets; see dataset.Catalog.
func (v *Volume) Datasets() ([]dataset.Info, error) { return v.catalog.Datasets() }

// DatasetsIn returns the datasets at or below dir; see dataset.Catalog.
func (v *Volume) DatasetsIn(dir string) (out []dataset.Info, err error) {
	return v.catalog.DatasetsIn(dir)
}

// Dataset returns one dataset; see dataset.Catalog.
func (v *Volume) Dataset(path string) (d dataset.Info, err error) { return v.catalog.Dataset(path) }

// Snapshots returns the snapshots of a dataset; see dataset.Catalog.
func (v *Volume) Snapshots(path string) (all []dataset.Snapshot, err error) {
	return v.catalog.Snapshots(path)
}

// Locks returns, by path, the earliest and the latest time until which the snapshots of each
// dataset are locked. Datasets without locked snapshots are left out.
func (v *Volume) Locks() (map[string]dataset.Locks, error) { return v.catalog.Locks() }

// Owners lists the users and groups that own files in a dataset; see dataset.Catalog.
func (v *Volume) Owners(path string, fn func(u schema.OwnerUsage) bool) error {
	return v.catalog.Owners(path, fn)
}

// Frees returns the bytes that deleting the named snapshots of the dataset at path would free at
// least. It may stop counting once the sum reaches enough; see dataset.Catalog.
func (v *Volume) Frees(ctx context.Context, path string, names []string, enough uint64) (bytes uint64, err error) {
	return v.catalog.Frees(ctx, path, names, enough)
}

// SurveyExports describes the directories of a change of exports; see dataset.Catalog.
func (v *Volume) SurveyExports(added, removed []string) (existing, detached []string, err error) {
	return v.catalog.SurveyExports(added, removed)
}

// HasSnapshot reports whether a dataset at path has the named snapshot.
func (v *Volume) HasSnapshot(path, name string) (bool, error) {
	return v.catalog.HasSnapshot(path, name)
}

// CheckDatasets checks an export table against the snapshots; see dataset.Catalog.
func (v *Volume) CheckDatasets(exports []string, mayShare map[string]bool) error {
	return v.catalog.CheckDatasets(exports, mayShare)
}

// Sharing selects the paths that share a dataset if they are exported; see dataset.Catalog.
func (v *Volume) Sharing(paths []string) ([]string, error) { return v.catalog.Sharing(paths) }

// Unmarked selects the exports whose files may lack their marks; see dataset.Catalog.
func (v *Volume) Unmarked(paths []string) ([]string, error) { return v.catalog.Unmarked(paths) }

// Unfilled reports whether a directory could receive a whole export; see dataset.Catalog.
func (v *Volume) Unfilled(path string) (bool, error) { return v.catalog.Unfilled(path) }

// GivesWay reports whether an empty export yields to a transfer's file; see dataset.Catalog.
func (v *Volume) GivesWay(path string) (bool, error) { return v.catalog.GivesWay(path) }

// CheckVacant checks that a path could be created; see dataset.Catalog.
func (v *Volume) CheckVacant(path string) error { return v.catalog.CheckVacant(path) }

// RestoreRecords returns the last dataset.Command.SetRestores, or nil.
func (v *Volume) RestoreRecords() ([]byte, error) { return v.carriedRecords(schema.KeyRestores) }

// BackupRecords returns the last dataset.Command.SetBackups, or nil.
func (v *Volume) BackupRecords() ([]byte, error) { return v.carriedRecords(schema.KeyBackups) }

// carriedRecords returns what a leader has stored under a key for its successors, or nil.
func (v *Volume) carriedRecords(key []byte) (records []byte, err error) {
	err = v.base.Inspect(func(*txn.Tx) (err error) {
		records, err = schema.Get(v.base.Store, key)
		return err
	})
	return records, err
}

// MeasureSend returns about the amount that Send yields; see snapdiff.Measure.
func (v *Volume) MeasureSend(ctx context.Context, options snapdiff.SendOptions) (snapdiff.Amount, error) {
	return snapdiff.Measure(ctx, &v.base, options)
}

// Send yields the changes between two snapshots; see snapdiff.Send.
func (v *Volume) Send(
	ctx context.Context, options snapdiff.SendOptions, yield func(changes []snapdiff.Change, cursor []byte) error,
) error {
	return snapdiff.Send(ctx, &v.base, options, yield)
}

// Target returns a reader that finds the files of the dataset at path by their IDs.
func (v *Volume) Target(path string) snapdiff.Target {
	return snapdiff.Target{Base: &v.base, Path: path}
}

// Diff lists the paths that differ between two snapshots; see snapdiff.Diff.
func (v *Volume) Diff(
	ctx context.Context, path, from, to string, limit int,
) (found []snapdiff.Difference, more bool, err error) {
	return snapdiff.Diff(ctx, &v.base, path, from, to, limit)
}

// Browse calls read with a view of the dataset that has a path; see browse.Open.
func Browse(ctx context.Context, v *Volume, path string, read func(*browse.View) error) error {
	return browse.Open(ctx, &v.base, path, read)
}

// Paths finds a path for each of the inodes; see locate.Paths.
func (v *Volume) Paths(ctx context.Context, inos []schema.Ino) (map[schema.Ino]string, error) {
	return locate.Paths(ctx, &v.base, inos)
}

// Holders names the files and the exports' snapshots that need the given blocks; see
// locate.Holders.
func (v *Volume) Holders(ctx context.Context, blocks []content.Range) (map[schema.Ino]string, error) {
	return locate.Holders(ctx, &v.base, blocks)
}

// CheckRecords verifies all records, for tests; see fsck.All.
func (v *Volume) CheckRecords() error { return fsck.All(&v.base) }

// FindPaths is like Paths, at limited cost; see locate.Finder.Find.
func (v *Volume) FindPaths(
	finder *locate.Finder, inos []schema.Ino, search func() bool,
) (map[schema.Ino]string, error) {
	return finder.Find(&v.base, inos, search)
}

// CheckExport returns an error if a new export would be left out of the table, because a component
// of its path exists and is not a directory, or a transfer may still bring its directory.
func (v *Volume) CheckExport(spec *schema.ExportSpec) (err error) {
	v.View(func(tx *Tx) {
		tx.meta.Internal = true // The lookups must see the current files, even during a transfer.
		if outer := tx.datasets.AwaitedTransfer(spec); outer != nil {
			err = fmt.Errorf("%w, and the export starts when that has ended", outer.CheckIdle())
			return
		}
		err = tx.checkExportPath(spec.Path)
	})
	return err
}

// checkExportPath checks the components of a path. It stops at the first component that it cannot
// find.
func (tx *Tx) checkExportPath(path string) error {
	inode, status := tx.meta.Newest(schema.RootIno)
	if status != nfsstatus.OK {
		return nil
	}

	walked := ""
	for name := range strings.SplitSeq(strings.Trim(path, "/"), "/") {
		if name == "" {
			return nil // The path is "/".
		}
		walked += "/" + name

		inode, status = tx.Tree.Lookup(nil /* cred */, inode, name)
		switch {
		case status != nfsstatus.OK:
			return nil
		case inode.Type == schema.TypeSymlink:
			return fmt.Errorf("%s is a symbolic link; export the directory that it points to", walked)
		case inode.Type != schema.TypeDir:
			return fmt.Errorf("%s is not a directory", walked)
		}
	}
	return nil
}
