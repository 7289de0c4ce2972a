package repository

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"holdfast/internal/base/abridge"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// Reader reads one backup. It is not safe for concurrent use.
type Reader struct {
	Backup
	// Source is nil in the backups of early builds.
	Source *Source
	trees  []tree
	f      *frameReader
	// intact holds the sizes of the packs that Verify has checked. Their data is not read again,
	// and is missing from the changes.
	intact map[string]int
}

// Read opens the backup with the given name, or the one with the newest data if the name is empty.
func (r *Repository) Read(ctx context.Context, name string) (*Reader, error) {
	all, err := r.Backups(ctx)
	if err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s holds %w", r.bucket, ErrNone)
	}
	for i, b := range slices.Backward(all) {
		// Among the other backups the order decides, because a clock may have been wrong.
		outdated := b.AsIs && slices.ContainsFunc(all[:i], func(earlier Backup) bool { return earlier.Time.After(b.Time) })
		if (name == "" && !outdated) || b.Name == name {
			m, err := r.readManifest(ctx, b.Manifest)
			return &Reader{Backup: b, Source: m.Source, trees: m.Exports, f: r.newFrameReader()}, err
		}
	}
	return nil, r.errNoBackup(name)
}

func (r *Repository) errNoBackup(name string) error {
	return fmt.Errorf("backup %q %w in %s: `holdfast backup list`, with the volume or --repository, shows the backups", name, ErrNotFound, r.bucket)
}

// Exports returns the paths of the backup's exports.
func (rd *Reader) Exports() (paths []string) {
	for i := range rd.trees {
		paths = append(paths, rd.trees[i].Path)
	}
	slices.Sort(paths)
	return paths
}

// Selection is the part of a backup to restore.
type Selection struct {
	Export string
	// Path is a file or directory, relative to the export. It is empty for the whole export.
	Path string
	// As, if set, makes the selection the only entry of a top directory, under this name. Otherwise
	// the selection is the top directory itself.
	As string
	// After is the position of the last batch that has been applied already.
	After Position
	// Lost, if set, is told of everything that damage has cost, also before After, and the rest is
	// still yielded. Otherwise damage is an error.
	Lost func(Loss)
}

// Position counts the changes and the losses up to the end of a batch.
type Position struct{ Changes, Losses uint64 }

// ErrDamageChanged means that the changes up to Selection.After are no longer the same.
var ErrDamageChanged = errors.New("the repository was damaged or repaired while the restore was interrupted")

var errLostInVolume = damaged("some data was unreadable in the volume when the backup was made")

// LossKind says what is lost of a path.
type LossKind string

// The values of LossKind.
const (
	LostFile    LossKind = "file"    // the file, or the directory with everything in it
	LostEntries LossKind = "entries" // some of the names in the directory
	LostData    LossKind = "data"    // a range of the file, which becomes a hole
)

// Loss is a part of a backup that cannot be read.
type Loss struct {
	Kind     LossKind
	Path     string // in the volume that was backed up
	Off, Len uint64
	Err      error
}

// Changes yields the changes that create a selection from nothing, in batches. done is the value of
// Selection.After that continues after a batch. A batch is valid only during the call.
func (rd *Reader) Changes(ctx context.Context, sel Selection, yield func(changes []snapdiff.Change, done Position) error) error {
	w, top, err := rd.find(ctx, sel)
	if err != nil {
		return err
	}
	w.yield = yield
	w.path = []string{sel.Export, sel.Path}
	if sel.As == "" {
		err = w.file(ctx, top, 0, "")
	} else if err = w.emit(ctx, snapdiff.Change{Kind: snapdiff.ChangeInode, ID: schema.RootID, Attr: snapdiff.FileAttr{Type: schema.TypeDir, Mode: 0o700}}, nil); err == nil {
		w.shift = 1 // makes room for that directory
		err = w.file(ctx, top, schema.RootID, sel.As)
	}
	for err == nil && len(w.dirs) > 0 {
		err = w.step(ctx)
	}
	if errors.Is(err, ErrDamaged) {
		if extra := len(w.path) - 2*shownNames; extra > 0 {
			w.path = slices.Replace(w.path, shownNames, shownNames+extra, "...")
		}
		return fmt.Errorf("%s: %w", path.Join(w.path...), err)
	} else if err != nil {
		return err
	} else if w.done.Changes < w.after.Changes {
		return ErrDamageChanged
	}
	return w.flush()
}

