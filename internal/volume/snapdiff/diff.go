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
func Diff(ctx context.Context, base *txn.Base, path, from, to string, limit int) (found []Difference, more bool, err error) {
	c := comparison{limit: limit}
	d := differ{emit: c.add}
	c.d = &d
	current := &schema.Snapshot{Index: schema.LiveEpoch - 1}
	for done := false; !done && !c.more; {
		done, err = differStep(ctx, base, &d, path, func(ds *schema.Dataset) (base, target *schema.Snapshot, ok bool) {
			base, target = ds.Named(from), ds.Named(to)
			if to == "" {
				target = current
			}
			return base, target, base != nil && target != nil
		})
		if err != nil {
			return nil, false, err
		}
	}
	found, err = c.paths(&pathsIn{ctx: ctx, base: base, root: d.ds.Root, s: d.base}, &pathsIn{ctx: ctx, base: base, root: d.ds.Root, s: d.target})
	slices.SortFunc(found, func(a, b Difference) int { return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(b.Kind, a.Kind)) })
	return found[:min(len(found), limit)], c.more || len(found) > limit, err
}

// comparison collects the changes of a Diff.
type comparison struct {
	d     *differ
	limit int
	more  bool

	removed, added []placed
	modified       []modifiedFile
	// unchanged is the last file whose attributes are the same, and whose data may differ.
	unchanged *schema.Inode
}

// modifiedFile has what is needed to find the names of a file. The inode itself is not kept,
// because in a snapshot it includes the extended attributes.
type modifiedFile struct {
	ino, parent schema.Ino
	names       uint32
}

// placed is a name of an inode.
type placed struct {
	ino, dir schema.Ino
	typ      schema.FileType
	name     string
}

func (c *comparison) add(change *Change) bool {
	// A rename is two changes.
	c.more = len(c.modified)+max(len(c.removed), len(c.added)) > c.limit
	if c.more {
		return false
	}
	modify := func(n *schema.Inode) {
		file := modifiedFile{ino: n.Ino.Real(), parent: n.Parent.Real(), names: n.Nlink}
		if n.Type == schema.TypeDir {
			file.names = 1
		}
		c.modified = append(c.modified, file)
		c.unchanged = nil
	}
	c.d.budget -= change.Attr.Bytes() / content.BlockBytes // Apply waits while they are read
	switch a, b := change.before, change.after; change.Kind {
	case ChangeUnlink:
		c.removed = append(c.removed, placed{b.Ino, a.Ino.Real(), b.Type, change.Name})
	case ChangeLink:
		c.added = append(c.added, placed{b.Ino, a.Ino.Real(), b.Type, change.Name})
	case ChangeInode:
		c.unchanged = nil
		switch {
		case a == nil || a.Nlink == 0 || a.Change == b.Change:
		case change.Fresh || !sameAttributes(c.d.attributes(a), change.Attr):
			modify(b)
		default:
			c.unchanged = b
		}
	case ChangeData, ChangeZero:
		if c.unchanged != nil {
			modify(c.unchanged)
		}
	}
	return true
}

func sameAttributes(a, b FileAttr) bool {
	return a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID && a.Size == b.Size && (a.Type == schema.TypeDir || a.Mtime == b.Mtime) &&
		a.ACL == b.ACL && a.DefaultACL == b.DefaultACL &&
		slices.EqualFunc(a.Xattrs, b.Xattrs, func(x, y schema.Xattr) bool { return x.Name == y.Name && bytes.Equal(x.Value, y.Value) })
}

// paths turns the changes into differences, and sets c.more if they do not all fit.
func (c *comparison) paths(old, now *pathsIn) (found []Difference, err error) {
	room := minDiffBytes + c.limit*bytesPerDifference
	for d := range c.differences(old, now) {
		room -= abridge.Size(d.Path) + abridge.Size(d.OldPath)
		if room < 0 {
			c.more = true
			break
		}
		found = append(found, d)
	}
	return found, cmp.Or(old.err, now.err)
}

// differences builds the paths of one difference at a time.
func (c *comparison) differences(old, now *pathsIn) iter.Seq[Difference] {
	modified := now.names(c.modified, c.limit+1) // one more shows that some are left out
	old.expect(c.removed)
	now.expect(c.added, modified)

	removed := map[schema.Ino][]placed{}
	for _, p := range c.removed {
		removed[p.ino] = append(removed[p.ino], p)
	}

	return func(yield func(Difference) bool) {
		for _, p := range c.added {
			d := Difference{Kind: DiffAdded, Type: p.typ, Path: now.of(p)}
			if from := removed[p.ino]; len(from) > 0 {
				d.Kind, d.OldPath = DiffRenamed, old.of(from[0])
				removed[p.ino] = from[1:]
			}
			if !yield(d) {
				return
			}
		}
		for _, names := range removed {
			for _, p := range names {
				if !yield(Difference{Kind: DiffRemoved, Type: p.typ, Path: old.of(p)}) {
					return
				}
			}
		}
		for _, p := range modified {
			if !yield(Difference{Kind: DiffModified, Type: p.typ, Path: now.of(p)}) {
				return
			}
		}
	}
}

