package volume

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc/rpctest"
)

// exec applies a command.
func (s *site) exec(command dataset.Command) error {
	s.t.Helper()
	return s.execEntry(EntryDataset, command.Encode())
}

// execEntry applies an entry, and returns the outcome in its reply.
func (s *site) execEntry(kind EntryKind, payload []byte) error {
	s.t.Helper()
	reply := s.propose(Entry{Kind: kind, Payload: payload, Random: s.random + uint64(len(s.log))}, nil)
	return Outcome(reply)
}

// patiently applies an entry, and does background work for as long as the entry has to wait for it.
func (s *site) patiently(kind EntryKind, payload []byte) error {
	s.t.Helper()
	for {
		if err := s.execEntry(kind, payload); !errors.Is(err, cause.Busy) || !s.v.HasWork() {
			return err
		}
		s.step()
	}
}

// run applies a command that must succeed.
func (s *site) run(command dataset.Command) {
	s.t.Helper()
	check(s.t, s.patiently(EntryDataset, command.Encode()))
}

// step does one step of background work.
func (s *site) step() {
	s.t.Helper()
	if err := s.execEntry(EntryWork, nil); !errors.Is(err, cause.Busy) { // a step may leave a file to be trimmed
		check(s.t, err)
	}
}

// settle does all background work, and returns the number of steps.
func (s *site) settle() (steps int) {
	s.t.Helper()
	for ; s.v.HasWork(); steps++ {
		s.step()
	}
	return steps
}

func (s *site) export(paths ...string) {
	s.t.Helper()
	var specs []schema.ExportSpec
	for _, pathname := range paths {
		specs = append(specs, schema.ExportSpec{Path: pathname})
	}
	s.exportSpecs(specs...)
}

func (s *site) exportSpecs(specs ...schema.ExportSpec) {
	random := s.random + uint64(len(s.log))
	s.propose(Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs), Random: random}, nil)
}

func named(name string) schema.SnapshotSpec { return schema.SnapshotSpec{Name: name, ID: "id-" + name} }

func (s *site) snapshot(path, name string) {
	s.t.Helper()
	s.run(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{path}, SnapshotSpec: named(name)}})
}

// lookupPath looks up a path as a client would, with a new handle at each step.
func lookupPath(tx *Tx, pathname string) (*schema.Inode, nfsstatus.Status) {
	inode, status := tx.Inode(schema.RootIno, 0)
	for name := range strings.SplitSeq(pathname, "/") {
		if status != nfsstatus.OK {
			break
		}
		if name == "" {
			continue
		}

		inode, status = tx.Tree.Lookup(nil, inode, name)
		if status == nfsstatus.OK {
			inode, status = tx.Inode(inode.Ino, tx.Generation(inode))
		}
	}
	return inode, status
}

// at runs an operation on the file at a path as one entry.
func (s *site) at(pathname string, op func(tx *Tx, inode *schema.Inode) nfsstatus.Status) (status nfsstatus.Status) {
	s.t.Helper()
	s.call(func(tx *Tx) {
		var inode *schema.Inode
		inode, status = lookupPath(tx, pathname)
		if status == nfsstatus.OK {
			status = op(tx, inode)
		}
	})
	return status
}

// listed is what a client sees of a file.
type listed struct {
	Type            schema.FileType
	Mode, UID       uint32
	Links           uint32 // 0 for a directory
	Size            uint64
	Sum             uint32
	Xattr           string
	ACL, DefaultACL acl.ACL
	Mtime, Ctime    int64
	Used            uint64
}

