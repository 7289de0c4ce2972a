package copier

import (
	"context"
	"hash/fnv"
	"hash/maphash"
	"math/bits"
	"path"
	"slices"
	"time"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
)

// tree is the part of a pass that concerns one export, without those nested in it.
type tree struct {
	*pass
	path string
	// ways are the ways in which clients reach the export. The pass lists and reads the files
	// through ways[0], and uses the others for their handles.
	ways        []*way
	waysSum     uint32 // a checksum of the ways' positions
	local       snapdiff.Target
	submissions chan *submission
	work        group
	walked      bool // the walk is complete, so the transfer may be finished

	// These are guarded by pass.mu.
	visitedCtimes map[schema.FileID]int64         // the ctimes of directories
	busy          map[schema.FileID]chan struct{} // files that are being copied
	movedDirs     []*file                         // directories that still have their former names
}

// mainReader returns the reader of the way that is listed and read.
func (t *tree) mainReader() nfsclient.Reader { return t.reader(t.ways[0]) }

// inFileSystem reports whether a file is in the same file system as the export's top.
func (t *tree) inFileSystem(attr *nfsclient.Attr) bool { return attr.FSID == t.ways[0].attr.FSID }

// file is one name on the predecessor.
type file struct {
	dir        *file // nil for the top
	name, path string
	id         schema.FileID
	attr       nfsclient.Attr
	listedAt   time.Time
	handles    []nfsclient.Handle // by way
	// nameHolder is the file that has the name in the volume, or 0.
	nameHolder schema.FileID
}

// unlinkChange returns the change that removes the name of f in the volume.
func (f *file) unlinkChange() snapdiff.Change {
	return snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: f.dir.id, Name: f.name}
}

// idOf returns the ID of a file in the volume. Files with close fileids get close IDs. The digest
// of the handle tells apart the files that have had the same fileid.
func idOf(attr *nfsclient.Attr) schema.FileID {
	digest := fnv.New32a()
	digest.Write(append([]byte(attr.Handle), byte(attr.Type)))

	// The low half of the fileid becomes the high half of the ID, which the digest leaves alone.
	id := bits.RotateLeft64(attr.FileID, 32) ^ uint64(digest.Sum32())
	lowest := uint64(schema.RootID) + 1
	return schema.FileID(max(id, lowest))
}

// walk brings all files of the export up to date.
func (t *tree) walk(ctx context.Context) error {
	t.work.ctx = ctx
	t.work.fail = t.fail

	attr, err := t.mainReader().GetAttr(ctx, t.ways[0].top)
	if err != nil {
		return err
	}
	attr.Handle = t.ways[0].top

	top := &file{path: t.path, id: schema.RootID, nameHolder: schema.RootID, attr: attr, listedAt: time.Now()}
	for _, route := range t.ways {
		top.handles = append(top.handles, route.top)
	}

	// The top is noted under the ID that a listing would give it, in case it appears below itself.
	t.visitedCtimes[idOf(&top.attr)] = top.attr.Ctime
	t.count(top)

	// Each round leaves the directories that have moved to the next one.
	next := []*file{top}
	for len(next) > 0 {
		for _, dir := range next {
			t.work.startOrRun(t.dirSlots, func() error { return t.visitDirectory(ctx, dir) })
		}
		if err := t.work.wait(); err != nil {
			return err
		}

		next, err = t.unlinkMovedDirs(ctx)
		if err != nil {
			return err
		}
	}
	return nil
}

// markVisited marks a directory as visited, and reports whether this is its first visit in the
// pass. If not, it notes why the directory is left out at this path.
func (t *tree) markVisited(dir *file) bool {
	var ctime int64
	var visited bool
	t.withLock(func() {
		ctime, visited = t.visitedCtimes[dir.id]
		if !visited {
			t.visitedCtimes[dir.id] = dir.attr.Ctime
		}
	})
	if !visited {
		return true
	}

	if ctime != dir.attr.Ctime {
		// The directory has been moved since the first visit.
		_ = t.excuse(dir.path, errChanging) // this error is always excused
	} else {
		t.noteProblem(dir.path, "left out, because the same directory is at another path too")
	}
	return false
}