// pathsIn finds paths in a snapshot. It keeps the first error.
type pathsIn struct {
	ctx  context.Context
	base *txn.Base
	root schema.Ino
	s    *schema.Snapshot
	err  error

	// dirs has the directories above the expected names, with the zero value until they are found.
	// Their siblings are not kept, because there can be any number of them.
	dirs map[schema.Ino]placed
}

// read calls fn for the entries of a directory, and returns its parent.
func (p *pathsIn) read(dir schema.Ino, fn func(e placed)) (parent schema.Ino) {
	for next := uint64(0); next < schema.EndCookie && p.err == nil; {
		p.err = p.base.Inspect(func(tx *txn.Tx) error {
			n := tx.VersionOf(p.root, dir, p.s)
			if n == nil || n.Type != schema.TypeDir {
				next = schema.EndCookie
				return nil
			}
			parent = n.Parent.Real()
			if fn == nil {
				next = schema.EndCookie
				return nil
			}
			var entries []schema.DirEntry
			entries, next = tx.EntryPage(n, next, schema.EndCookie, txn.StepRecords)
			for _, e := range entries {
				fn(placed{e.Ino.Real(), dir, e.Type, e.Name})
			}
			return p.ctx.Err()
		})
	}
	return parent
}

// expect notes the directories above some names, so that each of their parents is read only once.
// It works upward level by level, so that a few deep trees cannot take all the room.
func (p *pathsIn) expect(lists ...[]placed) {
	p.dirs = map[schema.Ino]placed{}
	var queue []schema.Ino
	enqueue := func(dir schema.Ino) {
		_, expected := p.dirs[dir]
		if !expected && dir != p.root && dir != 0 {
			p.dirs[dir] = placed{}
			queue = append(queue, dir)
		}
	}

	room := minKnownDirs
	for _, list := range lists {
		room += len(list)
		for _, at := range list {
			enqueue(at.dir)
		}
	}
	for i := 0; i < len(queue) && len(p.dirs) < room; i++ {
		enqueue(p.read(queue[i], nil))
	}
}

// nameOf returns the name of a directory, or the zero value if it has changed meanwhile.
func (p *pathsIn) nameOf(dir schema.Ino) placed {
	name := p.dirs[dir]
	if name.ino != 0 {
		return name
	}

	parent := p.read(dir, nil)
	p.read(parent, func(e placed) {
		if _, expected := p.dirs[e.ino]; expected {
			p.dirs[e.ino] = e
		}
		if e.ino == dir {
			name = e
		}
	})
	return name
}

// of returns the path of a name.
func (p *pathsIn) of(at placed) string {
	names := []string{at.name} // innermost first
	length := 1 + len(at.name)
	for at.ino != p.root && at.dir != p.root {
		at = p.nameOf(at.dir)
		length += 1 + len(at.name)
		if at.ino == 0 || length > abridge.PathBytes {
			names = append(names, "?")
			break
		}
		names = append(names, at.name)
	}

	slices.Reverse(names)
	return "/" + strings.Join(names, "/")
}

// names returns the names of the files, and stops at limit. It walks the tree only if the hints in
// the inodes do not lead to them, which takes a hard link.
func (p *pathsIn) names(files []modifiedFile, limit int) []placed {
	found := map[placed]bool{}
	lacking := map[schema.Ino]uint32{}
	hints := map[schema.Ino]bool{}
	for _, file := range files {
		if file.ino == p.root {
			found[placed{ino: file.ino, typ: schema.TypeDir}] = true
			continue
		}
		lacking[file.ino] = file.names
		hints[file.parent] = true
	}
	note := func(e placed) {
		if len(found) >= limit {
			clear(lacking)
		}
		if lacking[e.ino] == 0 || found[e] {
			return
		}
		found[e], lacking[e.ino] = true, lacking[e.ino]-1
		if lacking[e.ino] == 0 {
			delete(lacking, e.ino)
		}
	}
	for dir := range hints {
		p.read(dir, note)
	}
	for stack := []schema.Ino{p.root}; len(stack) > 0 && len(lacking) > 0 && p.err == nil; {
		dir := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		p.read(dir, func(e placed) {
			note(e)
			if e.typ == schema.TypeDir {
				stack = append(stack, e.ino)
			}
		})
	}
	return slices.Collect(maps.Keys(found))
}
