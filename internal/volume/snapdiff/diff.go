package snapdiff

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/base/abridge"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

// DiffKind is the type of a Difference.
type DiffKind string

// The values of DiffKind.
const (
	DiffAdded    DiffKind = "added"
	DiffRemoved  DiffKind = "removed"
	DiffModified DiffKind = "modified"
	DiffRenamed  DiffKind = "renamed"
)

// Difference is a path that differs between two states of a dataset. Paths are relative to the
// dataset, and start with a slash.
type Difference struct {
	Kind    DiffKind
	Type    schema.FileType
	Path    string
	OldPath string // DiffRenamed only
}

const (
	// The paths of a Diff may take minDiffBytes, and bytesPerDifference for each difference that
	// the caller has asked for. The caller thus decides on the memory, and not the clients.
	minDiffBytes       = 4 << 20
	bytesPerDifference = 256
	// minKnownDirs is how many names of directories a Diff may keep, besides one per difference.
	minKnownDirs = 1 << 16
)

// Diff returns up to limit differences between two snapshots, given by name, sorted by path. If to
// is empty, it stands for the current files. more reports whether others were left out. A directory
// is modified only if its owner, mode, ACLs or extended attributes are. If the paths are very long,
// there are fewer differences, and "/?" stands for what precedes their last abridge.PathBytes.
func Diff(
	ctx context.Context, base *txn.Base, path, from, to string, limit int,
) (found []Difference, more bool, err error) {
	// A made-up snapshot that is newer than every entry sees the current files.
	current := &schema.Snapshot{Index: schema.LiveEra - 1}
	choose := func(dataset *schema.Dataset) (before, after *schema.Snapshot, ok bool) {
		before = dataset.SnapshotNamed(from)
		after = dataset.SnapshotNamed(to)
		if to == "" {
			after = current
		}
		return before, after, before != nil && after != nil
	}

	changes := comparison{limit: limit}
	differ := differ{emit: changes.add}
	changes.differ = &differ
	for done := false; !done && !changes.truncated; {
		done, err = differStep(ctx, base, &differ, path, choose)
		if err != nil {
			return nil, false, err
		}
	}

	oldPaths := &pathFinder{ctx: ctx, base: base, root: differ.dataset.Root, snapshot: differ.base}
	newPaths := &pathFinder{ctx: ctx, base: base, root: differ.dataset.Root, snapshot: differ.target}
	found, err = changes.paths(oldPaths, newPaths)

	// The kinds are in reverse order, so that a path is removed before it is added again.
	slices.SortFunc(found, func(a, b Difference) int {
		return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(b.Kind, a.Kind))
	})
	if len(found) > limit {
		return found[:limit], true, err
	}
	return found, changes.truncated, err
}

// comparison collects the changes of a Diff.
type comparison struct {
	differ    *differ
	limit     int
	truncated bool

	removedNames, addedNames []placedName
	modifiedFiles            []modifiedFile
	// undecidedFile is the last file whose attributes are the same, and whose data may differ.
	undecidedFile *schema.Inode
}

// modifiedFile has what is needed to find the names of a file. The inode itself is not kept,
// because in a snapshot it includes the extended attributes.
type modifiedFile struct {
	ino, parent schema.Ino
	nameCount   uint32
}

// placedName is a name of an inode.
type placedName struct {
	ino, dir schema.Ino
	typ      schema.FileType
	name     string
}

// add takes a change from the differ, or sets c.truncated and returns false if there are already
// more than c.limit differences.
func (c *comparison) add(change *Change) bool {
	// A removed and an added name may turn out to be one rename.
	c.truncated = len(c.modifiedFiles)+max(len(c.removedNames), len(c.addedNames)) > c.limit
	if c.truncated {
		return false
	}

	// Apply waits while attributes are read, so large ones shorten the step.
	c.differ.budget -= change.Attr.Bytes() / content.BlockBytes

	switch change.Kind {
	case ChangeUnlink:
		c.removedNames = append(c.removedNames, changedName(change))
	case ChangeLink:
		c.addedNames = append(c.addedNames, changedName(change))
	case ChangeInode:
		c.compareInode(change)
	case ChangeData, ChangeZero:
		// A file's data follows its ChangeInode, which has left the decision open if the attributes
		// were the same.
		if c.undecidedFile != nil {
			c.noteModified(c.undecidedFile)
		}
	}
	return true
}

// changedName returns the name that a ChangeLink adds or a ChangeUnlink removes.
func changedName(change *Change) placedName {
	// In a change of a name, before and after are not two versions; see Change.
	dir, file := change.before, change.after
	return placedName{ino: file.Ino, dir: dir.Ino.Real(), typ: file.Type, name: change.Name}
}

