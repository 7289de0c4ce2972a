package transfer

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"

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

// Diff returns up to limit differences between two snapshots, given by name, sorted by path. If to
// is empty, it stands for the current files. more reports whether others were left out. A directory
// is modified only if its owner, mode, ACLs or extended attributes are.
func Diff(ctx context.Context, base *txn.Base, path, from, to string, limit int) (found []Difference, more bool, err error) {
	c := comparison{limit: limit}
	d := differ{emit: c.add}
	c.d = &d
	current := &schema.Snapshot{Index: schema.LiveEpoch - 1}
	for done := false; !done && !c.more; {
		done, err = differStep(ctx, base, &d, path, func(ds *schema.Dataset) (base, target *schema.Snapshot, ok bool) {
			if base, target = ds.Named(from), ds.Named(to); to == "" {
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
	modified       []*schema.Inode
	// unchanged is the last file whose attributes are the same, and whose data may differ.
	unchanged *schema.Inode
}

// placed is a name of an inode.
type placed struct {
	ino, dir schema.Ino
	typ      schema.FileType
	name     string
}

func (c *comparison) add(change *Change) bool {
	// A rename is two changes.
	if c.more = len(c.modified)+max(len(c.removed), len(c.added)) > c.limit; c.more {
		return false
	}
	modify := func(n *schema.Inode) {
		c.modified, c.unchanged = append(c.modified, n), nil
	}
	switch a, b := change.before, change.after; change.Kind {
	case ChangeUnlink:
		c.removed = append(c.removed, placed{b.Ino, a.Ino.Real(), b.Type, change.Name})
	case ChangeLink:
		c.added = append(c.added, placed{b.Ino, a.Ino.Real(), b.Type, change.Name})
	case ChangeInode:
		switch c.unchanged = nil; {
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

// paths turns the changes into differences.
func (c *comparison) paths(old, now *pathsIn) (found []Difference, err error) {
	removed := map[schema.Ino][]placed{}
	for _, p := range c.removed {
		removed[p.ino] = append(removed[p.ino], p)
	}
	for _, p := range c.added {
		d := Difference{Kind: DiffAdded, Type: p.typ, Path: now.of(p)}
		if from := removed[p.ino]; len(from) > 0 {
			d.Kind, d.OldPath, removed[p.ino] = DiffRenamed, old.of(from[0]), from[1:]
		}
		found = append(found, d)
	}
	for _, names := range removed {
		for _, p := range names {
			found = append(found, Difference{Kind: DiffRemoved, Type: p.typ, Path: old.of(p)})
		}
	}
	for _, p := range now.names(c.modified) {
		found = append(found, Difference{Kind: DiffModified, Type: p.typ, Path: cmp.Or(now.of(p), "/")})
	}
	return found, cmp.Or(old.err, now.err)
}

// pathsIn finds paths in a snapshot. It keeps the first error.
type pathsIn struct {
	ctx  context.Context
	base *txn.Base
	root schema.Ino
	s    *schema.Snapshot
	dirs map[schema.Ino]placed // the subdirectories of all directories that were read
	err  error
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
			if parent = n.Parent.Real(); fn == nil {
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

// of returns the path of a name.
func (p *pathsIn) of(at placed) (path string) {
	if p.dirs == nil {
		p.dirs = map[schema.Ino]placed{}
	}
	for depth := 0; at.ino != p.root; depth++ {
		path = "/" + at.name + path
		if _, known := p.dirs[at.dir]; !known && at.dir != p.root {
			p.read(p.read(at.dir, nil), func(e placed) {
				if e.typ == schema.TypeDir {
					p.dirs[e.ino] = e
				}
			})
		}
		next, known := p.dirs[at.dir]
		switch {
		case at.dir == p.root:
			return path
		case !known || depth > WalkLevels: // changed meanwhile, or too long to be of use
			return "/?" + path
		}
		at = next
	}
	return path
}

// names returns all names of the inodes. It walks the tree only if the hints in the inodes do not
// lead to them, which takes a hard link.
func (p *pathsIn) names(inodes []*schema.Inode) []placed {
	found, lacking, hints := map[placed]bool{}, map[schema.Ino]uint32{}, map[schema.Ino]bool{}
	for _, n := range inodes {
		switch ino := n.Ino.Real(); {
		case ino == p.root:
			found[placed{ino: ino, typ: schema.TypeDir}] = true
		case n.Type == schema.TypeDir:
			lacking[ino], hints[n.Parent.Real()] = 1, true
		default:
			lacking[ino], hints[n.Parent] = n.Nlink, true
		}
	}
	note := func(e placed) {
		if lacking[e.ino] == 0 || found[e] {
			return
		}
		if found[e], lacking[e.ino] = true, lacking[e.ino]-1; lacking[e.ino] == 0 {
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
			if note(e); e.typ == schema.TypeDir {
				stack = append(stack, e.ino)
			}
		})
	}
	return slices.Collect(maps.Keys(found))
}
