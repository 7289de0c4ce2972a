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
func (s *site) exec(c dataset.Command) error {
	s.t.Helper()
	return s.execEntry(EntryDataset, c.Encode())
}

func (s *site) execEntry(kind EntryKind, payload []byte) error {
	s.t.Helper()
	return Outcome(s.propose(Entry{Kind: kind, Payload: payload, Random: s.random + uint64(len(s.log))}, nil))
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
func (s *site) run(c dataset.Command) {
	s.t.Helper()
	check(s.t, s.patiently(EntryDataset, c.Encode()))
}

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
	for _, p := range paths {
		specs = append(specs, schema.ExportSpec{Path: p})
	}
	s.exportSpecs(specs...)
}

func (s *site) exportSpecs(specs ...schema.ExportSpec) {
	s.propose(Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs), Random: s.random + uint64(len(s.log))}, nil)
}

func named(name string) schema.SnapshotSpec { return schema.SnapshotSpec{Name: name, ID: "id-" + name} }

func (s *site) snapshot(path, name string) {
	s.t.Helper()
	s.run(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{Paths: []string{path}, SnapshotSpec: named(name)}})
}

// lookupPath looks up a path as a client would, with a new handle at each step.
func lookupPath(tx *Tx, p string) (*schema.Inode, nfsstatus.Status) {
	n, errno := tx.Inode(schema.RootIno, 0)
	for name := range strings.SplitSeq(p, "/") {
		if errno == nfsstatus.OK && name != "" {
			if n, errno = tx.Tree.Lookup(nil, n, name); errno == nfsstatus.OK {
				n, errno = tx.Inode(n.Ino, tx.Generation(n))
			}
		}
	}
	return n, errno
}

// at runs an operation on the file at a path as one entry.
func (s *site) at(p string, op func(tx *Tx, n *schema.Inode) nfsstatus.Status) (errno nfsstatus.Status) {
	s.t.Helper()
	s.call(func(tx *Tx) {
		var n *schema.Inode
		if n, errno = lookupPath(tx, p); errno == nfsstatus.OK {
			errno = op(tx, n)
		}
	})
	return errno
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
	var walk func(tx *Tx, p string, n *schema.Inode)
	walk = func(tx *Tx, p string, n *schema.Inode) {
		l := listed{Type: n.Type, Mode: n.Mode, UID: n.UID, Size: n.Size, Mtime: n.Mtime, Ctime: n.Ctime, Used: n.Used, Links: n.Nlink, ACL: n.ACL, DefaultACL: n.DefaultACL}
		value, _ := tx.Tree.Xattr(nil, n, "x")
		l.Xattr = string(value)
		switch n.Type {
		case schema.TypeFile:
			data := bytes.Repeat([]byte{0xee}, int(n.Size))
			if count, _, errno := tx.Files.Read(n, 0, data); errno != nfsstatus.OK || count != len(data) {
				h.t.Fatalf("at %d: read %s%s: %d bytes, %v, %v", tx.meta.Index, top, p, count, errno, tx.Files.Failure())
			}
			l.Sum = crc32.ChecksumIEEE(data)
			for off := uint64(0); off < n.Size; { // whatever SEEK skips must be zero
				hole, _, _ := tx.Files.Seek(n, off, true)
				off = n.Size
				if hole < n.Size {
					off, _, _ = tx.Files.Seek(n, hole, false)
				}
				if slices.Max(append(data[hole:off:off], 0)) != 0 || (off == hole && off < n.Size) {
					h.t.Fatalf("at %d: %s%s has data in the hole from %d to %d", tx.meta.Index, top, p, hole, off)
				}
			}
		case schema.TypeSymlink:
			l.Sum = crc32.ChecksumIEEE([]byte(n.Target))
		case schema.TypeDir:
			l.Links = 0
			var entries []schema.DirEntry
			for eof, cookie := false, uint64(0); !eof; {
				room := 3
				var errno nfsstatus.Status
				if eof, errno = tx.Tree.ReadDir(n, cookie, func(e schema.DirEntry) bool {
					room--
					if room >= 0 {
						entries = append(entries, e)
						cookie = e.Cookie
					}
					return room >= 0
				}); errno != nfsstatus.OK {
					h.t.Fatalf("at %d: list %s%s: %v", tx.meta.Index, top, p, errno)
				}
			}
			for _, e := range entries {
				child := must(h.t)(tx.Inode(e.Ino, e.Gen))
				if found := must(h.t)(tx.Tree.Lookup(nil, n, e.Name)); found.Ino != child.Ino || found.Gen != child.Gen {
					h.t.Fatalf("at %d: %s%s/%s is listed as %x, and found as %x", tx.meta.Index, top, p, e.Name, child.Ino, found.Ino)
				}
				walk(tx, p+"/"+e.Name, child)
			}
		}
		all[p] = l
	}
	h.v.View(func(tx *Tx) { walk(tx, "", must(h.t)(lookupPath(tx, top))) })
	return all
}

