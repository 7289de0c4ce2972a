// Package browse finds files by their paths, now and in all snapshots of a dataset. It follows no
// symbolic links, and returns no file's content.
//
// It reads frozen metadata, so clients never wait for it. Looking up a name in one snapshot takes a
// read for each later one. To avoid the square of that, the records of a directory are read once
// for all snapshots, and each is attributed to those that see it.
package browse

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
)

// View is one dataset at one moment. Its methods take paths in the volume that lie in the dataset.
// They leave errors of the disk to Open.
type View struct {
	// Dataset must not be changed.
	Dataset *schema.Dataset
	// Present stands for the files that clients see. It has no name.
	Present *schema.Snapshot
	// Snapshots starts with the oldest.
	Snapshots []*schema.Snapshot

	ctx   context.Context
	tx    *txn.Tx
	files *filedata.Files
	live  *txn.Base // the volume itself, which alone has file data
}

// File is a file in a snapshot, or in View.Present.
type File struct {
	Name string
	In   *schema.Snapshot
	// Attr lacks the extended attributes, which can take a megabyte.
	Attr snapdiff.FileAttr
}

// Open calls read with a view of the innermost dataset at or above a path.
func Open(ctx context.Context, base *txn.Base, path string, read func(*View) error) error {
	frozen, err := base.Freeze(ctx)
	if err != nil {
		return err
	}
	defer frozen.Close()

	return filedata.Inspect(&frozen.Base, func(tx *txn.Tx, files *filedata.Files) error {
		view := &View{ctx: ctx, tx: tx, files: files, live: base}
		if err := view.attach(path); err != nil {
			return err
		}

		err := read(view)
		if ctx.Err() != nil {
			return context.Cause(ctx) // the results may be incomplete
		}
		return err
	})
}

// attach sets the exported fields.
func (v *View) attach(path string) error {
	roots := v.tx.Base.Datasets.ByPath
	top := path
	if roots[top] == 0 {
		top = schema.Enclosing(path, func(dir string) bool { return roots[dir] != 0 })
	}
	v.Dataset = v.tx.Datasets.Get(roots[top])
	if v.Dataset == nil || v.isClosed(v.Dataset) {
		return cause.Errorf(cause.NotFound, "%q is in no export: see `holdfast export list`", path)
	}

	v.Present = &schema.Snapshot{Index: schema.LiveEra}
	if v.Dataset.Transfer != nil {
		if !v.Dataset.Mirror || v.Dataset.Matches == 0 {
			return cause.Errorf(cause.Conflict, "%v: try again when that has ended", v.Dataset.CheckIdle())
		}
		v.Present.Index = v.Dataset.Matches
	}

	for _, snapshot := range v.Dataset.Snapshots {
		if !snapshot.Hidden() && snapshot.Index <= v.Present.Index {
			v.Snapshots = append(v.Snapshots, snapshot)
		}
	}
	return nil
}

// isClosed reports whether a dataset is kept from the clients of the export that encloses it.
func (v *View) isClosed(dataset *schema.Dataset) bool {
	return dataset != nil && dataset.Detached && !v.tx.Datasets.Exported(dataset.Path)
}

// Snapshot returns the snapshot with a name.
func (v *View) Snapshot(name string) (*schema.Snapshot, error) {
	snapshot := v.Dataset.SnapshotNamed(name)
	if snapshot == nil {
		return nil, cause.Missing("snapshot", name, "%s has no snapshot %.200q: see `holdfast snapshot list`",
			v.Dataset.Path, name)
	}
	return snapshot, nil
}

// Timeline returns all snapshots, followed by the present.
func (v *View) Timeline() []*schema.Snapshot { return append(slices.Clone(v.Snapshots), v.Present) }

// TopWithin returns the path of an export or a dataset at or below dir, or "".
func (v *View) TopWithin(dir string) string {
	for _, export := range v.tx.Exports() {
		if export.Path == dir || exportfs.IsBelow(export.Path, dir) {
			return export.Path
		}
	}
	for _, dataset := range v.tx.Datasets.All() {
		if dataset.Path == dir || exportfs.IsBelow(dataset.Path, dir) {
			return dataset.Path
		}
	}
	return ""
}

// Stat returns the file at a path, or nil.
func (v *View) Stat(path string, in *schema.Snapshot) *File {
	for ino := range v.resolve(path, []*schema.Snapshot{in}) {
		return v.file(ino, in)
	}
	return nil
}

// Trail returns the dataset's top directory and the file for each further name in a path, as far as
// they exist.
func (v *View) Trail(path string, in *schema.Snapshot) (trail []snapdiff.FileAttr) {
	found := holders{v.Dataset.Root: {in}}
	visit := func() {
		for ino := range found {
			if file := v.file(ino, in); file != nil {
				trail = append(trail, file.Attr)
			} else {
				found = nil
			}
		}
	}

	visit()
	for _, name := range v.Names(path) {
		found = v.lookup(found, name)
		visit()
	}
	return trail
}

