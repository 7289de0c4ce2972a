package volume

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// model is the simplest possible file system, against which the volume is compared.
type model struct {
	nodes map[schema.Ino]*modelNode
	next  schema.Ino
	open  map[schema.Ino]bool
}

type modelNode struct {
	typ      schema.FileType
	nlink    uint32
	parent   schema.Ino
	children map[string]schema.Ino
	data     []byte
	target   string
	xattrs   map[string]string
}

func newModel() *model {
	return &model{
		nodes: map[schema.Ino]*modelNode{schema.RootIno: {typ: schema.TypeDir, nlink: 2, parent: schema.RootIno, children: map[string]schema.Ino{}}},
		next:  schema.RootIno + 1, open: map[schema.Ino]bool{},
	}
}

// run mirrors opsProgram.run.
func (m *model) run(c *opsCall) (made schema.Ino, errno nfsstatus.Status) {
	switch c.kind {
	case opsCreate, opsMkdir, opsSymlink, opsLookup, opsRemove, opsLink, opsRename:
		dir := m.nodes[c.dir]
		if dir == nil {
			return 0, nfsstatus.ErrStale
		}
		return m.runName(c, dir)
	}
	n := m.nodes[c.ino]
	if n == nil {
		return 0, nfsstatus.ErrStale
	}
	switch c.kind {
	case opsOpen:
		m.open[c.ino] = true
		return c.ino, nfsstatus.OK
	case opsClose:
		delete(m.open, c.ino)
		if n.nlink == 0 {
			delete(m.nodes, c.ino)
		}
		return c.ino, nfsstatus.OK
	case opsChmod:
		return c.ino, nfsstatus.OK
	case opsSetXattr, opsRemoveXattr, opsXattrs:
		return c.ino, n.runXattr(c)
	}
	if n.typ == schema.TypeDir {
		return 0, nfsstatus.ErrIsDir
	}
	if n.typ != schema.TypeFile {
		return 0, nfsstatus.ErrInval
	}
	return c.ino, m.runData(c, n)
}

func (m *model) runData(c *opsCall, n *modelNode) nfsstatus.Status {
	grow := func(size uint64) {
		if size > uint64(len(n.data)) {
			n.data = append(n.data, make([]byte, size-uint64(len(n.data)))...)
		}
	}
	end := c.off + c.length
	switch c.kind {
	case opsWriteFile:
		grow(c.off + uint64(len(c.data)))
		copy(n.data[c.off:], c.data)
	case opsResize:
		grow(c.length)
		n.data = n.data[:c.length:c.length]
	case opsAlloc:
		if c.length == 0 {
			return nfsstatus.ErrInval
		}
		grow(end)
	case opsDealloc:
		if c.length == 0 {
			return nfsstatus.ErrInval
		}
		end = min(end, uint64(len(n.data)))
		if c.off < end {
			clear(n.data[c.off:end])
		}
	}
	return nfsstatus.OK
}

func (n *modelNode) runXattr(c *opsCall) nfsstatus.Status {
	_, found := n.xattrs[c.name]
	switch {
	case c.kind == opsXattrs:
		return nfsstatus.OK
	case n.typ != schema.TypeFile && n.typ != schema.TypeDir:
		return nfsstatus.ErrPerm
	case c.kind == opsRemoveXattr && !found, c.kind == opsSetXattr && !found && namespace.XattrMode(c.off%3) == namespace.XattrReplace:
		return nfsstatus.ErrNoXattr
	case c.kind == opsRemoveXattr:
		delete(n.xattrs, c.name)
		return nfsstatus.OK
	case found && namespace.XattrMode(c.off%3) == namespace.XattrCreate:
		return nfsstatus.ErrExist
	case n.xattrs == nil:
		n.xattrs = map[string]string{}
	}
	n.xattrs[c.name] = string(c.data)
	return nfsstatus.OK
}