// plain drops what a model or a copy need not have the same.
func plain(all map[string]listed, times bool) map[string]listed {
	out := map[string]listed{}
	for p, l := range all {
		l.Used = 0
		l.Ctime = 0
		if !times {
			l.Mtime = 0
		}
		out[p] = l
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

func (t modelTree) clone() modelTree {
	out := modelTree{}
	copies := map[*modelFile]*modelFile{}
	for p, f := range t {
		if copies[f] == nil {
			copies[f] = new(*f)
			copies[f].data = bytes.Clone(f.data)
		}
		out[p] = copies[f]
	}
	return out
}

func (t modelTree) list() map[string]listed {
	links := map[*modelFile]uint32{}
	for _, f := range t {
		links[f]++
	}
	all := map[string]listed{}
	for p, f := range t {
		l := listed{Type: f.typ, Mode: f.mode, UID: f.uid, Xattr: f.xattr, ACL: f.acl.WithMode(f.mode), DefaultACL: f.defaultACL}
		if f.typ != schema.TypeDir {
			l.Links, l.Size, l.Sum = links[f], uint64(len(f.data)), crc32.ChecksumIEEE(f.data)
		}
		all[p] = l
	}
	return all
}

func (f *modelFile) grow(size uint64) {
	f.data = append(f.data, make([]byte, max(size, uint64(len(f.data)))-uint64(len(f.data)))...)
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
func (m *snapshotModel) tune(s *site, records int) {
	s.v.base.StepRecords = records
	s.v.base.WalkLevels = 1 + records/10
	s.v.base.Hash = func(name string) uint64 { return schema.HashName(name) % 5 << 20 }
}

func (m *snapshotModel) exportAll() {
	var paths []string
	for _, ds := range m.datasets {
		paths = append(paths, ds.path)
	}
	m.export(paths...)
}

// choose returns a path of the given type, or false.
func (m *snapshotModel) choose(t modelTree, typ schema.FileType) (string, bool) {
	paths := slices.DeleteFunc(slices.Sorted(maps.Keys(t)), func(p string) bool { return typ != 0 && t[p].typ != typ })
	if len(paths) == 0 {
		return "", false
	}
	return pick(m.rnd, paths), true
}

// retry runs an operation until background work no longer delays it.
func (m *snapshotModel) retry(op func() nfsstatus.Status) nfsstatus.Status {
	for {
		if errno := op(); errno != nfsstatus.ErrDelay {
			return errno
		}
		m.step()
	}
}

func (m *snapshotModel) must(p string, op func(tx *Tx, n *schema.Inode) nfsstatus.Status) {
	m.t.Helper()
	if errno := m.retry(func() nfsstatus.Status { return m.at(p, op) }); errno != nfsstatus.OK {
		m.t.Fatalf("at %d: %s: %v", m.v.Applied(), p, errno)
	}
}

func (m *snapshotModel) offset() uint64 {
	at := m.rnd.Uint64N(pick(m.rnd, []uint64{3, 12, 12, 160}) * content.BlockBytes)
	if m.rnd.IntN(2) == 0 {
		return at / content.BlockBytes * content.BlockBytes
	}
	return at
}

func (m *snapshotModel) changeData(ds *modelDataset) {
	p, ok := m.choose(ds.tree, schema.TypeFile)
	if !ok {
		return
	}
	f, full := ds.tree[p], ds.path+p
	off := m.offset()
	length := max(m.offset()/pick(m.rnd, []uint64{1, 1, 4, 50}), 1)
	if m.rnd.IntN(5) == 0 {
		off = uint64(len(f.data))
	}
	switch k := m.rnd.IntN(100); {
	case k < 45:
		data := noise(m.rnd.Uint64(), int(length))
		e := Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, data))}
		if k < 20 {
			e.Bulk = BulkOf(e.Call.Args, e.Call.Args, off)
		}
		m.ok(m.retry(func() (errno nfsstatus.Status) {
			m.propose(e, func(tx *Tx) {
				var n *schema.Inode
				if n, errno = lookupPath(tx, full); errno == nfsstatus.OK {
					_, errno = tx.Files.Write(nil, n, off, tx.meta.Entry[len(tx.meta.Entry)-len(data):])
				}
			})
			return errno
		}))
		f.grow(off + length)
		copy(f.data[off:], data)
	case k < 48: // more extents than a truncation drops at once
		block := noise(m.rnd.Uint64(), content.BlockBytes)
		m.must(full, func(tx *Tx, n *schema.Inode) (errno nfsstatus.Status) {
			for i := uint64(0); i < filedata.TrimExtents+10 && errno == nfsstatus.OK; i++ {
				_, errno = tx.Files.Write(nil, n, 2*i*content.BlockBytes, block)
			}
			return errno
		})
		f.grow((2*(filedata.TrimExtents+10) - 1) * content.BlockBytes)
		for i := range filedata.TrimExtents + 10 {
			copy(f.data[2*i*content.BlockBytes:], block)
		}
	case k < 60:
		size := off * uint64(min(m.rnd.IntN(3), 1))
		m.must(full, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: &size}, false))
		})
		f.grow(size)
		f.data = f.data[:size]
	case k < 70:
		m.must(full, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Files.Deallocate(nil, n, off, length))
		})
		clear(f.data[min(off, uint64(len(f.data))):min(off+length, uint64(len(f.data)))])
	case k < 77:
		m.must(full, func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Files.Allocate(nil, n, off, length)) })
		f.grow(off + length)
	case !m.unshared:
		m.cloneRange(full, f, off/content.BlockBytes*content.BlockBytes, length)
	}
}

