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
	frames *frameReader
	// intactSizes holds the sizes of the packs that Verify has checked. Their data is not read
	// again, and is missing from the changes.
	intactSizes map[string]int
}

// Read opens the backup with the given name, or the one with the newest data if the name is empty.
func (r *Repository) Read(ctx context.Context, name string) (*Reader, error) {
	backups, err := r.Backups(ctx)
	if err != nil {
		return nil, err
	}
	if len(backups) == 0 {
		return nil, fmt.Errorf("%s holds %w", r.bucket, ErrNone)
	}

	for i, backup := range slices.Backward(backups) {
		isDefault := name == "" && !isOutdated(backup, backups[:i])
		if isDefault || backup.Name == name {
			contents, err := r.readManifest(ctx, backup.Manifest)
			return &Reader{
				Backup: backup,
				Source: contents.Source,
				trees:  contents.Exports,
				frames: r.newFrameReader(),
			}, err
		}
	}
	return nil, r.errNoBackup(name)
}

// isOutdated reports whether one of the earlier backups has newer data than backup.
func isOutdated(backup Backup, earlier []Backup) bool {
	// Only a backup of an out-of-date copy is judged by its time. Among the others the order
	// decides, because a clock may have been wrong.
	if !backup.AsIs {
		return false
	}
	return slices.ContainsFunc(earlier, func(other Backup) bool { return other.Time.After(backup.Time) })
}

func (r *Repository) errNoBackup(name string) error {
	return fmt.Errorf("backup %q %w in %s: `holdfast backup list`, with the volume or --repository, shows the backups",
		name, ErrNotFound, r.bucket)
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
	// FilesFirst yields all other files before the directories and the names, which reads the
	// repository in order. It has no effect if there is a Path. A Position is valid only for the
	// same value, and release 1.0 knows only false.
	FilesFirst bool
	// After is the position of the last batch that has been applied already.
	After Position
	// OnLoss, if set, is called for each part that damage has made unreadable, including those
	// before After, and the readable parts are still yielded. Otherwise damage is an error.
	OnLoss func(Loss)
}

// Position counts the changes and the losses up to the end of a batch.
type Position struct{ Changes, Losses uint64 }

// ErrDamageChanged means that the changes up to Selection.After are no longer the same.
var ErrDamageChanged = errors.New("the repository was damaged or repaired while the restore was interrupted")

var errLostInVolume = damaged("some data was unreadable in the volume when the backup was made")

var errStrayRecord = damaged("the file has a stray record")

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
func (rd *Reader) Changes(
	ctx context.Context, sel Selection, yield func(changes []snapdiff.Change, done Position) error,
) error {
	walk, top, err := rd.find(ctx, sel)
	if err != nil {
		return err
	}
	walk.yield = yield
	walk.path = []string{sel.Export, sel.Path}
	if sel.FilesFirst && sel.Path == "" {
		walk.filePass = walk.newFilePass()
		walk.maxSeenWords = maxSeenDirWords
	} else if rd.intactSizes == nil {
		stop := rd.frames.prefetch(ctx, walk.scout(ctx, top))
		defer stop()
	}

	err = walk.run(ctx, top, sel.As)
	if errors.Is(err, ErrDamaged) {
		// The walk has stopped at the damaged file. The middle of a long path is left out.
		if extra := len(walk.path) - 2*shownNames; extra > 0 {
			walk.path = slices.Replace(walk.path, shownNames, shownNames+extra, "...")
		}
		return fmt.Errorf("%q: %w", path.Join(walk.path...), err)
	}
	if err != nil {
		return err
	}

	if walk.position.Changes < walk.resumeAfter.Changes {
		// The walk has yielded fewer changes than the interrupted restore had already applied.
		return ErrDamageChanged
	}
	return walk.flush()
}

// Check returns an error if the backup does not have a selection, or if damage has made the
// selection's top file or directory unreadable.
func (rd *Reader) Check(ctx context.Context, sel Selection) error {
	walk, top, err := rd.find(ctx, sel)
	if err != nil {
		return err
	}
	_, _, err = walk.inode(ctx, top)
	return err
}