func (m *model) runName(c *opsCall, dir *modelNode) (made schema.Ino, errno nfsstatus.Status) {
	if (c.kind == opsLink && m.nodes[c.ino] == nil) || (c.kind == opsRename && m.nodes[c.dir2] == nil) {
		return 0, nfsstatus.ErrStale
	}
	if dir.typ != schema.TypeDir || (c.kind == opsRename && m.nodes[c.dir2].typ != schema.TypeDir) {
		return 0, nfsstatus.ErrNotDir
	}
	ino, taken := dir.children[c.name]
	switch c.kind {
	case opsLookup:
		if !taken {
			return 0, nfsstatus.ErrNoEnt
		}
		return ino, nfsstatus.OK
	case opsRemove:
		if !taken {
			return 0, nfsstatus.ErrNoEnt
		}
		if len(m.nodes[ino].children) > 0 {
			return 0, nfsstatus.ErrNotEmpty
		}
		m.unlink(dir, c.name)
		return 0, nfsstatus.OK
	case opsRename:
		return 0, m.rename(c, dir, m.nodes[c.dir2])
	}
	if taken {
		return 0, nfsstatus.ErrExist
	}
	if c.kind == opsLink {
		n := m.nodes[c.ino]
		if n.typ == schema.TypeDir {
			return 0, nfsstatus.ErrIsDir
		}
		if n.nlink == 0 {
			return 0, nfsstatus.ErrNoEnt
		}
		n.nlink++
		dir.children[c.name] = c.ino
		return c.ino, nfsstatus.OK
	}
	n := &modelNode{typ: schema.TypeFile, nlink: 1}
	switch c.kind {
	case opsMkdir:
		n = &modelNode{typ: schema.TypeDir, nlink: 2, parent: c.dir, children: map[string]schema.Ino{}}
		dir.nlink++
	case opsSymlink:
		n = &modelNode{typ: schema.TypeSymlink, nlink: 1, target: c.name2}
	}
	ino = m.next
	m.next++
	m.nodes[ino] = n
	dir.children[c.name] = ino
	return ino, nfsstatus.OK
}

func (m *model) unlink(dir *modelNode, name string) {
	ino := dir.children[name]
	delete(dir.children, name)
	n := m.nodes[ino]
	n.nlink--
	if n.typ == schema.TypeDir {
		dir.nlink--
		n.nlink = 0
	}
	if n.nlink == 0 && (n.typ == schema.TypeDir || !m.open[ino]) {
		delete(m.nodes, ino)
	}
}

func (m *model) rename(c *opsCall, from, to *modelNode) nfsstatus.Status {
	ino, ok := from.children[c.name]
	if !ok {
		return nfsstatus.ErrNoEnt
	}
	n := m.nodes[ino]
	oldIno, replaces := to.children[c.name2]
	if replaces && oldIno == ino {
		return nfsstatus.OK
	}
	if n.typ == schema.TypeDir && from != to {
		for at := c.dir2; ; at = m.nodes[at].parent {
			if at == ino {
				return nfsstatus.ErrInval
			}
			if at == schema.RootIno {
				break
			}
		}
	}
	if replaces {
		old := m.nodes[oldIno]
		switch {
		case n.typ == schema.TypeDir && old.typ != schema.TypeDir:
			return nfsstatus.ErrNotDir
		case n.typ != schema.TypeDir && old.typ == schema.TypeDir:
			return nfsstatus.ErrIsDir
		case len(old.children) > 0:
			return nfsstatus.ErrNotEmpty
		}
		m.unlink(to, c.name2)
	}
	delete(from.children, c.name)
	to.children[c.name2] = ino
	if n.typ == schema.TypeDir {
		from.nlink--
		to.nlink++
		n.parent = c.dir2
	}
	return nfsstatus.OK
}

// compare checks the whole volume against the model.
func (m *model) compare(t *testing.T, v *Volume) {
	t.Helper()
	v.View(func(tx *Tx) {
		if got := tx.v.base.State.Inodes; got != uint64(len(m.nodes)) {
			t.Fatalf("%d inodes, want %d", got, len(m.nodes))
		}
		checkUsage(t, tx)
		for ino, want := range m.nodes {
			n, errno := tx.Inode(ino, 0)
			if errno != nfsstatus.OK {
				t.Fatalf("inode %d: %v", ino, errno)
			}
			if n.Type != want.typ || n.Nlink != want.nlink || n.Target != want.target || n.Entries != uint64(len(want.children)) {
				t.Fatalf("inode %d is %+v, want %+v", ino, n, want)
			}
			compareXattrs(t, tx, n, want.xattrs)
			switch n.Type {
			case schema.TypeDir:
				m.compareDir(t, tx, n, want)
			case schema.TypeFile:
				if n.Size != uint64(len(want.data)) {
					t.Fatalf("inode %d: size %d, want %d", ino, n.Size, len(want.data))
				}
				got := make([]byte, n.Size+10)
				count, eof, errno := tx.Files.Read(n, 0, got)
				if errno != nfsstatus.OK || !eof || !bytes.Equal(got[:count], want.data) {
					t.Fatalf("inode %d: content differs (%d bytes, eof %v, %v)", ino, count, eof, errno)
				}
				if n.Used < allocatedAtLeast(want.data, n) || n.Used > schema.RoundUp(n.Size, content.BlockBytes) {
					t.Fatalf("inode %d: uses %d bytes for %d", ino, n.Used, n.Size)
				}
			}
		}
	})
}