// cloneRange clones a part of any file of any dataset or snapshot into f.
func (m *snapshotModel) cloneRange(dst string, f *modelFile, dstOff, length uint64) {
	from := pick(m.rnd, m.datasets)
	top, tree := from.path, from.tree
	if len(from.snapshots) > 0 && m.rnd.IntN(2) == 0 {
		s := pick(m.rnd, from.snapshots)
		top = path.Join(top, schema.SnapshotDir, s.name)
		tree = s.tree
	}
	p, ok := m.choose(tree, schema.TypeFile)
	if !ok {
		return
	}
	data := tree[p].data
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
	errno := m.retry(func() nfsstatus.Status {
		return m.at(dst, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			src, errno := lookupPath(tx, top+p)
			if errno == nfsstatus.OK {
				_, count, errno = tx.Files.CloneRange(nil, n, dstOff, src, off, length, true)
			}
			return errno
		})
	})
	switch {
	case errno == nfsstatus.OK && count > 0 && count+content.BlockBytes > length:
		part := bytes.Clone(data[off : off+count])
		f.grow(dstOff + count)
		copy(f.data[dstOff:], part)
	case errno == nfsstatus.ErrInval && tree[p] == f, errno == nfsstatus.ErrNotSupp && length < content.BlockBytes:
	default:
		m.t.Fatalf("at %d: cloned %d of %d bytes: %v", m.v.Applied(), count, length, errno)
	}
}