// list returns the files at and below a path by their relative paths.
func (h *harness) list(top string) map[string]listed {
	h.t.Helper()
	all := map[string]listed{}

	var walk func(tx *Tx, relative string, inode *schema.Inode)
	walk = func(tx *Tx, relative string, inode *schema.Inode) {
		xattr, _ := tx.Tree.Xattr(nil, inode, "x")
		attrs := listed{
			Type:       inode.Type,
			Mode:       inode.Mode,
			UID:        inode.UID,
			Size:       inode.Size,
			Mtime:      inode.Mtime,
			Ctime:      inode.Ctime,
			Used:       inode.Used,
			Links:      inode.Nlink,
			ACL:        inode.ACL,
			DefaultACL: inode.DefaultACL,
			Xattr:      string(xattr),
		}

		switch inode.Type {
		case schema.TypeFile:
			attrs.Sum = crc32.ChecksumIEEE(h.readWholeFile(tx, top+relative, inode))
		case schema.TypeSymlink:
			attrs.Sum = crc32.ChecksumIEEE([]byte(inode.Target))
		case schema.TypeDir:
			attrs.Links = 0
			for _, entry := range h.readWholeDir(tx, top+relative, inode) {
				child := must(h.t)(tx.Inode(entry.Ino, entry.Gen))
				found := must(h.t)(tx.Tree.Lookup(nil, inode, entry.Name))
				if found.Ino != child.Ino || found.Gen != child.Gen {
					h.t.Fatalf("at %d: %s%s/%s is found as %x of generation %d, want %x of %d as listed",
						tx.meta.Index, top, relative, entry.Name, found.Ino, found.Gen, child.Ino, child.Gen)
				}
				walk(tx, relative+"/"+entry.Name, child)
			}
		}
		all[relative] = attrs
	}

	h.v.View(func(tx *Tx) { walk(tx, "", must(h.t)(lookupPath(tx, top))) })
	return all
}

// readWholeFile returns the content of a file, and checks that whatever SEEK skips is zero.
func (h *harness) readWholeFile(tx *Tx, name string, file *schema.Inode) []byte {
	// The filler shows if Read leaves a part of the buffer untouched.
	data := bytes.Repeat([]byte{0xee}, int(file.Size))
	if count, _, status := tx.Files.Read(file, 0, data); status != nfsstatus.OK || count != len(data) {
		h.t.Fatalf("at %d: Read of %s: got %d bytes, %v, %v; want %d, OK",
			tx.meta.Index, name, count, status, tx.Files.Failure(), len(data))
	}

	for off := uint64(0); off < file.Size; {
		start, _, _ := tx.Files.Seek(file, off, true /* hole */)
		end := file.Size
		if start < file.Size {
			end, _, _ = tx.Files.Seek(file, start, false /* hole */)
		}

		hasData := slices.ContainsFunc(data[start:end], func(b byte) bool { return b != 0 })
		emptyHole := end == start && end < file.Size
		if hasData || emptyHole {
			h.t.Fatalf("at %d: %s has data in the hole from %d to %d, want zeros", tx.meta.Index, name, start, end)
		}
		off = end
	}
	return data
}

// readWholeDir returns the entries of a directory, which it reads three at a time.
func (h *harness) readWholeDir(tx *Tx, name string, dir *schema.Inode) []schema.DirEntry {
	var entries []schema.DirEntry
	var cookie uint64
	for {
		room := 3
		eof, status := tx.Tree.ReadDir(dir, cookie, func(entry schema.DirEntry) bool {
			if room == 0 {
				return false
			}
			room--
			entries = append(entries, entry)
			cookie = entry.Cookie
			return true
		})
		if status != nfsstatus.OK {
			h.t.Fatalf("at %d: ReadDir of %s: got %v, want OK", tx.meta.Index, name, status)
		}

		if eof {
			return entries
		}
	}
}

// plain clears the attributes in which a model or a copy may differ. With times, it keeps Mtime.
func plain(all map[string]listed, times bool) map[string]listed {
	out := map[string]listed{}
	for pathname, attrs := range all {
		attrs.Used = 0
		attrs.Ctime = 0
		if !times {
			attrs.Mtime = 0
		}
		out[pathname] = attrs
	}
	return out
}

func (h *harness) wantListed(what string, got, want map[string]listed) {
	h.t.Helper()
	if !maps.Equal(got, want) {
		h.t.Fatalf("at %d: %s (-want +got):\n%s", h.v.Applied(), what, cmp.Diff(want, got))
	}
}

