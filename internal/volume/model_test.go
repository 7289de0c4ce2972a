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
	root := &modelNode{typ: schema.TypeDir, nlink: 2, parent: schema.RootIno, children: map[string]schema.Ino{}}
	return &model{
		nodes: map[schema.Ino]*modelNode{schema.RootIno: root},
		next:  schema.RootIno + 1,
		open:  map[schema.Ino]bool{},
	}
}

// run mirrors opsProgram.run.
func (m *model) run(call *opsCall) (made schema.Ino, status nfsstatus.Status) {
	switch call.kind {
	case opsCreate, opsMkdir, opsSymlink, opsLookup, opsRemove, opsLink, opsRename:
		dir := m.nodes[call.dir]
		if dir == nil {
			return 0, nfsstatus.ErrStale
		}
		return m.runName(call, dir)
	}

	node := m.nodes[call.ino]
	if node == nil {
		return 0, nfsstatus.ErrStale
	}

	switch call.kind {
	case opsOpen:
		m.open[call.ino] = true
		return call.ino, nfsstatus.OK
	case opsClose:
		delete(m.open, call.ino)
		if node.nlink == 0 {
			delete(m.nodes, call.ino)
		}
		return call.ino, nfsstatus.OK
	case opsChmod:
		return call.ino, nfsstatus.OK
	case opsSetXattr, opsRemoveXattr, opsXattrs:
		return call.ino, node.runXattr(call)
	}

	if node.typ == schema.TypeDir {
		return 0, nfsstatus.ErrIsDir
	}
	if node.typ != schema.TypeFile {
		return 0, nfsstatus.ErrInval
	}
	return call.ino, m.runData(call, node)
}

// runData runs an operation on the content of a regular file.
func (m *model) runData(call *opsCall, node *modelNode) nfsstatus.Status {
	grow := func(size uint64) {
		if size > uint64(len(node.data)) {
			node.data = append(node.data, make([]byte, size-uint64(len(node.data)))...)
		}
	}

	end := call.off + call.length
	switch call.kind {
	case opsWriteFile:
		grow(call.off + uint64(len(call.data)))
		copy(node.data[call.off:], call.data)
	case opsResize:
		grow(call.length)
		node.data = node.data[:call.length:call.length]
	case opsAlloc:
		if call.length == 0 {
			return nfsstatus.ErrInval
		}
		grow(end)
	case opsDealloc:
		if call.length == 0 {
			return nfsstatus.ErrInval
		}
		end = min(end, uint64(len(node.data)))
		if call.off < end {
			clear(node.data[call.off:end])
		}
	}
	return nfsstatus.OK
}

func (n *modelNode) runXattr(call *opsCall) nfsstatus.Status {
	if call.kind == opsXattrs {
		return nfsstatus.OK
	}
	if n.typ != schema.TypeFile && n.typ != schema.TypeDir {
		return nfsstatus.ErrPerm
	}

	_, found := n.xattrs[call.name]
	if call.kind == opsRemoveXattr {
		if !found {
			return nfsstatus.ErrNoXattr
		}
		delete(n.xattrs, call.name)
		return nfsstatus.OK
	}

	if !found && call.xattrMode() == namespace.XattrReplace {
		return nfsstatus.ErrNoXattr
	}
	if found && call.xattrMode() == namespace.XattrCreate {
		return nfsstatus.ErrExist
	}

	if n.xattrs == nil {
		n.xattrs = map[string]string{}
	}
	n.xattrs[call.name] = string(call.data)
	return nfsstatus.OK
}

