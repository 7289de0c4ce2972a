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
)

// tree is the part of a pass that concerns one export, without those nested in it.
type tree struct {
	*pass
	path string
	// ways[0] is the one that is listed and read.
	ways        []*way
	waysSum     uint32
	local       snapdiff.Target
	submissions chan *submission
	work        group

	// These are guarded by pass.mu.
	visited map[schema.FileID]int64         // the ctimes of directories
	busy    map[schema.FileID]chan struct{} // files that are being copied
	moved   []*file                         // directories that still have their former names
}

// file is one name on the predecessor.
type file struct {
	dir        *file // nil for the top
	name, path string
	id         schema.FileID
	attr       nfsclient.Attr
	listed     time.Time
	handles    []nfsclient.Handle // by way
	// named is the file that has the name in the volume, or 0.
	named schema.FileID
}

// idOf returns the ID of a file in the volume. It keeps the IDs of neighbors close.
func idOf(a *nfsclient.Attr) schema.FileID {
	h := fnv.New32a()
	h.Write(append([]byte(a.Handle), byte(a.Type)))
	return schema.FileID(max(bits.RotateLeft64(a.FileID, 32)^uint64(h.Sum32()), uint64(schema.RootID)+1))
}

func (t *tree) walk(ctx context.Context) error {
	t.work.ctx = ctx
	t.work.fail = t.fail
	top := &file{path: t.path, id: schema.RootID, named: schema.RootID}
	for _, w := range t.ways {
		top.handles = append(top.handles, w.top)
	}
	var err error
	if top.attr, err = t.reader(t.ways[0]).GetAttr(ctx, t.ways[0].top); err != nil {
		return err
	}
	top.attr.Handle, top.listed = t.ways[0].top, time.Now()
	t.visited[idOf(&top.attr)] = top.attr.Ctime
	t.count(top)
	for next := []*file{top}; len(next) > 0; {
		for _, d := range next {
			t.work.share(t.dirs, func() error { return t.directory(ctx, d) })
		}
		if err := t.work.wait(); err != nil {
			return err
		}
		if next, err = t.release(ctx); err != nil {
			return err
		}
	}
	return nil
}

// claim reports whether this is the first visit to a directory.
func (t *tree) claim(d *file) bool {
	var ctime int64
	var again bool
	t.update(func() {
		if ctime, again = t.visited[d.id]; !again {
			t.visited[d.id] = d.attr.Ctime
		}
	})
	if again && ctime != d.attr.Ctime { // it has been moved since
		_ = t.excuse(d.path, errChanging)
	} else if again {
		t.problem(d.path, "left out, because the same directory is at another path too")
	}
	return !again
}

// release takes their former names from the directories that have moved, and returns those. Most
// have lost them by now, and the others need only one search of each former parent.
func (t *tree) release(ctx context.Context) (moved []*file, _ error) {
	names := map[schema.FileID]map[schema.Ino]bool{}
	moved, t.moved = slices.DeleteFunc(t.moved, func(d *file) bool { return !t.claim(d) }), nil
	for _, d := range moved {
		n, parent, err := t.local.File(d.id)
		if err != nil {
			return nil, err
		}
		if parent != 0 && t.mode == copying {
			if names[parent] == nil {
				names[parent] = map[schema.Ino]bool{}
			}
			names[parent][n.Ino] = true
		}
	}
	for parent, inos := range names {
		if err := t.remove(ctx, parent, func(e *schema.DirEntry) bool { return inos[e.Ino] }); err != nil {
			return nil, err
		}
	}
	return moved, nil
}