// modelFile is a file of a modelTree. Hard links share it.
type modelFile struct {
	typ       schema.FileType
	mode, uid uint32
	data      []byte
	xattr     string
	// The classes of acl are those of mode.
	acl, defaultACL acl.ACL
}

// modelTree holds the files of a dataset by their relative paths.
type modelTree map[string]*modelFile

// clone returns a deep copy, in which hard links still share their files.
func (t modelTree) clone() modelTree {
	out := modelTree{}
	copies := map[*modelFile]*modelFile{}
	for pathname, file := range t {
		if copies[file] == nil {
			copies[file] = new(*file)
			copies[file].data = bytes.Clone(file.data)
		}
		out[pathname] = copies[file]
	}
	return out
}

func (t modelTree) list() map[string]listed {
	links := map[*modelFile]uint32{}
	for _, file := range t {
		links[file]++
	}

	all := map[string]listed{}
	for pathname, file := range t {
		attrs := listed{
			Type:       file.typ,
			Mode:       file.mode,
			UID:        file.uid,
			Xattr:      file.xattr,
			ACL:        file.acl.WithMode(file.mode),
			DefaultACL: file.defaultACL,
		}
		if file.typ != schema.TypeDir {
			attrs.Links = links[file]
			attrs.Size = uint64(len(file.data))
			attrs.Sum = crc32.ChecksumIEEE(file.data)
		}
		all[pathname] = attrs
	}
	return all
}

func (t modelTree) hasChildren(dir string) bool {
	for pathname := range t {
		if strings.HasPrefix(pathname, dir+"/") {
			return true
		}
	}
	return false
}

// canRename reports whether the model covers a rename: not of the root, onto the same file or below
// itself, and with a replacement only if neither file is a directory.
func (t modelTree) canRename(from, to string) bool {
	if from == "" || t[to] == t[from] || strings.HasPrefix(to, from+"/") {
		return false
	}
	if t[to] == nil {
		return true
	}
	return t[to].typ != schema.TypeDir && t[from].typ != schema.TypeDir
}

// rename moves a file and everything below it.
func (t modelTree) rename(from, to string) {
	for pathname, file := range maps.Clone(t) {
		if pathname == from || strings.HasPrefix(pathname, from+"/") {
			delete(t, pathname)
			t[to+pathname[len(from):]] = file
		}
	}
}

func (f *modelFile) grow(size uint64) {
	if have := uint64(len(f.data)); size > have {
		f.data = append(f.data, make([]byte, size-have)...)
	}
}

type modelSnapshot struct {
	name   string
	tree   modelTree
	listed map[string]listed
}

type modelDataset struct {
	path      string
	tree      modelTree
	snapshots []*modelSnapshot
}

// snapshotModel makes random changes to the datasets of a site and to their models.
type snapshotModel struct {
	*site
	rnd      *rand.Rand
	datasets []*modelDataset
	serial   int
	stale    []byte // folds that were read some entries ago
	// mirror has the first dataset as of the snapshot mirrored.
	mirror   *site
	mirrored *modelSnapshot
	orphans  bool
	unshared bool // there are no snapshots and no clones
}

func pick[T any](rnd *rand.Rand, all []T) T { return all[rnd.IntN(len(all))] }

func (m *snapshotModel) name(prefix string) string {
	m.serial++
	return fmt.Sprint(prefix, m.serial)
}

// tune makes jobs stop at odd places, walks lose their outer levels, and names collide.
func (m *snapshotModel) tune(node *site, records int) {
	node.v.base.StepRecords = records
	node.v.base.WalkLevels = 1 + records/10
	node.v.base.Hash = func(name string) uint64 { return schema.HashName(name) % 5 << 20 }
}

func (m *snapshotModel) exportAll() {
	var paths []string
	for _, export := range m.datasets {
		paths = append(paths, export.path)
	}
	m.export(paths...)
}