// runName runs an operation on a name in dir.
func (m *model) runName(call *opsCall, dir *modelNode) (made schema.Ino, status nfsstatus.Status) {
	if call.kind == opsLink && m.nodes[call.ino] == nil {
		return 0, nfsstatus.ErrStale
	}
	if call.kind == opsRename && m.nodes[call.dir2] == nil {
		return 0, nfsstatus.ErrStale
	}
	if dir.typ != schema.TypeDir {
		return 0, nfsstatus.ErrNotDir
	}
	if call.kind == opsRename && m.nodes[call.dir2].typ != schema.TypeDir {
		return 0, nfsstatus.ErrNotDir
	}

	ino, taken := dir.children[call.name]
	switch call.kind {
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
		m.unlink(dir, call.name)
		return 0, nfsstatus.OK
	case opsRename:
		return 0, m.rename(call, dir, m.nodes[call.dir2])
	}

	// The other operations add the name.
	if taken {
		return 0, nfsstatus.ErrExist
	}
	if call.kind == opsLink {
		node := m.nodes[call.ino]
		if node.typ == schema.TypeDir {
			return 0, nfsstatus.ErrIsDir
		}
		if node.nlink == 0 {
			return 0, nfsstatus.ErrNoEnt
		}
		node.nlink++
		dir.children[call.name] = call.ino
		return call.ino, nfsstatus.OK
	}

	node := &modelNode{typ: schema.TypeFile, nlink: 1}
	switch call.kind {
	case opsMkdir:
		node = &modelNode{typ: schema.TypeDir, nlink: 2, parent: call.dir, children: map[string]schema.Ino{}}
		dir.nlink++
	case opsSymlink:
		node = &modelNode{typ: schema.TypeSymlink, nlink: 1, target: call.name2}
	}

	ino = m.next
	m.next++
	m.nodes[ino] = node
	dir.children[call.name] = ino
	return ino, nfsstatus.OK
}

func (m *model) unlink(dir *modelNode, name string) {
	ino := dir.children[name]
	delete(dir.children, name)

	node := m.nodes[ino]
	node.nlink--
	if node.typ == schema.TypeDir {
		dir.nlink--
		node.nlink = 0
	}

	heldOpen := node.typ != schema.TypeDir && m.open[ino]
	if node.nlink == 0 && !heldOpen {
		delete(m.nodes, ino)
	}
}

func (m *model) rename(call *opsCall, from, to *modelNode) nfsstatus.Status {
	ino, ok := from.children[call.name]
	if !ok {
		return nfsstatus.ErrNoEnt
	}
	node := m.nodes[ino]
	oldIno, replaces := to.children[call.name2]
	if replaces && oldIno == ino {
		return nfsstatus.OK
	}

	// A directory cannot move below itself.
	if node.typ == schema.TypeDir && from != to {
		for ancestor := call.dir2; ; ancestor = m.nodes[ancestor].parent {
			if ancestor == ino {
				return nfsstatus.ErrInval
			}
			if ancestor == schema.RootIno {
				break
			}
		}
	}

	if replaces {
		old := m.nodes[oldIno]
		switch {
		case node.typ == schema.TypeDir && old.typ != schema.TypeDir:
			return nfsstatus.ErrNotDir
		case node.typ != schema.TypeDir && old.typ == schema.TypeDir:
			return nfsstatus.ErrIsDir
		case len(old.children) > 0:
			return nfsstatus.ErrNotEmpty
		}
		m.unlink(to, call.name2)
	}

	delete(from.children, call.name)
	to.children[call.name2] = ino
	if node.typ == schema.TypeDir {
		from.nlink--
		to.nlink++
		node.parent = call.dir2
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
			inode, status := tx.Inode(ino, 0)
			if status != nfsstatus.OK {
				t.Fatalf("inode %d: got %v, want OK", ino, status)
			}
			sameCounts := inode.Nlink == want.nlink && inode.Entries == uint64(len(want.children))
			if inode.Type != want.typ || inode.Target != want.target || !sameCounts {
				t.Fatalf("inode %d is %+v, want %+v", ino, inode, want)
			}

			compareXattrs(t, tx, inode, want.xattrs)
			switch inode.Type {
			case schema.TypeDir:
				m.compareDir(t, tx, inode, want)
			case schema.TypeFile:
				if inode.Size != uint64(len(want.data)) {
					t.Fatalf("inode %d: size %d, want %d", ino, inode.Size, len(want.data))
				}
				got := make([]byte, inode.Size+10)
				count, eof, status := tx.Files.Read(inode, 0, got)
				if status != nfsstatus.OK || !eof || !bytes.Equal(got[:count], want.data) {
					t.Fatalf("inode %d: content differs (%d bytes, eof %v, %v), want the model's %d bytes, eof and OK",
						ino, count, eof, status, len(want.data))
				}

				least := allocatedAtLeast(want.data, inode)
				most := schema.RoundUp(inode.Size, content.BlockBytes)
				if inode.Used < least || inode.Used > most {
					t.Fatalf("inode %d: uses %d bytes for %d, want %d to %d", ino, inode.Used, inode.Size, least, most)
				}
			}
		}
	})
}