func (m *snapshotModel) changeNames(ds *modelDataset) {
	t := ds.tree
	dir, _ := m.choose(t, schema.TypeDir)
	name := pick(m.rnd, []string{"a", "b", "c", "d", "e", "f"})
	to := dir + "/" + name
	p, _ := m.choose(t, 0)
	f := t[p]
	empty := !slices.ContainsFunc(slices.Collect(maps.Keys(t)), func(q string) bool { return strings.HasPrefix(q, p+"/") })
	switch k := m.rnd.IntN(100); {
	case k < 35 && t[to] == nil && len(t) < 25:
		f := &modelFile{typ: pick(m.rnd, []schema.FileType{schema.TypeFile, schema.TypeFile, schema.TypeFile, schema.TypeDir, schema.TypeDir, schema.TypeSymlink}), mode: 0o777, uid: m.rnd.Uint32N(3)}
		attr := namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: new(f.mode), UID: new(f.uid)}}
		t[to] = f
		if f.typ == schema.TypeSymlink {
			attr.Target = m.name("target")
			f.data = []byte(attr.Target)
		} else if f.acl = t[dir].defaultACL; f.acl != "" {
			f.mode = f.acl.Mode()
			if f.typ == schema.TypeDir {
				f.defaultACL = f.acl
			}
		}
		m.must(ds.path+dir, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			if f.typ == schema.TypeDir {
				return second(tx.Tree.Mkdir(nil, n, name, attr.SetAttr))
			}
			return second(tx.Tree.Create(nil, n, name, f.typ, attr))
		})
	case k < 45 && t[to] == nil && f.typ != schema.TypeDir:
		t[to] = f
		m.must(ds.path+dir, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return tx.Tree.Link(nil, must(m.t)(lookupPath(tx, ds.path+p)), n, name)
		})
	case k < 60 && p != "" && empty:
		delete(t, p)
		m.must(ds.path+path.Dir(p), func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			if child, errno := tx.Tree.Lookup(nil, n, path.Base(p)); errno == nfsstatus.OK && m.orphans && k%2 == 0 {
				m.inUse[child.Ino] = true
			}
			return tx.Tree.Remove(nil, n, path.Base(p), namespace.RemoveAny)
		})
	case k < 80 && p != "" && t[to] != f && !strings.HasPrefix(to, p+"/") && (t[to] == nil || (t[to].typ != schema.TypeDir && f.typ != schema.TypeDir)):
		for q, f := range maps.Clone(t) {
			if q == p || strings.HasPrefix(q, p+"/") {
				delete(t, q)
				t[to+q[len(p):]] = f
			}
		}
		m.must(ds.path+dir, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return tx.Tree.Rename(nil, must(m.t)(lookupPath(tx, ds.path+path.Dir(p))), path.Base(p), n, name)
		})
	case k < 88 && k%2 == 0 && f.typ != schema.TypeSymlink:
		f.acl = *aclWith(m.t, f.mode, acl.Entry{Tag: acl.User, ID: m.rnd.Uint32N(99)})
		if m.rnd.IntN(4) == 0 {
			f.acl = ""
		}
		if f.typ == schema.TypeDir {
			f.defaultACL = f.acl.WithMode(m.rnd.Uint32())
		}
		attr := namespace.SetAttr{ACL: new(f.acl), DefaultACL: new(f.defaultACL)}
		m.must(ds.path+p, func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Tree.SetAttr(nil, n, attr, false)) })
	case k < 88 && f.typ != schema.TypeSymlink:
		f.xattr = m.name("value")
		value := []byte(f.xattr)
		m.must(ds.path+p, func(tx *Tx, n *schema.Inode) nfsstatus.Status {
			return second(tx.Tree.SetXattr(nil, n, "x", value, namespace.XattrEither))
		})
	case k < 95:
		f.mode, f.uid = m.rnd.Uint32N(0o777), m.rnd.Uint32N(3)
		attr := namespace.SetAttr{Mode: new(f.mode), UID: new(f.uid)}
		m.must(ds.path+p, func(tx *Tx, n *schema.Inode) nfsstatus.Status { return second(tx.Tree.SetAttr(nil, n, attr, false)) })
	default:
		m.closeAll()
	}
}

func (m *snapshotModel) closeAll() {
	if open := slices.Sorted(maps.Keys(m.inUse)); len(open) > 0 {
		clear(m.inUse)
		m.call(func(tx *Tx) {
			for _, ino := range open {
				tx.Tree.ReleaseOrphan(ino)
			}
		})
	}
}