// Check returns an error if the backup does not have a selection, or if damage has cost all of it.
func (rd *Reader) Check(ctx context.Context, sel Selection) error {
	w, top, err := rd.find(ctx, sel)
	if err == nil {
		_, _, err = w.inode(ctx, top)
	}
	return err
}

// find returns the top file of a selection.
func (rd *Reader) find(ctx context.Context, sel Selection) (w *walker, id schema.FileID, err error) {
	t := findTree(rd.trees, sel.Export)
	if t == nil {
		return nil, 0, fmt.Errorf("export %s %w in backup %s", sel.Export, ErrNotFound, rd.Name)
	}
	w = &walker{f: rd.f, intact: rd.intact, after: sel.After, lost: sel.Lost, holes: map[schema.FileID][]Loss{}, seen: map[schema.FileID]uint64{}, above: map[schema.FileID]bool{}}
	if w.stack, err = rd.f.indexes(ctx, t.Tables); err != nil {
		return nil, 0, err
	}
	id = schema.RootID
	for _, name := range strings.FieldsFunc(sel.Path, func(r rune) bool { return r == '/' }) {
		records := rd.f.scan(ctx, w.stack, id, id)
		want := key{id: id, kind: kindEntry, name: name}
		r, err := records()
		for err == nil && r != nil && r.compare(&want) < 0 {
			r, err = records()
		}
		if err != nil {
			return nil, 0, err
		}
		if r == nil || r.key != want || r.child == 0 {
			return nil, 0, fmt.Errorf("%s %w in backup %s", path.Join(sel.Export, sel.Path), ErrNotFound, rd.Name)
		}
		id = r.child
	}
	return w, id, nil
}

const (
	// maxSeenWords bounds walker.seen, which is enough for 130 million files with dense IDs. Beyond
	// it, a file with several names may be sent again. The order of changes depends on both
	// constants.
	maxSeenWords = 2 << 20
	// entriesAtOnce is how many entries of a directory are visited in the order of their IDs, which
	// is roughly the order of their records and their data.
	entriesAtOnce = 1 << 16
	// shownNames is how many names from each end of a long path an error has.
	shownNames = 32
	// entryBytes is roughly the memory that an entry takes without its name.
	entryBytes = 32
	// maxPathNames is the number of names beyond which a path is certain to be abridged.
	maxPathNames = abridge.PathBytes / 2
)

// walker visits a tree depth first. It does not recurse, because a tree can have any depth.
type walker struct {
	f     *frameReader
	stack []*index
	shift schema.FileID            // is added to the IDs
	seen  map[schema.FileID]uint64 // a bitmap of the files that were sent
	dirs  []directory              // the directories that are being visited, outermost first
	above map[schema.FileID]bool   // their IDs
	path  []string
	// held is the memory of the entries in dirs. The first unloaded of dirs have none; see unload.
	held, unloaded int

	intact map[string]int
	lost   func(Loss)
	losses uint64
	holes  map[schema.FileID][]Loss // for the other names of the files that have lost data

	after, done Position
	batch       []snapdiff.Change
	batchBytes  int
	yield       func([]snapdiff.Change, Position) error
}

// directory is what remains to be visited of a directory.
type directory struct {
	id      schema.FileID
	depth   int     // the length of its walker.path
	entries []entry // the rest of the current page
	records source  // nil after the last
	// These count the entries before the current page, in it, and those of it that were visited.
	before, count, visited int
	bytes                  int // the memory of the page
}

type entry struct {
	name  string
	child schema.FileID
}