// choose returns a random path of the given type, or false if there is none. Type 0 means any.
func (m *snapshotModel) choose(tree modelTree, typ schema.FileType) (string, bool) {
	paths := slices.Sorted(maps.Keys(tree))
	if typ != 0 {
		paths = slices.DeleteFunc(paths, func(pathname string) bool { return tree[pathname].typ != typ })
	}

	if len(paths) == 0 {
		return "", false
	}
	return pick(m.rnd, paths), true
}

// retry runs an operation until background work no longer delays it.
func (m *snapshotModel) retry(op func() nfsstatus.Status) nfsstatus.Status {
	for {
		if status := op(); status != nfsstatus.ErrDelay {
			return status
		}
		m.step()
	}
}

// must runs an operation on the file at a path, which may be delayed but must then succeed.
func (m *snapshotModel) must(pathname string, op func(tx *Tx, inode *schema.Inode) nfsstatus.Status) {
	m.t.Helper()
	if status := m.retry(func() nfsstatus.Status { return m.at(pathname, op) }); status != nfsstatus.OK {
		m.t.Fatalf("at %d: operation on %s: got %v, want OK", m.v.Applied(), pathname, status)
	}
}

// offset returns a random offset, which is mostly small, and aligned to a block half of the time.
func (m *snapshotModel) offset() uint64 {
	blocks := pick(m.rnd, []uint64{3, 12, 12, 160})
	off := m.rnd.Uint64N(blocks * content.BlockBytes)
	if m.rnd.IntN(2) == 0 {
		return off / content.BlockBytes * content.BlockBytes
	}
	return off
}

// changeData makes a random change to the content of one of a dataset's files.
func (m *snapshotModel) changeData(export *modelDataset) {
	pathname, ok := m.choose(export.tree, schema.TypeFile)
	if !ok {
		return
	}

	file := export.tree[pathname]
	full := export.path + pathname
	off := m.offset()
	length := max(m.offset()/pick(m.rnd, []uint64{1, 1, 4, 50}), 1)
	if m.rnd.IntN(5) == 0 {
		off = uint64(len(file.data))
	}

	switch percent := m.rnd.IntN(100); {
	case percent < 45:
		data := noise(m.rnd.Uint64(), int(length))
		bulk := percent < 20
		m.writePath(full, off, data, bulk)
		file.grow(off + length)
		copy(file.data[off:], data)
	case percent < 48: // more extents than a truncation drops at once
		block := noise(m.rnd.Uint64(), content.BlockBytes)
		m.must(full, func(tx *Tx, inode *schema.Inode) (status nfsstatus.Status) {
			for i := uint64(0); i < filedata.TrimExtents+10 && status == nfsstatus.OK; i++ {
				_, status = tx.Files.Write(nil, inode, 2*i*content.BlockBytes, block)
			}
			return status
		})
		file.grow((2*(filedata.TrimExtents+10) - 1) * content.BlockBytes)
		for i := range filedata.TrimExtents + 10 {
			copy(file.data[2*i*content.BlockBytes:], block)
		}
	case percent < 60:
		size := off
		if m.rnd.IntN(3) == 0 {
			size = 0
		}
		m.must(full, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: &size}, false /* canWrite */))
		})
		file.grow(size)
		file.data = file.data[:size]
	case percent < 70:
		m.must(full, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Deallocate(nil, inode, off, length))
		})
		size := uint64(len(file.data))
		clear(file.data[min(off, size):min(off+length, size)])
	case percent < 77:
		m.must(full, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Allocate(nil, inode, off, length))
		})
		file.grow(off + length)
	case !m.unshared:
		m.cloneRange(full, file, off/content.BlockBytes*content.BlockBytes, length)
	}
}

// writePath is like site.write for the file at a path, and retries while the write is delayed.
func (m *snapshotModel) writePath(pathname string, off uint64, data []byte, bulk bool) {
	entry := Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, data))}
	if bulk {
		entry.Bulk = BulkOf(entry.Call.Args, entry.Call.Args, off)
	}

	write := func() (status nfsstatus.Status) {
		m.propose(entry, func(tx *Tx) {
			var inode *schema.Inode
			inode, status = lookupPath(tx, pathname)
			if status == nfsstatus.OK {
				dataInEntry := tx.meta.Entry[len(tx.meta.Entry)-len(data):]
				_, status = tx.Files.Write(nil, inode, off, dataInEntry)
			}
		})
		return status
	}
	m.ok(m.retry(write))
}