// noteSnapshot adds the model of a snapshot that has just been taken.
func (m *snapshotModel) noteSnapshot(ds *modelDataset, name string, tree modelTree) *modelSnapshot {
	s := &modelSnapshot{name, tree.clone(), m.list(path.Join(ds.path, schema.SnapshotDir, name))}
	m.wantListed("a new snapshot of "+ds.path, plain(s.listed, false), tree.list())
	ds.snapshots = append(ds.snapshots, s)
	return s
}

// await does background work until the transfer of a dataset has ended.
func (s *site) await(path string) {
	s.t.Helper()
	for {
		d, err := s.v.Dataset(path)
		check(s.t, err)
		if d.Transfer == nil {
			return
		}
		if !s.v.HasWork() {
			s.t.Fatalf("at %d: nothing continues %+v", s.v.Applied(), d.Transfer)
		}
		s.step()
	}
}

func (m *snapshotModel) administer(ds *modelDataset) {
	var s *modelSnapshot
	if len(ds.snapshots) > 0 {
		s = pick(m.rnd, ds.snapshots)
	}
	switch k := m.rnd.IntN(100); {
	case k < 8:
		name := m.name("all")
		m.run(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: named(name)}})
		for _, ds := range m.datasets {
			m.noteSnapshot(ds, name, ds.tree)
		}
	case k < 35 || s == nil:
		name := m.name("s")
		m.snapshot(ds.path, name)
		m.wantListed("a snapshot and its source", m.noteSnapshot(ds, name, ds.tree).listed, m.list(ds.path))
	case k < 70 && s != m.mirrored:
		m.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: ds.path, Name: s.name}})
		ds.snapshots = slices.DeleteFunc(ds.snapshots, func(o *modelSnapshot) bool { return o == s })
	case k < 80:
		undo := named(m.name("undo"))
		if k%2 == 0 {
			undo.Name = ""
		}
		m.run(dataset.Command{Rollback: &dataset.Rollback{Path: ds.path, Name: s.name, Undo: undo}})
		m.await(ds.path)
		if undo.Name != "" {
			m.noteSnapshot(ds, undo.Name, ds.tree)
		}
		ds.tree = s.tree.clone()
		m.wantListed("after a rollback", plain(m.list(ds.path), true), plain(s.listed, true))
	case k < 86 && len(m.datasets) < 4:
		clone := &modelDataset{path: m.name("/clone"), tree: s.tree.clone()}
		m.run(dataset.Command{Clone: &dataset.Clone{Path: ds.path, Name: s.name, To: clone.path, ID: clone.path}})
		m.datasets = append(m.datasets, clone)
		m.exportAll()
		m.await(clone.path)
		m.wantListed("a clone", plain(m.list(clone.path), true), plain(s.listed, true))
	case k < 90 && ds != m.datasets[0]:
		m.destroy(ds)
	case ds == m.datasets[0]:
		m.transfer(ds, s)
	}
}

func (m *snapshotModel) destroy(ds *modelDataset) {
	m.datasets = slices.DeleteFunc(m.datasets, func(o *modelDataset) bool { return o == ds })
	m.exportAll()
	m.run(dataset.Command{Destroy: &dataset.Destroy{Path: ds.path}})
}

var errInterrupted = errors.New("interrupted")

// send transfers the changes between two snapshots in batches of at most size changes. It stops, or
// resumes, after each batch for which interrupt says so.
func send(from *site, o snapdiff.SendOptions, to *site, path, id string, interrupt func() bool) error {
	return from.v.Send(context.Background(), o, func(changes []snapdiff.Change, cursor []byte) error {
		b := snapdiff.Batch{Path: path, Transfer: id, After: o.Cursor, Cursor: cursor, Changes: changes}
		if err := to.patiently(EntryReceive, b.Encode()); err != nil {
			return err
		}
		o.Cursor = cursor
		if interrupt != nil && interrupt() {
			return errInterrupted
		}
		return nil
	})
}