// allocatedAtLeast is the storage that the nonzero blocks of data need.
func allocatedAtLeast(data []byte, n *schema.Inode) (used uint64) {
	if n.Inline {
		return n.Size
	}
	for block := range slices.Chunk(data, content.BlockBytes) {
		if len(bytes.Trim(block, "\x00")) > 0 {
			used += content.BlockBytes
		}
	}
	return used
}

func compareXattrs(t *testing.T, tx *Tx, n *schema.Inode, want map[string]string) {
	t.Helper()
	names, errno := tx.Tree.Xattrs(nil, n)
	if errno != nfsstatus.OK || !slices.Equal(names, slices.Sorted(maps.Keys(want))) {
		t.Fatalf("inode %d: extended attributes %q, want %q, %v", n.Ino, names, want, errno)
	}
	for name, value := range want {
		if got, errno := tx.Tree.Xattr(nil, n, name); errno != nfsstatus.OK || string(got) != value {
			t.Fatalf("inode %d: extended attribute %s is %q, want %q, %v", n.Ino, name, got, value, errno)
		}
	}
}

func (m *model) compareDir(t *testing.T, tx *Tx, n *schema.Inode, want *modelNode) {
	t.Helper()
	if n.Parent != want.parent {
		t.Fatalf("inode %d: parent %d, want %d", n.Ino, n.Parent, want.parent)
	}
	seen := 0
	last := uint64(0)
	// In steps of two entries, each from a cookie, as clients do.
	for eof := false; !eof; {
		count := 0
		var errno nfsstatus.Status
		eof, errno = tx.Tree.ReadDir(n, last, func(e schema.DirEntry) bool {
			if count == 2 {
				return false
			}
			count++
			if e.Cookie <= last || e.Cookie < schema.FirstCookie || want.children[e.Name] != e.Ino || tx.mustType(t, e.Ino) != e.Type {
				t.Fatalf("directory %d: entry %+v after %d", n.Ino, e, last)
			}
			last = e.Cookie
			return true
		})
		if errno != nfsstatus.OK {
			t.Fatal(errno)
		}
		seen += count
	}
	if seen != len(want.children) {
		t.Fatalf("directory %d: listed %d of %d entries", n.Ino, seen, len(want.children))
	}
	for name, ino := range want.children {
		if got, errno := tx.Tree.Lookup(nil, n, name); errno != nfsstatus.OK || got.Ino != ino {
			t.Fatalf("lookup %q in %d: %v %v", name, n.Ino, got, errno)
		}
	}
}

func (tx *Tx) mustType(t *testing.T, ino schema.Ino) schema.FileType {
	n, errno := tx.Inode(ino, 0)
	if errno != nfsstatus.OK {
		t.Fatalf("inode %d of an entry: %v", ino, errno)
	}
	return n.Type
}

func TestRandomOperationsMatchModel(t *testing.T) {
	for seed := range uint64(20) {
		r := newReplica(t, store.NewMem())
		m := newModel()
		g := newRandomOps(seed)
		for i := range 1500 {
			c := g.next()
			res := decodeResult(t, c.kind, r.apply(c.entry(int64(i))))
			made, errno := m.run(c)
			if res.errno != errno {
				t.Fatalf("seed %d, step %d: %v: %v, want %v", seed, i, c, res.errno, errno)
			}
			if res.n != nil && errno == nfsstatus.OK && res.n.Ino != made {
				t.Fatalf("seed %d, step %d: %v: inode %d, want %d", seed, i, c, res.n.Ino, made)
			}
			g.seen(res)
			if i%300 == 299 {
				m.compare(t, r.v)
				r.reopen()
				m.compare(t, r.v)
			}
		}
	}
}