// unlinkMovedDirs removes the old names of the directories that have moved on the predecessor, and
// returns those directories, which can then be visited at their new paths. Most have lost their old
// names by now, and the others need only one search of each former parent.
func (t *tree) unlinkMovedDirs(ctx context.Context) (moved []*file, _ error) {
	for _, dir := range t.movedDirs {
		if first := t.markVisited(dir); first {
			moved = append(moved, dir)
		}
	}
	t.movedDirs = nil

	byParent := map[schema.FileID]map[schema.Ino]bool{}
	for _, dir := range moved {
		inode, parent, err := t.local.File(dir.id)
		if err != nil {
			return nil, err
		}
		if parent != 0 && t.mode == copying {
			if byParent[parent] == nil {
				byParent[parent] = map[schema.Ino]bool{}
			}
			byParent[parent][inode.Ino] = true
		}
	}

	for parent, inos := range byParent {
		hasMoved := func(entry *schema.DirEntry) bool { return inos[entry.Ino] }
		if err := t.remove(ctx, parent, hasMoved); err != nil {
			return nil, err
		}
	}
	return moved, nil
}

// remove removes the entries of a directory that match.
func (t *tree) remove(ctx context.Context, dir schema.FileID, match func(entry *schema.DirEntry) bool) error {
	return t.local.Entries(dir, func(page []schema.DirEntry) error {
		var changes []snapdiff.Change
		for i := range page {
			if match(&page[i]) {
				changes = append(changes, snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: dir, Name: page[i].Name})
			}
		}
		return t.write(ctx, changes...)
	})
}

// visitDirectory brings a directory up to date, and starts the work on its entries.
func (t *tree) visitDirectory(ctx context.Context, dir *file) error {
	if err := t.sync(ctx, dir); err != nil {
		return t.handleSyncError(ctx, dir, err)
	}
	if !t.inFileSystem(&dir.attr) {
		t.noteProblem(dir.path, "left empty, because it is another file system; add an export for it")
		return nil
	}

	// A directory can have millions of names, so only their hashes are kept.
	var nameHashes []uint64
	seed := maphash.MakeSeed()
	err := t.mainReader().List(ctx, dir.attr.Handle, func(entry nfsclient.DirEntry) error {
		if len(nameHashes) == maxDirEntries {
			return nfsclient.ErrEndless
		}
		nameHashes = append(nameHashes, maphash.String(seed, entry.Name))

		source := &file{dir: dir, name: entry.Name, path: join(dir.path, entry.Name), attr: entry.Attr}
		err := t.visitEntry(ctx, source)
		if fatal := t.excuse(source.path, err); fatal != nil {
			return fatal
		}
		return context.Cause(ctx)
	})
	if err != nil {
		// An incomplete listing proves no removal.
		return t.excuse(dir.path, err)
	}

	slices.Sort(nameHashes)
	return t.remove(ctx, dir.id, func(entry *schema.DirEntry) bool {
		if _, listed := slices.BinarySearch(nameHashes, maphash.String(seed, entry.Name)); listed {
			return false
		}

		entryPath := path.Join(dir.path, entry.Name)
		if _, leadsToExport := t.exported[entryPath]; leadsToExport {
			return false
		}
		t.noteChange(entryPath)
		return true
	})
}

// join is like path.Join, but shows an invalid name as it is.
func join(dir, name string) string {
	if dir == "/" {
		return dir + name
	}
	return dir + "/" + name
}