// file sends a file and its name in the directory parent, if there is one. It leaves a directory's
// entries to step.
func (w *walker) file(ctx context.Context, id, parent schema.FileID, name string) error {
	link := snapdiff.Change{Kind: snapdiff.ChangeLink, ID: parent, Name: name, Child: id + w.shift}
	n, records, err := w.inode(ctx, id)
	if err != nil {
		return w.lose(Loss{Kind: LostFile, Err: err})
	}
	if seen := w.visit(id); w.above[id] || (seen && n.attr.Type == schema.TypeDir) {
		return w.lose(Loss{Kind: LostFile, Err: damaged("the directory has two names")})
	} else if seen {
		for _, l := range w.holes[id] {
			w.report(l)
		}
		return w.emit(ctx, link, nil)
	}
	err = w.emit(ctx, snapdiff.Change{Kind: snapdiff.ChangeInode, ID: id + w.shift, Attr: *n.attr, Fresh: n.attr.Type == schema.TypeFile}, nil)
	if err == nil && parent != 0 {
		err = w.emit(ctx, link, nil)
	}
	if err != nil {
		return err
	}
	if n.attr.Type == schema.TypeDir {
		w.dirs = append(w.dirs, directory{id: id, depth: len(w.path), records: records})
		w.above[id] = true
		return nil
	}
	loseData := func(from, to uint64, err error) error {
		l := Loss{Kind: LostData, Off: from, Len: to - from, Err: err}
		if errors.Is(err, ErrDamaged) && from < to {
			w.holes[id] = append(w.holes[id], l)
		}
		return w.lose(l)
	}
	var end uint64
	err = records.each(func(r *record) error {
		if r.isTombstone() {
			return nil
		} else if r.kind != kindExtent || r.end() > n.attr.Size {
			return damaged("the file has a stray record")
		}
		end = r.end()
		if r.skip == skipLost {
			return loseData(r.off, end, errLostInVolume)
		}
		return loseData(r.off, end, w.emit(ctx, snapdiff.Change{Kind: snapdiff.ChangeData, ID: id + w.shift, Off: r.off, Len: r.len}, r))
	})
	return loseData(end, n.attr.Size, err)
}

// inode returns the first record of a file, and the others.
func (w *walker) inode(ctx context.Context, id schema.FileID) (*record, source, error) {
	records := w.f.scan(ctx, w.stack, id, id)
	n, err := records()
	if err == nil && (n == nil || n.attr == nil) {
		err = damaged("the file has no inode")
	}
	return n, records, err
}

// lose records a loss at the current path if l.Err is damage that the caller accepts. Otherwise it
// returns l.Err.
func (w *walker) lose(l Loss) error {
	if w.lost == nil || !errors.Is(l.Err, ErrDamaged) {
		return l.Err
	}
	w.report(l)
	return nil
}

func (w *walker) report(l Loss) {
	names := w.path
	if len(names) > 2*maxPathNames { // the gap is within the part that is abridged
		names = slices.Concat(names[:maxPathNames], names[len(names)-maxPathNames:])
	}
	l.Path = abridge.Path(path.Join(names...))
	w.losses++
	w.lost(l)
}

// visit marks a file as seen, and reports whether it already was.
func (w *walker) visit(id schema.FileID) bool {
	if len(w.seen) == maxSeenWords {
		clear(w.seen)
	}
	word := w.seen[id/64]
	bit := uint64(1) << (id % 64)
	w.seen[id/64] = word | bit
	return word&bit != 0
}