// cloneRange clones a part of any file of any dataset or snapshot into file.
func (m *snapshotModel) cloneRange(dst string, file *modelFile, dstOff, length uint64) {
	from := pick(m.rnd, m.datasets)
	top, tree := from.path, from.tree
	if len(from.snapshots) > 0 && m.rnd.IntN(2) == 0 {
		snapshot := pick(m.rnd, from.snapshots)
		top = path.Join(top, schema.SnapshotDir, snapshot.name)
		tree = snapshot.tree
	}

	pathname, ok := m.choose(tree, schema.TypeFile)
	if !ok {
		return
	}

	data := tree[pathname].data
	off := min(m.offset(), uint64(len(data))) / content.BlockBytes * content.BlockBytes
	length = min(length, uint64(len(data))-off)
	if m.rnd.IntN(3) == 0 {
		dstOff = 0
		off = 0
		length = uint64(len(data))
	}
	if length == 0 {
		return
	}

	var count uint64
	status := m.retry(func() nfsstatus.Status {
		return m.at(dst, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			src, status := lookupPath(tx, top+pathname)
			if status == nfsstatus.OK {
				_, count, status = tx.Files.CloneRange(nil, inode, dstOff, src, off, length, true /* partial */)
			}
			return status
		})
	})

	// A clone may be refused within one file, or for less than a block.
	refusedInSameFile := status == nfsstatus.ErrInval && tree[pathname] == file
	refusedAsShort := status == nfsstatus.ErrNotSupp && length < content.BlockBytes
	if refusedInSameFile || refusedAsShort {
		return
	}
	if status != nfsstatus.OK || count == 0 || count+content.BlockBytes <= length {
		m.t.Fatalf("at %d: cloned %d of %d bytes with %v, want all whole blocks and OK",
			m.v.Applied(), count, length, status)
	}

	part := bytes.Clone(data[off : off+count])
	file.grow(dstOff + count)
	copy(file.data[dstOff:], part)
}

// changeNames makes a random change to the names or attributes in a dataset. If the change that it
// draws is not possible, it makes the next one that is.
func (m *snapshotModel) changeNames(export *modelDataset) {
	tree := export.tree
	dir, _ := m.choose(tree, schema.TypeDir)
	name := pick(m.rnd, []string{"a", "b", "c", "d", "e", "f"})
	to := dir + "/" + name
	from, _ := m.choose(tree, 0)
	file := tree[from]

	switch percent := m.rnd.IntN(100); {
	case percent < 35 && tree[to] == nil && len(tree) < 25:
		m.createRandom(export, dir, name)
	case percent < 45 && tree[to] == nil && file.typ != schema.TypeDir:
		tree[to] = file
		m.must(export.path+dir, func(tx *Tx, toDir *schema.Inode) nfsstatus.Status {
			return tx.Tree.Link(nil, must(m.t)(lookupPath(tx, export.path+from)), toDir, name)
		})
	case percent < 60 && from != "" && !tree.hasChildren(from):
		delete(tree, from)
		keepOpen := m.orphans && percent%2 == 0
		m.must(export.path+path.Dir(from), func(tx *Tx, fromDir *schema.Inode) nfsstatus.Status {
			if child, status := tx.Tree.Lookup(nil, fromDir, path.Base(from)); status == nfsstatus.OK && keepOpen {
				m.inUse[child.Ino] = true
			}
			return tx.Tree.Remove(nil, fromDir, path.Base(from), namespace.RemoveAny)
		})
	case percent < 80 && tree.canRename(from, to):
		tree.rename(from, to)
		m.must(export.path+dir, func(tx *Tx, toDir *schema.Inode) nfsstatus.Status {
			fromDir := must(m.t)(lookupPath(tx, export.path+path.Dir(from)))
			return tx.Tree.Rename(nil, fromDir, path.Base(from), toDir, name)
		})
	case percent < 88 && percent%2 == 0 && file.typ != schema.TypeSymlink:
		file.acl = *aclWith(m.t, file.mode, acl.Entry{Tag: acl.User, ID: m.rnd.Uint32N(99)})
		if m.rnd.IntN(4) == 0 {
			file.acl = ""
		}
		if file.typ == schema.TypeDir {
			file.defaultACL = file.acl.WithMode(m.rnd.Uint32())
		}
		m.setAttr(export.path+from, namespace.SetAttr{ACL: new(file.acl), DefaultACL: new(file.defaultACL)})
	case percent < 88 && file.typ != schema.TypeSymlink:
		file.xattr = m.name("value")
		value := []byte(file.xattr)
		m.must(export.path+from, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetXattr(nil, inode, "x", value, namespace.XattrEither))
		})
	case percent < 95:
		file.mode = m.rnd.Uint32N(0o777)
		file.uid = m.rnd.Uint32N(3)
		m.setAttr(export.path+from, namespace.SetAttr{Mode: new(file.mode), UID: new(file.uid)})
	default:
		m.closeAll()
	}
}