// find returns a walker for a selection, and the selection's top file.
func (rd *Reader) find(ctx context.Context, sel Selection) (*walker, schema.FileID, error) {
	export := findTree(rd.trees, sel.Export)
	if export == nil {
		return nil, 0, fmt.Errorf("export %s %w in backup %s", sel.Export, ErrNotFound, rd.Name)
	}
	stack, err := rd.frames.indexes(ctx, export.Tables, false /* withPacks */)
	if err != nil {
		return nil, 0, err
	}
	walk := newWalker(rd.frames, stack)
	walk.intactSizes = rd.intactSizes
	walk.resumeAfter = sel.After
	walk.onLoss = sel.OnLoss

	id := schema.RootID
	for _, name := range strings.FieldsFunc(sel.Path, func(r rune) bool { return r == '/' }) {
		id, err = walk.lookup(ctx, id, name)
		if err != nil {
			return nil, 0, err
		}
		if id == 0 {
			return nil, 0, fmt.Errorf("%s %w in backup %s", path.Join(sel.Export, sel.Path), ErrNotFound, rd.Name)
		}
	}
	return walk, id, nil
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
	frames    *frameReader
	indexes   []*index
	idShift   schema.FileID            // is added to the IDs
	seen      map[schema.FileID]uint64 // a bitmap of the files that were sent
	dirs      []directory              // the directories that are being visited, outermost first
	ancestors map[schema.FileID]bool   // their IDs
	path      []string
	// heldBytes is the memory that the entries in dirs take.
	heldBytes int
	// unloadedDirs is the number of outermost dirs whose entries were dropped; see unload.
	unloadedDirs int

	maxSeenWords int
	filePass     *filePass // nil without Selection.FilesFirst
	// preview, if set, gets the arguments of emit in its place.
	preview func(change *snapdiff.Change, extent *record) error

	// intactSizes is Reader.intactSizes: the sizes of the packs that Verify has checked, by name.
	intactSizes map[string]int
	onLoss      func(Loss)
	losses      uint64
	holes       map[schema.FileID][]Loss // for the other names of the files that have lost data

	resumeAfter, position Position
	batch                 []snapdiff.Change
	batchBytes            int
	yield                 func([]snapdiff.Change, Position) error
}

func newWalker(frames *frameReader, indexes []*index) *walker {
	return &walker{
		frames:       frames,
		indexes:      indexes,
		maxSeenWords: maxSeenWords,
		holes:        map[schema.FileID][]Loss{},
		seen:         map[schema.FileID]uint64{},
		ancestors:    map[schema.FileID]bool{},
	}
}

// directory is what remains to be visited of a directory.
type directory struct {
	id        schema.FileID
	depth     int     // the length of its walker.path
	entries   []entry // the rest of the current page
	records   source  // nil after the last
	pageStart int     // entries before the current page
	pageLen   int     // entries in the page
	visited   int     // entries of the page that were visited
	bytes     int     // the memory of the page
}

func (d *directory) hasMorePages() bool { return d.records != nil }

type entry struct {
	name  string
	child schema.FileID
}

// lookup returns the file that has a name in a directory, or 0 if there is none.
func (w *walker) lookup(ctx context.Context, dir schema.FileID, name string) (schema.FileID, error) {
	records := w.entriesFrom(ctx, dir, name)
	want := key{id: dir, kind: kindEntry, name: name}
	for {
		rec, err := records()
		if err != nil {
			return 0, err
		}
		if rec == nil || rec.compare(&want) > 0 {
			return 0, nil
		}
		if rec.key == want {
			return rec.child, nil
		}
	}
}