// compareInode decides whether a ChangeInode modifies its file. If the attributes are the same,
// that depends on whether changes of data follow.
func (c *comparison) compareInode(change *Change) {
	c.undecidedFile = nil
	before, after := change.before, change.after

	// A new file is reported through its added names instead.
	isNew := before == nil || before.Nlink == 0
	if isNew || before.Change == after.Change {
		return
	}

	if change.Fresh || !sameAttributes(c.differ.attributes(before), change.Attr) {
		c.noteModified(after)
	} else {
		c.undecidedFile = after
	}
}

// noteModified adds a file to the modified ones, so that further changes of its data are ignored.
func (c *comparison) noteModified(inode *schema.Inode) {
	file := modifiedFile{ino: inode.Ino.Real(), parent: inode.Parent.Real(), nameCount: inode.Nlink}
	if inode.Type == schema.TypeDir {
		// The other links of a directory are "." and the ".." of its subdirectories.
		file.nameCount = 1
	}
	c.modifiedFiles = append(c.modifiedFiles, file)
	c.undecidedFile = nil
}

// sameAttributes compares the attributes whose change makes a file modified.
func sameAttributes(a, b FileAttr) bool {
	sameOwner := a.UID == b.UID && a.GID == b.GID
	samePermissions := a.Mode == b.Mode && a.ACL == b.ACL && a.DefaultACL == b.DefaultACL
	// The mtime of a directory changes with its entries, which are reported themselves.
	sameMtime := a.Type == schema.TypeDir || a.Mtime == b.Mtime
	sameStat := sameOwner && samePermissions && sameMtime && a.Size == b.Size

	return sameStat && slices.EqualFunc(a.Xattrs, b.Xattrs, func(x, y schema.Xattr) bool {
		return x.Name == y.Name && bytes.Equal(x.Value, y.Value)
	})
}

// paths turns the changes into differences, and sets c.truncated if they do not all fit. They must
// fit in minDiffBytes plus bytesPerDifference for each of c.limit differences. old and now find the
// paths in the first and in the second snapshot.
func (c *comparison) paths(old, now *pathFinder) (found []Difference, err error) {
	room := minDiffBytes + c.limit*bytesPerDifference
	for difference := range c.differences(old, now) {
		room -= abridge.Size(difference.Path) + abridge.Size(difference.OldPath)
		if room < 0 {
			c.truncated = true
			break
		}
		found = append(found, difference)
	}

	if old.err != nil {
		return found, old.err
	}
	return found, now.err
}

// differences yields the differences, unsorted. It builds their paths one at a time, so that the
// caller can stop when they take too much memory.
func (c *comparison) differences(oldPaths, newPaths *pathFinder) iter.Seq[Difference] {
	modified := newPaths.names(c.modifiedFiles, c.limit+1) // one more shows that some are left out
	oldPaths.expect(c.removedNames)
	newPaths.expect(c.addedNames, modified)

	removed := map[schema.Ino][]placedName{}
	for _, name := range c.removedNames {
		removed[name.ino] = append(removed[name.ino], name)
	}

	return func(yield func(Difference) bool) {
		// A file that has lost one name and gained another was renamed.
		for _, name := range c.addedNames {
			difference := Difference{Kind: DiffAdded, Type: name.typ, Path: newPaths.pathOf(name)}
			if from := removed[name.ino]; len(from) > 0 {
				difference.Kind = DiffRenamed
				difference.OldPath = oldPaths.pathOf(from[0])
				removed[name.ino] = from[1:]
			}
			if !yield(difference) {
				return
			}
		}

		for _, names := range removed {
			for _, name := range names {
				if !yield(Difference{Kind: DiffRemoved, Type: name.typ, Path: oldPaths.pathOf(name)}) {
					return
				}
			}
		}

		for _, name := range modified {
			if !yield(Difference{Kind: DiffModified, Type: name.typ, Path: newPaths.pathOf(name)}) {
				return
			}
		}
	}
}

// pathFinder finds paths in a snapshot. It keeps the first error.
type pathFinder struct {
	ctx      context.Context
	base     *txn.Base
	root     schema.Ino
	snapshot *schema.Snapshot
	err      error

	// dirs has the directories above the expected names, with the zero value until they are found.
	// Their siblings are not kept, because there can be any number of them.
	dirs map[schema.Ino]placedName
}