// createRandom creates a file of a random type and owner in a directory of a dataset.
func (m *snapshotModel) createRandom(export *modelDataset, dir, name string) {
	types := []schema.FileType{
		schema.TypeFile, schema.TypeFile, schema.TypeFile, schema.TypeDir, schema.TypeDir, schema.TypeSymlink,
	}
	file := &modelFile{typ: pick(m.rnd, types), mode: 0o777, uid: m.rnd.Uint32N(3)}
	attr := namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: new(file.mode), UID: new(file.uid)}}
	export.tree[dir+"/"+name] = file

	if file.typ == schema.TypeSymlink {
		attr.Target = m.name("target")
		file.data = []byte(attr.Target)
	} else if inherited := export.tree[dir].defaultACL; inherited != "" {
		file.acl = inherited
		file.mode = inherited.Mode()
		if file.typ == schema.TypeDir {
			file.defaultACL = inherited
		}
	}

	m.must(export.path+dir, func(tx *Tx, parent *schema.Inode) nfsstatus.Status {
		if file.typ == schema.TypeDir {
			return second(tx.Tree.Mkdir(nil, parent, name, attr.SetAttr))
		}
		return second(tx.Tree.Create(nil, parent, name, file.typ, attr))
	})
}

func (m *snapshotModel) setAttr(pathname string, attr namespace.SetAttr) {
	m.t.Helper()
	m.must(pathname, func(tx *Tx, inode *schema.Inode) nfsstatus.Status {
		return second(tx.Tree.SetAttr(nil, inode, attr, false /* canWrite */))
	})
}

// closeAll releases the files that were removed while they were open.
func (m *snapshotModel) closeAll() {
	open := slices.Sorted(maps.Keys(m.inUse))
	if len(open) == 0 {
		return
	}

	clear(m.inUse)
	m.call(func(tx *Tx) {
		for _, ino := range open {
			tx.Tree.ReleaseOrphan(ino)
		}
	})
}

// noteSnapshot adds the model of a snapshot that has just been taken.
func (m *snapshotModel) noteSnapshot(export *modelDataset, name string, tree modelTree) *modelSnapshot {
	snapshot := &modelSnapshot{
		name:   name,
		tree:   tree.clone(),
		listed: m.list(path.Join(export.path, schema.SnapshotDir, name)),
	}
	m.wantListed("a new snapshot of "+export.path, plain(snapshot.listed, false /* times */), tree.list())
	export.snapshots = append(export.snapshots, snapshot)
	return snapshot
}

// await does background work until the transfer of a dataset has ended.
func (s *site) await(path string) {
	s.t.Helper()
	for {
		info, err := s.v.Dataset(path)
		check(s.t, err)
		if info.Transfer == nil {
			return
		}
		if !s.v.HasWork() {
			s.t.Fatalf("at %d: there is no background work, want a job that continues the transfer %+v",
				s.v.Applied(), info.Transfer)
		}
		s.step()
	}
}