// run sends top and everything below it. If name is not empty, top gets that name in a new root
// directory.
func (w *walker) run(ctx context.Context, top schema.FileID, name string) error {
	var parent schema.FileID
	if name != "" {
		if err := w.emit(ctx, snapdiff.PrivateTop(), nil); err != nil {
			return err
		}
		parent = schema.RootID
		w.idShift = 1 // frees the ID that the new root has taken
	}

	if err := w.sendFile(ctx, top, parent, name); err != nil {
		return err
	}
	if w.filePass != nil && len(w.dirs) > 0 {
		if err := w.filePass.run(ctx); err != nil {
			return err
		}
	}
	for len(w.dirs) > 0 {
		if err := w.step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// sendFile sends a file and its name in the directory parent, if there is one. It leaves a
// directory's entries to step.
func (w *walker) sendFile(ctx context.Context, id, parent schema.FileID, name string) error {
	link := snapdiff.Change{Kind: snapdiff.ChangeLink, ID: parent, Name: name, Child: id + w.idShift}
	if w.filePass.knowsSent(id) {
		return w.sendName(ctx, id, link)
	}

	inode, records, err := w.inode(ctx, id)
	if err != nil {
		return w.lose(Loss{Kind: LostFile, Err: err})
	}
	attr := inode.attr
	if attr.Type != schema.TypeDir && w.filePass.covers(id) {
		return w.sendName(ctx, id, link)
	}

	// The bitmap can forget files, so only w.ancestors is sure to catch a cycle.
	seen := w.markSeen(id)
	repeatedDir := seen && attr.Type == schema.TypeDir
	if w.ancestors[id] || repeatedDir {
		return w.lose(Loss{Kind: LostFile, Err: damaged("the directory has two names")})
	}
	if seen {
		return w.sendName(ctx, id, link) // another hard link
	}

	if err := w.emitInode(ctx, inode); err != nil {
		return err
	}
	hasParent := parent != 0
	if hasParent {
		if err := w.emit(ctx, link, nil); err != nil {
			return err
		}
	}

	if attr.Type == schema.TypeDir {
		w.dirs = append(w.dirs, directory{id: id, depth: len(w.path), records: records})
		w.ancestors[id] = true
		return nil
	}
	return w.sendExtents(ctx, id, attr.Size, records)
}

// sendName sends a name of a file that has been sent. The file's losses apply to each of its names.
func (w *walker) sendName(ctx context.Context, id schema.FileID, link snapdiff.Change) error {
	for _, loss := range w.holes[id] {
		if err := w.lose(loss); err != nil {
			return err
		}
	}
	return w.emit(ctx, link, nil)
}

// emitInode emits the change that creates a file.
func (w *walker) emitInode(ctx context.Context, inode *record) error {
	creation := snapdiff.Change{
		Kind:  snapdiff.ChangeInode,
		ID:    inode.id + w.idShift,
		Attr:  *inode.attr,
		Fresh: inode.attr.Type == schema.TypeFile,
	}
	return w.emit(ctx, creation, nil)
}

// emitExtent emits the data of an extent that is no hole.
func (w *walker) emitExtent(ctx context.Context, extent *record) error {
	if extent.skip == skipLost {
		return errLostInVolume
	}
	change := snapdiff.Change{Kind: snapdiff.ChangeData, ID: extent.id + w.idShift, Off: extent.off, Len: extent.len}
	return w.emit(ctx, change, extent)
}

// sendExtents sends the data of a file, given the records that follow its inode. size is the file's
// size, which no extent may exceed. Unreadable ranges go to loseData.
func (w *walker) sendExtents(ctx context.Context, id schema.FileID, size uint64, records source) error {
	var end uint64
	err := records.each(func(rec *record) error {
		if rec.isTombstone() {
			return nil
		}
		if rec.kind != kindExtent || rec.end() > size {
			return errStrayRecord
		}

		end = rec.end()
		if err := w.emitExtent(ctx, rec); err != nil {
			return w.loseData(id, rec.off, end, err)
		}
		return nil
	})
	if err != nil {
		// Without its records, the rest of the file cannot be found.
		return w.loseData(id, end, size, err)
	}
	return nil
}

// loseData is like lose for a range of a file. It remembers the loss for the file's other names.
func (w *walker) loseData(id schema.FileID, from, to uint64, err error) error {
	loss := Loss{Kind: LostData, Off: from, Len: to - from, Err: err}
	if errors.Is(err, ErrDamaged) && from < to {
		w.holes[id] = append(w.holes[id], loss)
	}
	return w.lose(loss)
}

// inode returns the inode record of a file, and a source of the entries or extents that follow it.
func (w *walker) inode(ctx context.Context, id schema.FileID) (*record, source, error) {
	records := w.frames.scan(ctx, w.indexes, id, id)
	first, err := records()
	if err != nil {
		return nil, nil, err
	}
	if first == nil || first.attr == nil {
		return nil, nil, damaged("the file has no inode")
	}
	return first, records, nil
}

// lose records a loss at the current path and returns nil, if loss.Err is an ErrDamaged and
// Selection.OnLoss is set. Otherwise it returns loss.Err.
func (w *walker) lose(loss Loss) error {
	if w.onLoss == nil || !errors.Is(loss.Err, ErrDamaged) {
		return loss.Err
	}
	w.report(loss)
	return nil
}

// report tells the caller of a loss at the current path.
func (w *walker) report(loss Loss) {
	names := w.path
	if len(names) > 2*maxPathNames {
		// The names in the middle need not be joined, because they would be abridged anyway.
		names = slices.Concat(names[:maxPathNames], names[len(names)-maxPathNames:])
	}
	loss.Path = abridge.Path(path.Join(names...))

	w.losses++
	w.onLoss(loss)
}

// markSeen marks a file as seen, and reports whether it already was.
func (w *walker) markSeen(id schema.FileID) bool {
	if len(w.seen) == w.maxSeenWords {
		// This bounds the memory. At worst, a file with several names is sent again.
		clear(w.seen)
	}

	word := w.seen[id/64]
	bit := uint64(1) << (id % 64)
	w.seen[id/64] = word | bit
	return word&bit != 0
}

// step visits the next entry of the innermost directory, reads more of them, or leaves it.
func (w *walker) step(ctx context.Context) error {
	dir := &w.dirs[len(w.dirs)-1]
	w.path = w.path[:dir.depth]

	switch {
	case w.unloadedDirs == len(w.dirs):
		// The walk has returned to a directory whose entries were dropped to save memory.
		w.unloadedDirs--
		return w.reload(ctx, dir)
	case len(dir.entries) > 0:
		next := dir.entries[0]
		dir.visited++
		dir.entries = dir.entries[1:]
		w.path = append(w.path, next.name)
		return w.sendFile(ctx, next.child, dir.id+w.idShift, next.name)
	case !dir.hasMorePages():
		w.release(dir)
		delete(w.ancestors, dir.id)
		w.dirs = w.dirs[:len(w.dirs)-1]
		return nil
	default:
		return w.nextPage(ctx, dir)
	}
}

// nextPage reads the next page of the innermost directory, which is up to entriesAtOnce entries, in
// place of the current one. The records may come from a cache that ignores ctx, so it checks for
// cancellation itself.
func (w *walker) nextPage(ctx context.Context, dir *directory) error {
	w.release(dir)
	for len(dir.entries) < entriesAtOnce {
		rec, readErr := dir.records()
		if readErr != nil {
			if err := w.lose(Loss{Kind: LostEntries, Err: readErr}); err != nil {
				return err
			}
			dir.records = nil
			break
		}
		if rec == nil {
			dir.records = nil
			break
		}
		// A removed entry has no child.
		if rec.child != 0 {
			dir.entries = append(dir.entries, entry{name: rec.name, child: rec.child})
		}
	}

	dir.pageStart += dir.pageLen
	dir.pageLen = len(dir.entries)
	dir.visited = 0
	w.admitPage(dir)
	return context.Cause(ctx)
}

// admitPage sorts the entries that the innermost directory has read by file ID, which is roughly
// their order in the packs. It counts their memory, and unloads outer directories while the total
// exceeds limits.memoryBytes.
func (w *walker) admitPage(dir *directory) {
	slices.SortStableFunc(dir.entries, func(a, b entry) int { return cmp.Compare(a.child, b.child) })
	for _, item := range dir.entries {
		dir.bytes += entryBytes + len(item.name)
	}
	w.heldBytes += dir.bytes

	outerDirs := len(w.dirs) - 1
	for w.heldBytes > w.frames.repo.limits.memoryBytes && w.unloadedDirs < outerDirs {
		w.unload(&w.dirs[w.unloadedDirs])
		w.unloadedDirs++
	}
}

// release drops the entries that a directory holds in memory.
func (w *walker) release(dir *directory) {
	w.heldBytes -= dir.bytes
	dir.entries = nil
	dir.bytes = 0
}

// unload frees the memory of an outer directory until the walk returns to it. Otherwise nested
// large directories would take a page each. Smaller pages are no remedy, because the order of the
// changes must stay the same for a restore that another release continues.
func (w *walker) unload(dir *directory) {
	w.release(dir)
	if dir.records != nil {
		// An empty source still marks that there are more entries, but keeps no blocks in memory.
		dir.records = merged(nil)
	}
	if dir.depth > maxPathNames {
		// The name takes memory too. Reports abridge a path this deep anyway.
		w.path[dir.depth-1] = abridge.Ellipsis
	}
}

// reload undoes unload. It reads the current page of entries again, and skips those already
// visited.
func (w *walker) reload(ctx context.Context, dir *directory) error {
	morePages := dir.hasMorePages()
	pageFinished := dir.visited == dir.pageLen
	if pageFinished && !morePages {
		return nil
	}

	records := w.frames.scan(ctx, w.indexes, dir.id, dir.id)
	skip := dir.pageStart
	for len(dir.entries) < dir.pageLen {
		rec, err := records()
		switch {
		case err != nil:
			return err
		case rec == nil:
			// The directory had more entries when it was first read.
			return ErrDamageChanged
		case rec.child == 0:
			continue // the inode, or a removed entry
		case skip > 0:
			skip--
		default:
			dir.entries = append(dir.entries, entry{name: rec.name, child: rec.child})
		}
	}

	if morePages {
		// The new source replaces the empty one that unload has left.
		dir.records = records
	}
	w.admitPage(dir)
	dir.entries = dir.entries[dir.visited:]
	return nil
}

// emit adds a change to the batch, with the data of an extent if there is one. A change that an
// interrupted restore has already applied is only counted.
func (w *walker) emit(ctx context.Context, change snapdiff.Change, extent *record) (err error) {
	if w.preview != nil {
		return w.preview(new(change), extent)
	}
	if extent != nil {
		w.frames.nextExtent()
	}
	applied := w.position.Changes < w.resumeAfter.Changes

	// Data that has been applied is read only to find the losses in it again. If their number
	// differs from that of the interrupted restore, the count of changes no longer marks the same
	// place.
	lossesToFind := w.losses < w.resumeAfter.Losses
	needsData := !applied || lossesToFind
	if extent != nil && needsData && !w.verified(extent.frame) {
		if change.Data, err = w.frames.data(ctx, extent); err != nil {
			return err
		}
	}

	if applied {
		w.advance()
		caughtUp := w.position.Changes == w.resumeAfter.Changes
		if caughtUp && w.position.Losses != w.resumeAfter.Losses {
			return ErrDamageChanged
		}
		return nil
	}

	size := len(change.Data) + change.Attr.Bytes()
	batchFull := len(w.batch) == snapdiff.MaxBatchChanges || w.batchBytes+size > snapdiff.MaxBatchData
	if batchFull {
		if err := w.flush(); err != nil {
			return err
		}
	}
	w.batch = append(w.batch, change)
	w.batchBytes += size
	w.advance()
	return nil
}

// advance counts a change as done.
func (w *walker) advance() { w.position = Position{Changes: w.position.Changes + 1, Losses: w.losses} }

// verified reports whether a frame lies in a pack that Verify has found intact.
func (w *walker) verified(frame place) bool {
	return w.intactSizes != nil && int(frame.Off) < w.intactSizes[frame.Pack.in(packsDir)]
}

// flush yields the batch, unless it is empty.
func (w *walker) flush() error {
	batch := w.batch
	w.batch = batch[:0]
	w.batchBytes = 0
	if len(batch) == 0 {
		return nil
	}
	return w.yield(batch, w.position)
}