func (s *site) cursor(path string) []byte {
	d, err := s.v.Dataset(path)
	check(s.t, err)
	return d.Transfer.Cursor
}

// transfer brings the mirror to a snapshot, which may be older than its present one.
func (m *snapshotModel) transfer(ds *modelDataset, s *modelSnapshot) {
	to, id := m.mirror, m.name("transfer")
	o := snapdiff.SendOptions{Path: ds.path, Target: named(s.name).ID}
	begin := dataset.BeginTransfer{Path: "/copy", ID: id, Mirror: true}
	if m.mirrored != nil {
		d, _ := to.v.Dataset("/copy")
		o.Base, begin.Base = named(m.mirrored.name).ID, d.Matches
	}
	to.run(dataset.Command{BeginTransfer: &begin})
	before := to.list("/copy")
	for {
		err := send(m.site, o, to, "/copy", id, func() bool { return m.rnd.IntN(2) == 0 })
		to.wantListed("a mirror during a transfer", to.list("/copy"), before)
		check(m.t, to.v.Audit())
		if !errors.Is(err, errInterrupted) {
			check(m.t, err)
			break
		}
		o.Cursor = to.cursor("/copy")
		if m.rnd.IntN(5) == 0 {
			return // the next transfer abandons this one
		}
	}
	to.run(dataset.Command{FinishTransfer: &dataset.FinishTransfer{Path: "/copy", ID: id, Cursor: to.cursor("/copy"), Snapshot: new(named(id))}})
	to.await("/copy")
	to.wantListed("a mirror", plain(to.list("/copy"), true), plain(s.listed, true))
	snapshots, err := to.v.Snapshots("/copy")
	check(m.t, err)
	m.mirrored = s
	if len(snapshots) > 2 {
		to.run(dataset.Command{DeleteSnapshot: &dataset.DeleteSnapshot{Path: "/copy", Name: pick(m.rnd, snapshots[:len(snapshots)-1]).Name}})
	}
}

func (m *snapshotModel) change() {
	switch ds, k := pick(m.rnd, m.datasets), m.rnd.IntN(100); {
	case k < 42, m.unshared && k >= 55 && k < 84:
		m.changeData(ds)
	case k < 72:
		m.changeNames(ds)
	case k < 84:
		m.administer(ds)
	case k < 96:
		m.step()
	case k < 98:
		m.fold()
	default:
		fresh := m.folds().Payload
		m.propose(Entry{Kind: EntryFold, Payload: m.stale}, nil)
		m.stale = fresh
	}
}

// compare checks all files and snapshots of a replica.
func (m *snapshotModel) compare(s *site) {
	m.t.Helper()
	if err := s.v.Audit(); err != nil {
		m.t.Fatalf("at %d: %v", s.v.Applied(), err)
	}
	for _, ds := range m.datasets {
		s.wantListed(ds.path, plain(s.list(ds.path), false), ds.tree.list())
		for _, snap := range ds.snapshots {
			s.wantListed(ds.path+"@"+snap.name, s.list(path.Join(ds.path, schema.SnapshotDir, snap.name)), snap.listed)
		}
	}
}

// wantNoLeak checks that a volume whose files are gone has no other records or data than a new one.
func (s *site) wantNoLeak() {
	s.t.Helper()
	s.settle()
	s.sweep()
	check(s.t, s.v.Audit())
	if used, _ := s.v.Usage(); used != schema.InodeCost {
		s.t.Errorf("%d bytes are used by an empty volume", used)
	}
	check(s.t, s.mem.ListObjects(func(id uint64) bool { s.t.Errorf("object %x is left", id); return true }))
	check(s.t, s.mem.Scan([]byte{0}, []byte{0xff}, func(key, _ []byte) bool {
		if !strings.ContainsRune("emux", rune(key[0])) && ((key[0] != schema.PrefixInode && key[0] != schema.PrefixCounter) || schema.InoOfKey(key) != schema.RootIno) {
			s.t.Errorf("record %c %x is left", key[0], key[1:])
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
		t.Fatalf("at %d: the image has given another state", to.v.Applied())
	}
}

var auditEach = flag.Bool("audit-each", false, "check the whole state after each change of the snapshot model")