// remove removes the entries of a directory that match.
func (t *tree) remove(ctx context.Context, dir schema.FileID, match func(e *schema.DirEntry) bool) error {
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

// directory brings a directory up to date, and starts the work on its entries.
func (t *tree) directory(ctx context.Context, d *file) error {
	if err := t.sync(ctx, d); err != nil {
		return t.failed(ctx, d, err)
	}
	if d.attr.FSID != t.ways[0].attr.FSID {
		t.problem(d.path, "left empty, because it is another file system; add an export for it")
		return nil
	}
	var names []uint64
	seed := maphash.MakeSeed()
	err := t.reader(t.ways[0]).List(ctx, d.attr.Handle, func(e nfsclient.DirEntry) error {
		if len(names) == maxDirEntries {
			return nfsclient.ErrEndless
		}
		names = append(names, maphash.String(seed, e.Name))
		f := &file{dir: d, name: e.Name, path: join(d.path, e.Name), attr: e.Attr}
		if err := t.excuse(f.path, t.entry(ctx, f)); err != nil {
			return err
		}
		return context.Cause(ctx)
	})
	if err != nil { // an incomplete listing proves no removal
		return t.excuse(d.path, err)
	}
	slices.Sort(names)
	return t.remove(ctx, d.id, func(e *schema.DirEntry) bool {
		if _, listed := slices.BinarySearch(names, maphash.String(seed, e.Name)); listed {
			return false
		}
		at := path.Join(d.path, e.Name)
		_, stays := t.exported[at]
		if !stays {
			t.changed(at)
		}
		return !stays
	})
}

// join is like path.Join, but shows an invalid name as it is.
func join(dir, name string) string {
	if dir == "/" {
		return dir + name
	}
	return dir + "/" + name
}

// entry deals with one entry of a listing. It is fast for a file that has not changed.
func (t *tree) entry(ctx context.Context, f *file) (err error) {
	exported, above := t.exported[f.path]
	switch {
	case schema.CheckName(f.name) != 0 || schema.IsDots(f.name):
		t.problem(f.path, "left out, because the name is invalid or longer than 255 bytes")
		return nil
	case exported:
		return nil
	case f.attr.Handle == "" || f.attr.Type == 0:
		h, attr, err := t.reader(t.ways[0]).Lookup(ctx, f.dir.attr.Handle, f.name)
		if err != nil {
			return err
		}
		f.attr, f.attr.Handle = attr, h
	}
	isDir := f.attr.Type == nfsclient.TypeDir
	f.id, f.listed = idOf(&f.attr), time.Now()
	n, named, err := t.local.Lookup(f.dir.id, f.name)
	f.named = named
	switch {
	case err != nil:
		return err
	case isDir && (f.name == ".snapshot" || f.name == ".zfs"):
		if f.dir.id == schema.RootID || f.attr.FSID != f.dir.attr.FSID {
			t.warn("%s is taken for the old server's snapshots, and is not copied", f.path)
		} else {
			t.problem(f.path, "left out, because it has the name of a directory of snapshots; if it is none, rename it")
		}
		return t.dropName(ctx, f)
	case f.attr.Type < 1 || f.attr.Type > nfsclient.FileType(schema.TypeFIFO) || f.attr.Size > schema.MaxGrowBytes || (above && !isDir) || (isDir && len(f.path) > schema.MaxSymlinkBytes):
		t.problem(f.path, "left out, because of its type, a size over 1 PiB, or a path of over 4,096 bytes")
		return t.dropName(ctx, f)
	case above && named != 0: // the volume has created it for a nested export
		f.id = named
	}
	t.count(f)
	if !isDir {
		if named == f.id && t.isCurrent(f, n) {
			return nil
		}
		t.work.start(t.files, func() error { return t.alone(ctx, f) })
		return nil
	}
	if named != f.id {
		if n, _, err = t.local.File(f.id); err != nil {
			return err
		} else if n != nil && !n.Nameless() {
			t.update(func() { t.moved = append(t.moved, f) })
			return t.dropName(ctx, f)
		}
	}
	if !t.claim(f) {
		return t.dropName(ctx, f)
	}
	t.work.share(t.dirs, func() error { return t.directory(ctx, f) })
	return nil
}

// dropName takes the name of f from another file that has it in the volume.
func (t *tree) dropName(ctx context.Context, f *file) error {
	if _, stays := t.exported[f.path]; f.named == 0 || f.named == f.id || stays {
		return nil
	}
	t.changed(f.path)
	f.named = 0
	return t.write(ctx, snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: f.dir.id, Name: f.name})
}

// alone calls sync once no other name of the file is being worked on.
func (t *tree) alone(ctx context.Context, f *file) error {
	done := make(chan struct{})
	var before chan struct{}
	t.update(func() {
		before = t.busy[f.id]
		t.busy[f.id] = done
	})
	defer t.update(func() {
		close(done)
		if t.busy[f.id] == done {
			delete(t.busy, f.id)
		}
	})
	if before != nil {
		<-before
	}
	return t.failed(ctx, f, t.sync(ctx, f))
}

// isUnchanged reports whether the name of f still leads to the file as it was listed.
func (t *tree) isUnchanged(ctx context.Context, f *file) bool {
	if f.dir == nil {
		return false
	}
	h, a, err := t.reader(t.ways[0]).Lookup(ctx, f.dir.attr.Handle, f.name)
	return err == nil && h == f.attr.Handle && versionOf(&a) == versionOf(&f.attr)
}

// failed is like excuse for the result of sync. A file that cannot be completed loses its name,
// because clients could not tell which of its blocks are wrong.
func (t *tree) failed(ctx context.Context, f *file, err error) error {
	if isChanging(err) && t.isUnchanged(ctx, f) {
		err = errWithheld
	}
	if fatal := t.excuse(f.path, err); fatal != nil || err == nil || isChanging(err) || f.dir == nil {
		return fatal
	}
	n, _, err := t.local.Lookup(f.dir.id, f.name)
	if err != nil || stampOf(n).left == 0 {
		return err
	}
	return t.write(ctx, snapdiff.Change{Kind: snapdiff.ChangeUnlink, ID: f.dir.id, Name: f.name})
}

// linkKey identifies a file that has several names.
type linkKey struct {
	fsid   [2]uint64
	fileID uint64
	ctime  int64
}

// linkState is what the first of those names has become.
type linkState struct {
	tree *tree
	id   schema.FileID
	left uint32 // names
}

// count adds a name to the totals, and checks that it shares a copy with the file's other names.
func (t *tree) count(f *file) {
	a, split := &f.attr, false
	t.update(func() {
		t.res.Files++
		t.server.Change = max(t.server.Change, a.Change)
		t.newest = max(t.newest, a.Ctime)
		key := linkKey{a.FSID, a.FileID, a.Ctime}
		first, known := t.linked[key]
		if !known && a.Type == nfsclient.TypeFile {
			t.res.Bytes += a.Size
		}
		first.left--
		switch {
		case !known && a.Type != nfsclient.TypeDir && a.Nlink > 1 && len(t.linked) < maxLinked:
			t.linked[key] = linkState{t, f.id, a.Nlink - 1}
		case known && first.left == 0:
			delete(t.linked, key)
		case known:
			t.linked[key] = first
		}
		split = known && (first.tree != t || first.id != f.id)
	})
	if split {
		t.problem(f.path, "a separate file, because it is a hard link between two exports, or in an export with subtree_check")
	}
}