// step visits the next entry of the innermost directory, reads more of them, or leaves it.
func (w *walker) step(ctx context.Context) error {
	d := &w.dirs[len(w.dirs)-1]
	w.path = w.path[:d.depth]
	switch {
	case w.unloaded == len(w.dirs):
		w.unloaded--
		return w.reload(ctx, d)
	case len(d.entries) > 0:
		e := d.entries[0]
		d.visited++
		d.entries = d.entries[1:]
		w.path = append(w.path, e.name)
		return w.file(ctx, e.child, d.id+w.shift, e.name)
	case d.records == nil:
		w.release(d)
		delete(w.above, d.id)
		w.dirs = w.dirs[:len(w.dirs)-1]
		return nil
	}

	w.release(d)
	for d.records != nil && len(d.entries) < entriesAtOnce {
		switch r, err := d.records(); {
		case r == nil || err != nil:
			if err := w.lose(Loss{Kind: LostEntries, Err: err}); err != nil {
				return err
			}
			d.records = nil
		case r.child != 0:
			d.entries = append(d.entries, entry{r.name, r.child})
		}
	}

	d.before += d.count
	d.count = len(d.entries)
	d.visited = 0
	w.hold(d)
	return context.Cause(ctx)
}

// hold sorts the page that the innermost directory has read, and makes room for it.
func (w *walker) hold(d *directory) {
	slices.SortStableFunc(d.entries, func(a, b entry) int { return cmp.Compare(a.child, b.child) })
	for _, e := range d.entries {
		d.bytes += entryBytes + len(e.name)
	}
	w.held += d.bytes

	for w.held > w.f.r.limits.memory && w.unloaded < len(w.dirs)-1 {
		w.unload(&w.dirs[w.unloaded])
		w.unloaded++
	}
}

// release drops the page of a directory.
func (w *walker) release(d *directory) {
	w.held -= d.bytes
	d.entries = nil
	d.bytes = 0
}

// unload frees the memory of an outer directory until the walk returns to it. Otherwise nested
// large directories would take a page each. Smaller pages are no remedy, because the order of the
// changes must stay the same for a restore that another release continues.
func (w *walker) unload(d *directory) {
	w.release(d)
	if d.records != nil {
		d.records = merged(nil) // only marks that there are more, and keeps no blocks in memory
	}
	if d.depth > maxPathNames {
		w.path[d.depth-1] = abridge.Ellipsis
	}
}

// reload undoes unload.
func (w *walker) reload(ctx context.Context, d *directory) error {
	if d.records == nil && d.visited == d.count {
		return nil
	}

	records := w.f.scan(ctx, w.stack, d.id, d.id)
	for skip := d.before; len(d.entries) < d.count; {
		r, err := records()
		switch {
		case err != nil:
			return err
		case r == nil:
			return ErrDamageChanged
		case r.child == 0: // not an entry
		case skip > 0:
			skip--
		default:
			d.entries = append(d.entries, entry{r.name, r.child})
		}
	}

	if d.records != nil {
		d.records = records
	}
	w.hold(d)
	d.entries = d.entries[d.visited:]
	return nil
}

// emit adds a change to the batch, with the data of an extent if there is one.
func (w *walker) emit(ctx context.Context, c snapdiff.Change, extent *record) (err error) {
	applied := w.done.Changes < w.after.Changes
	// Data that has been applied is read only to find the losses in it again.
	if extent != nil && (!applied || w.losses < w.after.Losses) && (w.intact == nil || int(extent.at.Off) >= w.intact[extent.at.Pack.in(packsDir)]) {
		if c.Data, err = w.f.data(ctx, extent); err != nil {
			return err
		}
	}
	if applied {
		w.done = (Position{w.done.Changes + 1, w.losses})
		if w.done.Changes == w.after.Changes && w.done != w.after {
			return ErrDamageChanged
		}
		return nil
	}
	size := len(c.Data) + c.Attr.Bytes()
	if len(w.batch) == snapdiff.MaxBatchChanges || w.batchBytes+size > snapdiff.MaxBatchData {
		if err := w.flush(); err != nil {
			return err
		}
	}
	w.batch = append(w.batch, c)
	w.batchBytes = w.batchBytes + size
	w.done = Position{w.done.Changes + 1, w.losses}
	return nil
}

func (w *walker) flush() error {
	batch := w.batch
	w.batch = batch[:0]
	w.batchBytes = 0
	if len(batch) == 0 {
		return nil
	}
	return w.yield(batch, w.done)
}