// visitEntry deals with one entry of a listing. It is fast for a file that has not changed.
func (t *tree) visitEntry(ctx context.Context, source *file) error {
	if schema.CheckName(source.name) != nfsstatus.OK || schema.IsDots(source.name) {
		t.noteProblem(source.path, "left out, because the name is invalid or longer than 255 bytes")
		return nil
	}
	isExport, leadsToExport := t.exported[source.path]
	if isExport {
		return nil // it has a tree of its own
	}

	if err := t.identify(ctx, source); err != nil {
		return err
	}
	inode, named, err := t.local.Lookup(source.dir.id, source.name)
	source.nameHolder = named
	if err != nil {
		return err
	}

	if isSnapshotDir(source) {
		t.reportSnapshotDir(source)
		return t.dropName(ctx, source)
	}
	if !isStorable(source, leadsToExport) {
		t.noteProblem(source.path, "left out, because of its type, a size over 1 PiB, or a path of over 4,096 bytes")
		return t.dropName(ctx, source)
	}

	if leadsToExport && named != 0 {
		// The volume has created this directory for a nested export.
		source.id = named
	}
	t.count(source)

	if source.attr.Type == nfsclient.TypeDir {
		return t.startDirectory(ctx, source)
	}
	if named == source.id && t.isCurrent(source, inode) {
		return nil
	}
	t.work.start(t.fileSlots, func() error { return t.syncAlone(ctx, source) })
	return nil
}

// identify gives a listed file its ID. It looks up the attributes if the listing lacks them.
func (t *tree) identify(ctx context.Context, source *file) error {
	if source.attr.Handle == "" || source.attr.Type == 0 {
		handle, attr, err := t.mainReader().Lookup(ctx, source.dir.attr.Handle, source.name)
		if err != nil {
			return err
		}
		source.attr = attr
		source.attr.Handle = handle
	}

	source.id = idOf(&source.attr)
	source.listedAt = time.Now()
	return nil
}

// isSnapshotDir reports whether a file is a directory with a name under which servers show
// snapshots.
func isSnapshotDir(source *file) bool {
	if source.attr.Type != nfsclient.TypeDir {
		return false
	}
	return source.name == ".snapshot" || source.name == ".zfs"
}

// reportSnapshotDir reports that a directory is left out for its name. That is only a warning where
// snapshots are to be expected: in the export's top, or in a file system of their own.
func (t *tree) reportSnapshotDir(source *file) {
	if source.dir.id == schema.RootID || source.attr.FSID != source.dir.attr.FSID {
		t.warn("%s is taken for the old server's snapshots, and is not copied", source.path)
	} else {
		t.noteProblem(source.path,
			"left out, because it has the name of a directory of snapshots; if it is none, rename it")
	}
}

// isStorable reports whether the volume can hold a file. Only a directory can lead to an export.
func isStorable(source *file, leadsToExport bool) bool {
	attr := &source.attr
	knownType := attr.Type >= nfsclient.TypeFile && attr.Type <= nfsclient.FileType(schema.TypeFIFO)
	if !knownType || attr.Size > schema.MaxGrowBytes {
		return false
	}

	if attr.Type == nfsclient.TypeDir {
		return len(source.path) <= schema.MaxSymlinkBytes
	}
	return !leadsToExport
}

// startDirectory starts the visit to a listed directory. One that still has another name in the
// volume has to wait until unlinkMovedDirs has removed that.
func (t *tree) startDirectory(ctx context.Context, dir *file) error {
	if dir.nameHolder != dir.id {
		inode, _, err := t.local.File(dir.id)
		if err != nil {
			return err
		}
		if inode != nil && !inode.Nameless() {
			t.withLock(func() { t.movedDirs = append(t.movedDirs, dir) })
			return t.dropName(ctx, dir)
		}
	}

	if first := t.markVisited(dir); !first {
		return t.dropName(ctx, dir)
	}
	t.work.startOrRun(t.dirSlots, func() error { return t.visitDirectory(ctx, dir) })
	return nil
}

// dropName takes the name of source from another file that has it in the volume.
func (t *tree) dropName(ctx context.Context, source *file) error {
	heldByOther := source.nameHolder != 0 && source.nameHolder != source.id
	_, leadsToExport := t.exported[source.path]
	if !heldByOther || leadsToExport {
		return nil
	}

	t.noteChange(source.path)
	source.nameHolder = 0
	return t.write(ctx, source.unlinkChange())
}