// allocatedAtLeast is the storage that the nonzero blocks of data need.
func allocatedAtLeast(data []byte, inode *schema.Inode) (used uint64) {
	if inode.Inline {
		return inode.Size
	}
	for block := range slices.Chunk(data, content.BlockBytes) {
		if len(bytes.Trim(block, "\x00")) > 0 {
			used += content.BlockBytes
		}
	}
	return used
}

func compareXattrs(t *testing.T, tx *Tx, inode *schema.Inode, want map[string]string) {
	t.Helper()
	names, status := tx.Tree.Xattrs(nil, inode)
	if status != nfsstatus.OK || !slices.Equal(names, slices.Sorted(maps.Keys(want))) {
		t.Fatalf("inode %d: extended attributes %q, want %q, %v", inode.Ino, names, want, status)
	}
	for name, value := range want {
		if got, status := tx.Tree.Xattr(nil, inode, name); status != nfsstatus.OK || string(got) != value {
			t.Fatalf("inode %d: extended attribute %s is %q, want %q, %v", inode.Ino, name, got, value, status)
		}
	}
}

func (m *model) compareDir(t *testing.T, tx *Tx, inode *schema.Inode, want *modelNode) {
	t.Helper()
	if inode.Parent != want.parent {
		t.Fatalf("inode %d: parent %d, want %d", inode.Ino, inode.Parent, want.parent)
	}

	seen := 0
	last := uint64(0)
	// In steps of two entries, each from a cookie, as clients do.
	for eof := false; !eof; {
		count := 0
		var status nfsstatus.Status
		eof, status = tx.Tree.ReadDir(inode, last, func(entry schema.DirEntry) bool {
			if count == 2 {
				return false
			}
			count++

			ascending := entry.Cookie > last && entry.Cookie >= schema.FirstCookie
			if !ascending || want.children[entry.Name] != entry.Ino || tx.mustType(t, entry.Ino) != entry.Type {
				t.Fatalf("directory %d: got entry %+v, want a cookie above %d, and inode %d with its type",
					inode.Ino, entry, last, want.children[entry.Name])
			}
			last = entry.Cookie
			return true
		})
		if status != nfsstatus.OK {
			t.Fatalf("ReadDir: got %v, want OK", status)
		}
		seen += count
	}

	if seen != len(want.children) {
		t.Fatalf("directory %d: listed %d entries, want %d", inode.Ino, seen, len(want.children))
	}

	for name, ino := range want.children {
		if got, status := tx.Tree.Lookup(nil, inode, name); status != nfsstatus.OK || got.Ino != ino {
			t.Fatalf("Lookup of %q in %d: got %v, %v; want inode %d", name, inode.Ino, got, status, ino)
		}
	}
}

func (tx *Tx) mustType(t *testing.T, ino schema.Ino) schema.FileType {
	inode, status := tx.Inode(ino, 0)
	if status != nfsstatus.OK {
		t.Fatalf("inode %d of an entry: got %v, want OK", ino, status)
	}
	return inode.Type
}

func TestRandomOperationsMatchModel(t *testing.T) {
	for seed := range uint64(20) {
		node := newReplica(t, store.NewMem())
		m := newModel()
		generator := newRandomOps(seed)

		for i := range 1500 {
			call := generator.next()
			reply := node.apply(call.entry(int64(i)))
			res := decodeResult(t, call.kind, reply)
			made, status := m.run(call)
			if res.status != status {
				t.Fatalf("seed %d, step %d: %v: %v, want %v", seed, i, call, res.status, status)
			}
			if res.inode != nil && status == nfsstatus.OK && res.inode.Ino != made {
				t.Fatalf("seed %d, step %d: %v: inode %d, want %d", seed, i, call, res.inode.Ino, made)
			}

			generator.seen(res)
			if i%300 == 299 {
				m.compare(t, node.v)
				node.reopen()
				m.compare(t, node.v)
			}
		}
	}
}