// administer runs a random command on a dataset or one of its snapshots, and checks the result.
func (m *snapshotModel) administer(export *modelDataset) {
	var snapshot *modelSnapshot
	if len(export.snapshots) > 0 {
		snapshot = pick(m.rnd, export.snapshots)
	}

	switch percent := m.rnd.IntN(100); {
	case percent < 8:
		name := m.name("all")
		m.run(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named(name)}})
		for _, export := range m.datasets {
			m.noteSnapshot(export, name, export.tree)
		}
	case percent < 35 || snapshot == nil:
		name := m.name("s")
		m.snapshot(export.path, name)
		taken := m.noteSnapshot(export, name, export.tree)
		m.wantListed("a snapshot and its source", taken.listed, m.list(export.path))
	case percent < 70 && snapshot != m.mirrored:
		m.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: export.path, Name: snapshot.name}})
		export.snapshots = slices.DeleteFunc(export.snapshots, func(other *modelSnapshot) bool {
			return other == snapshot
		})
	case percent < 80:
		undo := named(m.name("undo"))
		if percent%2 == 0 {
			undo.Name = ""
		}
		m.run(dataset.Command{Rollback: &dataset.Rollback{Path: export.path, Name: snapshot.name, Undo: undo}})
		m.await(export.path)

		if undo.Name != "" {
			m.noteSnapshot(export, undo.Name, export.tree)
		}
		export.tree = snapshot.tree.clone()
		m.wantListed("after a rollback", plain(m.list(export.path), true /* times */),
			plain(snapshot.listed, true /* times */))
	case percent < 86 && len(m.datasets) < 4:
		clone := &modelDataset{path: m.name("/clone"), tree: snapshot.tree.clone()}
		m.run(dataset.Command{
			Clone: &dataset.Clone{Path: export.path, Name: snapshot.name, To: clone.path, ID: clone.path},
		})
		m.datasets = append(m.datasets, clone)
		m.exportAll()
		m.await(clone.path)
		m.wantListed("a clone", plain(m.list(clone.path), true /* times */), plain(snapshot.listed, true /* times */))
	case percent < 90 && export != m.datasets[0]:
		m.destroy(export)
	case export == m.datasets[0]:
		m.transfer(export, snapshot)
	}
}

func (m *snapshotModel) destroy(export *modelDataset) {
	m.datasets = slices.DeleteFunc(m.datasets, func(other *modelDataset) bool { return other == export })
	m.exportAll()
	m.run(dataset.Command{Destroy: &dataset.Destroy{Path: export.path}})
}

var errInterrupted = errors.New("interrupted")

// send transfers the changes between two snapshots in batches. If interrupt returns true after a
// batch, send stops with errInterrupted.
func send(from *site, options snapdiff.SendOptions, to *site, path, id string, interrupt func() bool) error {
	return from.v.Send(context.Background(), options, func(changes []snapdiff.Change, cursor []byte) error {
		batch := snapdiff.Batch{Path: path, Transfer: id, After: options.Cursor, Cursor: cursor, Changes: changes}
		if err := to.patiently(EntryReceive, batch.Encode()); err != nil {
			return err
		}

		options.Cursor = cursor
		if interrupt != nil && interrupt() {
			return errInterrupted
		}
		return nil
	})
}

func (s *site) cursor(path string) []byte {
	info, err := s.v.Dataset(path)
	check(s.t, err)
	return info.Transfer.Cursor
}