// History returns the file at a path in each snapshot that has one, newest first.
func (v *View) History(path string) (files []*File) {
	for ino, snapshots := range v.resolve(path, v.Snapshots) {
		for _, snapshot := range snapshots {
			if file := v.file(ino, snapshot); file != nil {
				files = append(files, file)
			}
		}
	}
	slices.SortFunc(files, func(a, b *File) int { return compareAge(b.In, a.In) })
	return files
}

// Measure returns the size of a file in a snapshot, with all that is below it.
func (v *View) Measure(file *File) (snapdiff.Amount, error) {
	return snapdiff.MeasurePart(v.ctx, v.tx, v.files, v.Dataset, file.In, file.Attr.Ino)
}

// Names returns the names that lead from the dataset's top directory to a path.
func (v *View) Names(path string) []string {
	return splitPath(strings.TrimPrefix(path, v.Dataset.Path))
}

func splitPath(path string) []string {
	return strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
}

// compareAge puts older snapshots first. The present of a mirror can have the index of a snapshot,
// which it then follows because it has no name.
func compareAge(a, b *schema.Snapshot) int {
	return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(b.Name, a.Name))
}

// holders lists the inodes that have had one path, each with those snapshots, oldest first.
type holders map[schema.Ino][]*schema.Snapshot

// resolve follows a path in several snapshots at once.
func (v *View) resolve(path string, in []*schema.Snapshot) holders {
	found := holders{v.Dataset.Root: in}
	for _, name := range v.Names(path) {
		found = v.lookup(found, name)
	}
	return found
}

// lookup follows one name. A path ends at anything but a directory, which alone has entries.
func (v *View) lookup(dirs holders, name string) holders {
	found := holders{}
	first := v.tx.Base.FirstCookie(name)
	v.scan(dirs, first, func(cookie uint64, entry *schema.Dirent, seenBy []*schema.Snapshot, _ int) bool {
		if entry.Name == name && len(seenBy) > 0 {
			found[entry.Ino] = append(found[entry.Ino], seenBy...)
		}
		return cookie <= first+schema.MaxOrdinal
	})

	for _, snapshots := range found {
		slices.SortFunc(snapshots, compareAge)
	}
	return found
}

// A visitFunc gets the record of an entry, the snapshots that see it, and the number of earlier
// calls for the same directory and era. It returns false to skip the rest of that era.
type visitFunc func(cookie uint64, entry *schema.Dirent, seenBy []*schema.Snapshot, earlier int) (more bool)

// scan visits the current and the preserved entries of directories, from a cookie on.
func (v *View) scan(dirs holders, first uint64, visit visitFunc) {
	for dir, snapshots := range dirs {
		if len(snapshots) == 0 || v.ctx.Err() != nil {
			continue
		}

		// The transaction keeps the errors of both scans.
		calls := 0
		_ = v.tx.Dirents.Scan(dir, first, schema.EndCookie, func(cookie uint64, entry *schema.Dirent) bool {
			calls++
			return visit(cookie, entry, seeing(snapshots, entry, schema.LiveEra), calls-1)
		})

		from := schema.VersionKey{Ino: dir, Era: snapshots[0].Index, Kind: schema.VersionDirent, N: first}
		v.tx.ScanEras(from, func(version schema.VersionKey, _ uint64, body []byte, earlier int) bool {
			entry, err := schema.DecodeDirent(body)
			if err != nil {
				_ = v.tx.Corrupt("a version", version.Encode())
				return false
			}
			return visit(version.N, &entry, seeing(snapshots, &entry, version.Era), earlier)
		})
	}
}

// seeing returns those of the sorted snapshots that see an entry of an era.
func seeing(snapshots []*schema.Snapshot, entry *schema.Dirent, era uint64) []*schema.Snapshot {
	if entry.IsTombstone() {
		return nil
	}
	end := sort.Search(len(snapshots), func(i int) bool { return snapshots[i].Index > era })
	first := sort.Search(end, func(i int) bool { return snapshots[i].Index >= entry.Born })
	return snapshots[first:end]
}

// file describes an inode. It returns nil for a nested dataset in a snapshot, and for a closed one.
func (v *View) file(ino schema.Ino, in *schema.Snapshot) *File {
	inode := v.inode(ino, in)
	if inode == nil || v.isClosed(v.tx.Datasets.Get(ino)) {
		return nil
	}
	return &File{In: in, Attr: snapdiff.BasicAttributes(inode)}
}

func (v *View) inode(ino schema.Ino, in *schema.Snapshot) *schema.Inode {
	if in.Index != schema.LiveEra {
		return v.tx.VersionOf(v.Dataset.Root, ino, in)
	}
	inode, _ := v.tx.Newest(ino) // the transaction keeps the error
	return inode
}