// syncAlone calls sync once no other name of the file is being worked on.
func (t *tree) syncAlone(ctx context.Context, source *file) error {
	// The names of a file form a queue, in which each waits for the previous one.
	done := make(chan struct{})
	var previous chan struct{}
	t.withLock(func() {
		previous = t.busy[source.id]
		t.busy[source.id] = done
	})
	defer t.withLock(func() {
		close(done)
		if t.busy[source.id] == done {
			delete(t.busy, source.id)
		}
	})

	if previous != nil {
		<-previous
	}
	err := t.sync(ctx, source)
	return t.handleSyncError(ctx, source, err)
}

// isUnchanged reports whether the name of source still leads to the file as it was listed.
func (t *tree) isUnchanged(ctx context.Context, source *file) bool {
	if source.dir == nil {
		return false // the top has no name to look up
	}

	handle, attr, err := t.mainReader().Lookup(ctx, source.dir.attr.Handle, source.name)
	return err == nil && handle == source.attr.Handle && versionOf(&attr) == versionOf(&source.attr)
}

// handleSyncError is like excuse for the result of sync. A file that cannot be completed loses its
// name, because clients could not tell which of its blocks are wrong.
func (t *tree) handleSyncError(ctx context.Context, source *file, err error) error {
	if err == nil {
		return nil
	}

	if isChanging(err) && t.isUnchanged(ctx, source) {
		// The error suggests a change, but there was none, so the next pass would fare no better.
		err = errWithheld
	}
	if fatal := t.excuse(source.path, err); fatal != nil {
		return fatal
	}

	// A changing file is left to the next pass, and the top has no name to lose.
	isTop := source.dir == nil
	if isChanging(err) || isTop {
		return nil
	}

	inode, _, err := t.local.Lookup(source.dir.id, source.name)
	if err != nil {
		return err
	}
	if stampOf(inode).uncopiedBytes == 0 {
		return nil // the volume has a complete version, or none
	}
	return t.write(ctx, source.unlinkChange())
}

// linkKey identifies a file that has several names.
type linkKey struct {
	fsid   [2]uint64
	fileID uint64
	ctime  int64
}

// linkState is what the first of those names has become.
type linkState struct {
	tree        *tree
	id          schema.FileID
	unseenNames uint32 // the names that have not been seen yet
}

// count adds a listed name to the totals of the pass. It reports a problem if the name is a hard
// link that becomes a separate file in the volume.
func (t *tree) count(source *file) {
	attr := &source.attr
	split := false
	t.withLock(func() {
		t.result.Files++
		t.server.Change = max(t.server.Change, attr.Change)
		t.newestCtime = max(t.newestCtime, attr.Ctime)

		first, known := t.trackLink(source)
		if known {
			split = first.tree != t || first.id != source.id
		} else if attr.Type == nfsclient.TypeFile {
			t.result.Bytes += attr.Size
		}
	})

	if split {
		t.noteProblem(source.path,
			"a separate file, because it is a hard link between two exports, or in an export with subtree_check")
	}
}

// trackLink notes one name of a file that may have hard links. If the pass has seen another name of
// the file, known is true, and first has the export and the ID that the file got there. The file is
// forgotten after its last name. The caller holds t.mu.
func (t *tree) trackLink(source *file) (first linkState, known bool) {
	attr := &source.attr
	key := linkKey{fsid: attr.FSID, fileID: attr.FileID, ctime: attr.Ctime}
	first, known = t.linked[key]
	if !known {
		hasOtherNames := attr.Type != nfsclient.TypeDir && attr.Nlink > 1
		if hasOtherNames && len(t.linked) < maxLinked {
			t.linked[key] = linkState{tree: t, id: source.id, unseenNames: attr.Nlink - 1}
		}
		return linkState{}, false
	}

	first.unseenNames--
	if first.unseenNames == 0 {
		delete(t.linked, key)
	} else {
		t.linked[key] = first
	}
	return first, true
}