// read calls fn for the entries of a directory, and returns its parent. If fn is nil, it only finds
// the parent.
func (p *pathFinder) read(dir schema.Ino, fn func(entry placedName)) (parent schema.Ino) {
	for next := uint64(0); next < schema.EndCookie && p.err == nil; {
		p.err = p.base.Inspect(func(tx *txn.Tx) error {
			inode := tx.VersionOf(p.root, dir, p.snapshot)
			if inode == nil || inode.Type != schema.TypeDir {
				next = schema.EndCookie
				return nil
			}

			parent = inode.Parent.Real()
			if fn == nil {
				next = schema.EndCookie
				return nil
			}

			var entries []schema.DirEntry
			entries, next = tx.EntryPage(inode, next, schema.EndCookie, txn.StepRecords)
			for _, entry := range entries {
				fn(placedName{ino: entry.Ino.Real(), dir: dir, typ: entry.Type, name: entry.Name})
			}
			return p.ctx.Err()
		})
	}
	return parent
}

// parentOf returns the parent of a directory, or 0 if the snapshot has no such directory.
func (p *pathFinder) parentOf(dir schema.Ino) schema.Ino { return p.read(dir, nil /* fn */) }

// expect notes the directories above some names, so that each of their parents is read only once.
// It works upward level by level, so that a few deep trees cannot use up the limit on the size of
// p.dirs.
func (p *pathFinder) expect(lists ...[]placedName) {
	p.dirs = map[schema.Ino]placedName{}
	var queue []schema.Ino
	enqueue := func(dir schema.Ino) {
		_, expected := p.dirs[dir]
		if !expected && dir != p.root && dir != 0 {
			p.dirs[dir] = placedName{} // nameOf fills it in
			queue = append(queue, dir)
		}
	}

	room := minKnownDirs
	for _, list := range lists {
		room += len(list)
		for _, entry := range list {
			enqueue(entry.dir)
		}
	}
	for i := 0; i < len(queue) && len(p.dirs) < room; i++ {
		enqueue(p.parentOf(queue[i]))
	}
}

// nameOf returns the name of a directory, or the zero value if it has changed meanwhile.
func (p *pathFinder) nameOf(dir schema.Ino) placedName {
	name := p.dirs[dir]
	if name.ino != 0 {
		return name
	}

	// The expected siblings are noted on the way, so that the parent is not read again for them.
	parent := p.parentOf(dir)
	p.read(parent, func(entry placedName) {
		if _, expected := p.dirs[entry.ino]; expected {
			p.dirs[entry.ino] = entry
		}
		if entry.ino == dir {
			name = entry
		}
	})
	return name
}

// pathOf returns the path of a name. "?" stands for a beginning that is unknown or too long.
func (p *pathFinder) pathOf(entry placedName) string {
	names := []string{entry.name} // innermost first
	length := 1 + len(entry.name)
	for entry.ino != p.root && entry.dir != p.root {
		entry = p.nameOf(entry.dir)
		length += 1 + len(entry.name)
		if entry.ino == 0 || length > abridge.PathBytes {
			names = append(names, "?")
			break
		}
		names = append(names, entry.name)
	}

	slices.Reverse(names)
	return "/" + strings.Join(names, "/")
}

// names returns the names of the files, and stops at limit. It first reads the parent directory
// that each inode records as a hint. It walks the whole tree only if names are still missing then,
// which happens for files that have or had hard links.
func (p *pathFinder) names(files []modifiedFile, limit int) []placedName {
	found := map[placedName]bool{}
	lacking := map[schema.Ino]uint32{} // how many names of each file are still to be found
	hints := map[schema.Ino]bool{}
	for _, file := range files {
		if file.ino == p.root {
			// The top directory has no entry, and its empty name gives the path "/".
			found[placedName{ino: file.ino, typ: schema.TypeDir}] = true
			continue
		}
		lacking[file.ino] = file.nameCount
		hints[file.parent] = true
	}

	note := func(entry placedName) {
		if len(found) >= limit {
			clear(lacking) // this ends the search
		}
		if lacking[entry.ino] == 0 || found[entry] {
			return
		}
		found[entry] = true
		lacking[entry.ino]--
		if lacking[entry.ino] == 0 {
			delete(lacking, entry.ino)
		}
	}

	for dir := range hints {
		p.read(dir, note)
	}

	stack := []schema.Ino{p.root}
	for len(stack) > 0 && len(lacking) > 0 && p.err == nil {
		dir := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		p.read(dir, func(entry placedName) {
			note(entry)
			if entry.typ == schema.TypeDir {
				stack = append(stack, entry.ino)
			}
		})
	}
	return slices.Collect(maps.Keys(found))
}