// transfer brings the mirror to a snapshot, which may be older than its present one.
func (m *snapshotModel) transfer(export *modelDataset, snapshot *modelSnapshot) {
	to := m.mirror
	id := m.name("transfer")
	options := snapdiff.SendOptions{Path: export.path, Target: named(snapshot.name).ID}
	begin := dataset.BeginTransfer{Path: "/copy", ID: id, Mirror: true}
	if m.mirrored != nil {
		info, _ := to.v.Dataset("/copy")
		options.Base = named(m.mirrored.name).ID
		begin.Base = info.MatchingSnapshotID
	}
	to.run(dataset.Command{BeginTransfer: &begin})

	before := to.list("/copy")
	for {
		err := send(m.site, options, to, "/copy", id, func() bool { return m.rnd.IntN(2) == 0 })
		to.wantListed("a mirror during a transfer", to.list("/copy"), before)
		check(m.t, to.v.CheckRecords())
		if !errors.Is(err, errInterrupted) {
			check(m.t, err)
			break
		}

		options.Cursor = to.cursor("/copy")
		if m.rnd.IntN(5) == 0 {
			return // the next transfer abandons this one
		}
	}

	finish := &dataset.FinishTransfer{Path: "/copy", ID: id, Cursor: to.cursor("/copy"), Snapshot: new(named(id))}
	to.run(dataset.Command{FinishTransfer: finish})
	to.await("/copy")
	to.wantListed("a mirror", plain(to.list("/copy"), true /* times */), plain(snapshot.listed, true /* times */))

	snapshots, err := to.v.Snapshots("/copy")
	check(m.t, err)
	m.mirrored = snapshot
	if len(snapshots) > 2 {
		older := pick(m.rnd, snapshots[:len(snapshots)-1])
		to.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/copy", Name: older.Name}})
	}
}

// change takes one random step of any kind.
func (m *snapshotModel) change() {
	export := pick(m.rnd, m.datasets)
	percent := m.rnd.IntN(100)

	// Without sharing, changes of data replace all commands and some changes of names.
	dataInstead := m.unshared && percent >= 55 && percent < 84
	switch {
	case percent < 42 || dataInstead:
		m.changeData(export)
	case percent < 72:
		m.changeNames(export)
	case percent < 84:
		m.administer(export)
	case percent < 96:
		m.step()
	case percent < 98:
		m.fold()
	default:
		fresh := m.folds().Payload
		m.propose(Entry{Kind: EntryFold, Payload: m.stale}, nil)
		m.stale = fresh
	}
}

// compare checks all files and snapshots of a replica.
func (m *snapshotModel) compare(node *site) {
	m.t.Helper()
	if err := node.v.CheckRecords(); err != nil {
		m.t.Fatalf("at %d: %v", node.v.Applied(), err)
	}

	for _, export := range m.datasets {
		node.wantListed(export.path, plain(node.list(export.path), false /* times */), export.tree.list())
		for _, snap := range export.snapshots {
			node.wantListed(export.path+"@"+snap.name, node.list(path.Join(export.path, schema.SnapshotDir, snap.name)),
				snap.listed)
		}
	}
}

// wantNoLeak checks that a volume whose files are gone has no other records or data than a new one.
func (s *site) wantNoLeak() {
	s.t.Helper()
	s.settle()
	s.sweep()

	check(s.t, s.v.CheckRecords())
	if used, _ := s.v.Usage(); used != schema.InodeCost {
		s.t.Errorf("an empty volume uses %d bytes, want %d", used, schema.InodeCost)
	}

	s.wantNoObjects()
	check(s.t, s.mem.Scan([]byte{0}, []byte{0xff}, func(key, _ []byte) bool {
		const bookkeepingPrefixes = "emux"
		if strings.ContainsRune(bookkeepingPrefixes, rune(key[0])) {
			return true
		}

		perInode := key[0] == schema.PrefixInode || key[0] == schema.PrefixCounter
		if !perInode || schema.InoOfKey(key) != schema.RootIno {
			s.t.Errorf("record %c %x is left, want only those of a new volume", key[0], key[1:])
		}
		return true
	}))
}

// rebuild brings a replica up to date with an image.
func rebuild(t testing.TB, to, from *site) {
	t.Helper()
	installFrom(t, from.v, to.v)
	fill(t, to.v, from.v)
	to.log = slices.Clip(from.log)

	if to.digest() != from.digest() {
		t.Fatalf("at %d: the digest after an image is %x, want %x", to.v.Applied(), to.digest(), from.digest())
	}
}

var auditEach = flag.Bool("audit-each", false, "check the whole state after each change of the snapshot model")
