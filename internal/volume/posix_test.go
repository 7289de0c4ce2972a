package volume

import (
	"strings"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

var (
	rootCred  = &schema.Cred{}
	aliceCred = &schema.Cred{UID: 100, GID: 100, Groups: []uint32{500}}
	bobCred   = &schema.Cred{UID: 200, GID: 200}
)

// world is the file system for the table tests: /open (0777), /sticky (01777), /shared (02777,
// group 500) and /alice (0755, owned by alice). alice owns every file.
type world struct {
	*harness
	dirs map[string]*schema.Inode
	tx   *Tx
}

func newWorld(t *testing.T) *world {
	w := &world{harness: newHarness(t, store.NewMem()), dirs: map[string]*schema.Inode{"": nil}}
	root := w.root()
	w.dirs["root"] = root
	w.do(func(tx *Tx) {
		mkdir := func(name string, mode, uid, gid uint32) {
			w.dirs[name] = must(t)(tx.Tree.Mkdir(nil, root, name, namespace.SetAttr{Mode: &mode, UID: &uid, GID: &gid}))
		}
		mkdir("open", 0o777, 0, 0)
		mkdir("sticky", 0o1777, 0, 0)
		mkdir("shared", 0o2777, 0, 500)
		mkdir("alice", 0o755, 100, 100)
		mkdir("closed", 0o700, 0, 0)
		for _, name := range []string{"open", "sticky", "alice", "shared"} {
			must(t)(tx.Tree.Create(aliceCred, w.dirs[name], "file", schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: ptr(uint32(0o644))}}))
			sub := must(t)(tx.Tree.Mkdir(aliceCred, w.dirs[name], "sub", namespace.SetAttr{Mode: ptr(uint32(0o755))}))
			must(t)(tx.Tree.Create(aliceCred, sub, "leaf", schema.TypeFile, namespace.CreateAttr{}))
			must(t)(tx.Tree.Mkdir(aliceCred, w.dirs[name], "empty", namespace.SetAttr{Mode: ptr(uint32(0o755))}))
		}
	})
	return w
}

// at resolves a path like "open/sub/leaf" in the running Tx.
func (w *world) at(path string) *schema.Inode {
	w.t.Helper()
	n, errno := w.tx.Inode(schema.RootIno, 0)
	for _, name := range strings.Split(path, "/") {
		if errno == nfsstatus.OK && name != "root" {
			n, errno = w.tx.Tree.Lookup(nil, n, name)
		}
	}
	if errno != nfsstatus.OK {
		w.t.Fatalf("%s: %v", path, errno)
	}
	return n
}

func (w *world) run(fn func(tx *Tx)) {
	w.t.Helper()
	w.do(func(tx *Tx) {
		w.tx = tx
		fn(tx)
	})
}

func TestNamespaceRules(t *testing.T) {
	long := strings.Repeat("n", 256)
	create := func(c *schema.Cred, dir, name string) func(w *world, tx *Tx) nfsstatus.Status {
		return func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.Create(c, w.at(dir), name, schema.TypeFile, namespace.CreateAttr{})
			return errno
		}
	}
	remove := func(c *schema.Cred, dir, name string, kind namespace.RemoveKind) func(w *world, tx *Tx) nfsstatus.Status {
		return func(w *world, tx *Tx) nfsstatus.Status { return tx.Tree.Remove(c, w.at(dir), name, kind) }
	}
	rename := func(c *schema.Cred, from, old, to, new string) func(w *world, tx *Tx) nfsstatus.Status {
		return func(w *world, tx *Tx) nfsstatus.Status { return tx.Tree.Rename(c, w.at(from), old, w.at(to), new) }
	}
	link := func(c *schema.Cred, detail, dir, name string) func(w *world, tx *Tx) nfsstatus.Status {
		return func(w *world, tx *Tx) nfsstatus.Status { return tx.Tree.Link(c, w.at(detail), w.at(dir), name) }
	}
	tests := []struct {
		name string
		op   func(w *world, tx *Tx) nfsstatus.Status
		want nfsstatus.Status
	}{
		{"create", create(bobCred, "open", "new"), nfsstatus.OK},
		{"create the longest name", create(bobCred, "open", long[:255]), nfsstatus.OK},
		{"create a name of any bytes", create(bobCred, "open", "\xff\x01"), nfsstatus.OK},
		{"create over a file", create(bobCred, "open", "file"), nfsstatus.ErrExist},
		{"create over a directory", create(bobCred, "open", "sub"), nfsstatus.ErrExist},
		{"create without permission", create(bobCred, "alice", "new"), nfsstatus.ErrAccess},
		{"create over a file without permission", create(bobCred, "alice", "file"), nfsstatus.ErrExist},
		{"create without search permission", create(bobCred, "closed", "new"), nfsstatus.ErrAccess},
		{"create in a file", create(bobCred, "open/file", "new"), nfsstatus.ErrNotDir},
		{"create too long a name", create(bobCred, "open", long), nfsstatus.ErrNameTooLong},
		{"create no name", create(bobCred, "open", ""), nfsstatus.ErrInval},
		{"create a name with a slash", create(bobCred, "open", "a/b"), nfsstatus.ErrInval},
		{"create a name with a zero byte", create(bobCred, "open", "a\x00"), nfsstatus.ErrInval},
		{"create dot", create(bobCred, "open", "."), nfsstatus.ErrExist},
		{"create dot dot", create(bobCred, "open", ".."), nfsstatus.ErrExist},

		{"remove a file", remove(bobCred, "open", "file", namespace.RemoveFile), nfsstatus.OK},
		{"remove a file by any", remove(bobCred, "open", "file", namespace.RemoveAny), nfsstatus.OK},
		{"remove an empty directory", remove(bobCred, "open", "empty", namespace.RemoveDir), nfsstatus.OK},
		{"remove an empty directory by any", remove(bobCred, "open", "empty", namespace.RemoveAny), nfsstatus.OK},
		{"remove a directory as a file", remove(bobCred, "open", "empty", namespace.RemoveFile), nfsstatus.ErrIsDir},
		{"remove a file as a directory", remove(bobCred, "open", "file", namespace.RemoveDir), nfsstatus.ErrNotDir},
		{"remove a full directory", remove(bobCred, "open", "sub", namespace.RemoveDir), nfsstatus.ErrNotEmpty},
		{"remove what is not there", remove(bobCred, "open", "nothing", namespace.RemoveAny), nfsstatus.ErrNoEnt},
		{"remove without permission", remove(bobCred, "alice", "file", namespace.RemoveAny), nfsstatus.ErrAccess},
		{"remove another's from a sticky directory", remove(bobCred, "sticky", "file", namespace.RemoveAny), nfsstatus.ErrPerm},
		{"remove one's own from a sticky directory", remove(aliceCred, "sticky", "file", namespace.RemoveAny), nfsstatus.OK},
		{"remove anything from a sticky directory as root", remove(rootCred, "sticky", "file", namespace.RemoveAny), nfsstatus.OK},
		{"remove dot", remove(aliceCred, "open", ".", namespace.RemoveDir), nfsstatus.ErrInval},
		{"remove dot dot", remove(aliceCred, "open", "..", namespace.RemoveDir), nfsstatus.ErrNotEmpty},

		{"link", link(bobCred, "open/file", "open", "new"), nfsstatus.OK},
		{"link over a file", link(bobCred, "open/file", "sticky", "file"), nfsstatus.ErrExist},
		{"link a directory", link(rootCred, "open/sub", "open", "new"), nfsstatus.ErrIsDir},
		{"link without permission", link(bobCred, "open/file", "alice", "new"), nfsstatus.ErrAccess},

		{"rename", rename(bobCred, "open", "file", "open", "new"), nfsstatus.OK},
		{"rename to itself", rename(bobCred, "open", "file", "open", "file"), nfsstatus.OK},
		{"rename into another directory", rename(aliceCred, "open", "file", "sticky", "new"), nfsstatus.OK},
		{"rename over a file", rename(aliceCred, "open", "file", "sticky", "file"), nfsstatus.OK},
		{"rename over another's in a sticky directory", rename(bobCred, "open", "file", "sticky", "file"), nfsstatus.ErrPerm},
		{"rename another's out of a sticky directory", rename(bobCred, "sticky", "file", "open", "new"), nfsstatus.ErrPerm},
		{"rename what is not there", rename(bobCred, "open", "nothing", "open", "new"), nfsstatus.ErrNoEnt},
		{"rename without permission on the old directory", rename(bobCred, "alice", "file", "open", "new"), nfsstatus.ErrAccess},
		{"rename without permission on the new directory", rename(bobCred, "open", "file", "alice", "new"), nfsstatus.ErrAccess},
		{"rename a directory over a file", rename(aliceCred, "open", "sub", "open", "file"), nfsstatus.ErrNotDir},
		{"rename a file over a directory", rename(aliceCred, "open", "file", "open", "empty"), nfsstatus.ErrIsDir},
		{"rename a directory over a full one", rename(aliceCred, "open", "empty", "open", "sub"), nfsstatus.ErrNotEmpty},
		{"rename a directory over an empty one", rename(aliceCred, "open", "sub", "open", "empty"), nfsstatus.OK},
		{"rename a directory into itself", rename(aliceCred, "open", "sub", "open/sub", "new"), nfsstatus.ErrInval},
		{"rename a directory below itself", rename(rootCred, "root", "open", "open/sub", "new"), nfsstatus.ErrInval},
		{"rename a directory over its parent", rename(rootCred, "open/sub", "leaf", "root", "open"), nfsstatus.ErrIsDir},
		{"rename another's directory elsewhere", rename(bobCred, "open", "sub", "shared", "new"), nfsstatus.ErrAccess},
		{"rename another's directory in place", rename(bobCred, "open", "sub", "open", "new"), nfsstatus.OK},
		{"rename dot", rename(aliceCred, "open", ".", "open", "new"), nfsstatus.ErrInval},
		{"rename to dot dot", rename(aliceCred, "open", "file", "open", ".."), nfsstatus.ErrInval},

		{"lookup without search permission", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.Lookup(bobCred, w.at("closed"), "x")
			return errno
		}, nfsstatus.ErrAccess},
		{"device as a user", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.Create(bobCred, w.at("open"), "dev", schema.TypeChar, namespace.CreateAttr{Rdev: 5})
			return errno
		}, nfsstatus.ErrPerm},
		{"device as root", func(w *world, tx *Tx) nfsstatus.Status {
			n, errno := tx.Tree.Create(rootCred, w.at("open"), "dev", schema.TypeBlock, namespace.CreateAttr{Rdev: 5})
			if errno == nfsstatus.OK && n.Rdev != 5 {
				return nfsstatus.ErrServerFault
			}
			return errno
		}, nfsstatus.OK},
		{"symlink to nothing", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.Create(bobCred, w.at("open"), "ln", schema.TypeSymlink, namespace.CreateAttr{})
			return errno
		}, nfsstatus.ErrInval},
		{"symlink with too long a target", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.Create(bobCred, w.at("open"), "ln", schema.TypeSymlink, namespace.CreateAttr{Target: strings.Repeat("t", 4097)})
			return errno
		}, nfsstatus.ErrNameTooLong},
		{"create a directory by Create", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.Create(bobCred, w.at("open"), "d", schema.TypeDir, namespace.CreateAttr{})
			return errno
		}, nfsstatus.ErrBadType},
		{"write to a directory", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Files.Write(rootCred, w.at("open"), 0, []byte("x"))
			return errno
		}, nfsstatus.ErrIsDir},
		{"write beyond the largest file", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Files.Write(rootCred, w.at("open/file"), tx.Files.MaxFile(), []byte("x"))
			return errno
		}, nfsstatus.ErrFBig},
		{"write up to the largest file", func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Files.Write(rootCred, w.at("open/file"), tx.Files.MaxFile()-1, []byte("x"))
			return errno
		}, nfsstatus.OK},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			w := newWorld(t)
			w.run(func(tx *Tx) {
				if got := test.op(w, tx); got != test.want {
					t.Errorf("%v, want %v", got, test.want)
				}
			})
		})
	}
}

func TestSetAttrRules(t *testing.T) {
	u := func(v uint32) *uint32 { return &v }
	size, when := uint64(5), int64(77)
	tests := []struct {
		name     string
		c        *schema.Cred
		mode     uint32 // of the file, which is alice's
		gid      uint32
		attr     namespace.SetAttr
		canWrite bool
		want     nfsstatus.Status
		wantMode uint32
	}{
		{"chmod by the owner", aliceCred, 0o644, 100, namespace.SetAttr{Mode: u(0o4755)}, false, nfsstatus.OK, 0o4755},
		{"chmod by another", bobCred, 0o666, 100, namespace.SetAttr{Mode: u(0o777)}, false, nfsstatus.ErrPerm, 0o666},
		{"chmod setgid by a member", aliceCred, 0o644, 500, namespace.SetAttr{Mode: u(0o2755)}, false, nfsstatus.OK, 0o2755},
		{"chmod setgid by a non-member of the group", aliceCred, 0o644, 900, namespace.SetAttr{Mode: u(0o2755)}, false, nfsstatus.OK, 0o755},
		{"chmod setgid by root", rootCred, 0o644, 900, namespace.SetAttr{Mode: u(0o2755)}, false, nfsstatus.OK, 0o2755},
		{"chown by the owner", aliceCred, 0o644, 100, namespace.SetAttr{UID: u(200)}, false, nfsstatus.ErrPerm, 0o644},
		{"chown to oneself", aliceCred, 0o644, 100, namespace.SetAttr{UID: u(100)}, false, nfsstatus.OK, 0o644},
		{"chown by root", rootCred, 0o6755, 100, namespace.SetAttr{UID: u(200)}, false, nfsstatus.OK, 0o755},
		{"chgrp to an own group", aliceCred, 0o6755, 100, namespace.SetAttr{GID: u(500)}, false, nfsstatus.OK, 0o755},
		{"chgrp keeps setgid without group execution", aliceCred, 0o6745, 100, namespace.SetAttr{GID: u(500)}, false, nfsstatus.OK, 0o2745},
		{"chgrp to a foreign group", aliceCred, 0o644, 100, namespace.SetAttr{GID: u(200)}, false, nfsstatus.ErrPerm, 0o644},
		{"chgrp by another", bobCred, 0o644, 100, namespace.SetAttr{GID: u(200)}, false, nfsstatus.ErrPerm, 0o644},
		{"truncate by the owner of a read-only file", aliceCred, 0o444, 100, namespace.SetAttr{Size: &size}, false, nfsstatus.OK, 0o444},
		{"truncate by another without permission", bobCred, 0o644, 100, namespace.SetAttr{Size: &size}, false, nfsstatus.ErrAccess, 0o644},
		{"truncate by another with permission", bobCred, 0o6777, 100, namespace.SetAttr{Size: &size}, false, nfsstatus.OK, 0o777},
		{"truncate by another with an open", bobCred, 0o644, 100, namespace.SetAttr{Size: &size}, true, nfsstatus.OK, 0o644},
		{"truncate by root", rootCred, 0o6777, 100, namespace.SetAttr{Size: &size}, false, nfsstatus.OK, 0o6777},
		{"explicit time by another", bobCred, 0o666, 100, namespace.SetAttr{Mtime: &when}, false, nfsstatus.ErrPerm, 0o666},
		{"creation time by another", bobCred, 0o666, 100, namespace.SetAttr{Btime: &when}, false, nfsstatus.ErrPerm, 0o666},
		{"explicit time by the owner", aliceCred, 0o444, 100, namespace.SetAttr{Mtime: &when}, false, nfsstatus.OK, 0o444},
		{"current time by a writer", bobCred, 0o666, 100, namespace.SetAttr{MtimeNow: true, AtimeNow: true}, false, nfsstatus.OK, 0o666},
		{"current time by a reader", bobCred, 0o644, 100, namespace.SetAttr{MtimeNow: true}, false, nfsstatus.ErrAccess, 0o644},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			w := newWorld(t)
			w.run(func(tx *Tx) {
				f := must(t)(tx.Tree.SetAttr(rootCred, w.at("open/file"), namespace.SetAttr{GID: &test.gid}, false))
				f = must(t)(tx.Tree.SetAttr(rootCred, f, namespace.SetAttr{Mode: &test.mode}, false))
				_, errno := tx.Tree.SetAttr(test.c, f, test.attr, test.canWrite)
				if errno != test.want {
					t.Errorf("%v, want %v", errno, test.want)
				}
				if got := w.at("open/file").Mode; got != test.wantMode {
					t.Errorf("mode %o, want %o", got, test.wantMode)
				}
			})
		})
	}
	t.Run("truncate of a directory", func(t *testing.T) {
		w := newWorld(t)
		w.run(func(tx *Tx) {
			if _, errno := tx.Tree.SetAttr(rootCred, w.at("open"), namespace.SetAttr{Size: &size}, false); errno != nfsstatus.ErrIsDir {
				t.Error(errno)
			}
		})
	})
}

func TestNewInodesInherit(t *testing.T) {
	w := newWorld(t)
	w.run(func(tx *Tx) {
		mode := func(m uint32) namespace.SetAttr { return namespace.SetAttr{Mode: &m} }
		f := must(t)(tx.Tree.Create(bobCred, w.at("shared"), "f", schema.TypeFile, namespace.CreateAttr{SetAttr: mode(0o2755)}))
		if f.GID != 500 || f.UID != 200 || f.Mode != 0o755 {
			t.Errorf("file in a setgid directory: %+v", f)
		}
		d := must(t)(tx.Tree.Mkdir(bobCred, w.at("shared"), "d", mode(0o700)))
		if d.GID != 500 || d.Mode != 0o2700 || d.Parent != w.at("shared").Ino || d.Nlink != 2 {
			t.Errorf("directory in a setgid directory: %+v", d)
		}
		f = must(t)(tx.Tree.Create(bobCred, w.at("open"), "f", schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: ptr(uint32(0o2755)), UID: ptr(uint32(0)), GID: ptr(uint32(0))}}))
		if f.GID != 200 || f.UID != 200 || f.Mode != 0o2755 {
			t.Errorf("file with owners that the caller may not set: %+v", f)
		}
		f = must(t)(tx.Tree.Create(rootCred, w.at("open"), "g", schema.TypeFile, namespace.CreateAttr{SetAttr: namespace.SetAttr{UID: ptr(uint32(7)), GID: ptr(uint32(8)), Size: ptr(uint64(9000)), Mtime: ptr(int64(5))}}))
		if f.UID != 7 || f.GID != 8 || f.Size != 9000 || f.Mtime != 5 || f.Btime != tx.Now() {
			t.Errorf("file with attributes by root: %+v", f)
		}
	})
}

func TestWriteClearsPrivileges(t *testing.T) {
	w := newWorld(t)
	w.run(func(tx *Tx) {
		for _, test := range []struct {
			c          *schema.Cred
			mode, want uint32
		}{{aliceCred, 0o6755, 0o755}, {aliceCred, 0o6745, 0o2745}, {bobCred, 0o2666, 0o666}, {rootCred, 0o6755, 0o6755}} {
			f := must(t)(tx.Tree.SetAttr(rootCred, w.at("open/file"), namespace.SetAttr{Mode: &test.mode}, false))
			f = must(t)(tx.Files.Write(test.c, f, 0, []byte("x")))
			if f.Mode != test.want {
				t.Errorf("mode %o after a write to %o by %d, want %o", f.Mode, test.mode, test.c.UID, test.want)
			}
		}
	})
}

func TestAccess(t *testing.T) {
	const all = 63
	dir := &schema.Inode{Type: schema.TypeDir, UID: 100, GID: 500}
	file := &schema.Inode{Type: schema.TypeFile, UID: 100, GID: 500}
	member := &schema.Cred{UID: 300, Groups: []uint32{500}, GID: 300}
	tests := []struct {
		c    *schema.Cred
		n    *schema.Inode
		mode uint32
		want uint32
	}{
		{aliceCred, file, 0o600, namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend},
		{aliceCred, file, 0o077, 0},
		{member, file, 0o070, namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend | namespace.AccessExecute},
		{member, file, 0o707, 0},
		{bobCred, file, 0o005, namespace.AccessRead | namespace.AccessExecute},
		{rootCred, file, 0, namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend},
		{rootCred, file, 0o001, namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend | namespace.AccessExecute},
		{rootCred, dir, 0, namespace.AccessRead | namespace.AccessLookup | namespace.AccessModify | namespace.AccessExtend | namespace.AccessDelete},
		{bobCred, dir, 0o005, namespace.AccessRead | namespace.AccessLookup},
		{bobCred, dir, 0o002, 0},
		{bobCred, dir, 0o003, namespace.AccessLookup | namespace.AccessModify | namespace.AccessExtend | namespace.AccessDelete},
	}
	w := newWorld(t)
	w.v.View(func(tx *Tx) {
		for _, test := range tests {
			n := *test.n
			n.Mode = test.mode
			if got := tx.Tree.Access(test.c, &n, all); got != test.want {
				t.Errorf("uid %d, type %d, mode %o: %b, want %b", test.c.UID, n.Type, n.Mode, got, test.want)
			}
			if test.want&^namespace.AccessSupported(n.Type) != 0 {
				t.Errorf("type %d: %b is not among what is supported", n.Type, test.want)
			}
		}
	})
}

func TestOrphans(t *testing.T) {
	w := newWorld(t)
	var f *schema.Inode
	w.run(func(tx *Tx) {
		f = must(t)(tx.Files.Write(nil, w.at("open/file"), 0, make([]byte, 10000)))
		w.inUse[f.Ino] = true
		if errno := tx.Tree.Remove(nil, w.at("open"), "file", namespace.RemoveAny); errno != nfsstatus.OK {
			t.Fatal(errno)
		}
		if errno := tx.Tree.Link(nil, f, w.at("open"), "again"); errno != nfsstatus.ErrNoEnt {
			t.Errorf("link of an orphan: %v", errno)
		}
	})
	w.open()
	orphans := func() (all []schema.Ino) { w.v.View(func(tx *Tx) { all = tx.Tree.Orphans() }); return all }
	if got := orphans(); len(got) != 1 || got[0] != f.Ino {
		t.Fatalf("orphans %v", got)
	}
	w.run(func(tx *Tx) {
		n := must(t)(tx.Files.Write(nil, f, 10000, []byte("more")))
		if n.Nlink != 0 || n.Size != 10004 {
			t.Errorf("%+v", n)
		}
		if count, _, errno := tx.Files.Read(n, 9999, make([]byte, 100)); count != 5 || errno != nfsstatus.OK {
			t.Errorf("read of an orphan: %d, %v", count, errno)
		}
		tx.Tree.ReleaseOrphan(f.Ino) // still in use
		must(t)(tx.Inode(f.Ino, f.Gen))
	})
	w.run(func(tx *Tx) {
		delete(w.inUse, f.Ino)
		tx.Tree.ReleaseOrphan(f.Ino)
		if _, errno := tx.Inode(f.Ino, f.Gen); errno != nfsstatus.ErrStale {
			t.Errorf("after the release: %v", errno)
		}
		tx.Tree.ReleaseOrphan(f.Ino)
		tx.Tree.ReleaseOrphan(schema.RootIno)
	})
	if got := orphans(); len(got) != 0 {
		t.Fatalf("orphans %v", got)
	}
	if err := w.store.ListObjects(func(id uint64) bool { t.Errorf("object %d is left", id); return true }); err != nil {
		t.Fatal(err)
	}
}

func TestTimesAndChange(t *testing.T) {
	w := newWorld(t)
	var before, after *schema.Inode
	w.run(func(tx *Tx) { before = w.at("open/file") })
	w.run(func(tx *Tx) { after = must(t)(tx.Files.Write(nil, before, 0, []byte("x"))) })
	if after.Change != w.v.Applied() || after.Mtime != w.now || after.Ctime != w.now || after.Atime != before.Atime {
		t.Errorf("after a write %+v", after)
	}
	before = after
	w.run(func(tx *Tx) { after = must(t)(tx.Files.Write(nil, before, 0, nil)) })
	if *after != *before {
		t.Errorf("an empty write changed %+v to %+v", before, after)
	}
	w.run(func(tx *Tx) {
		after = must(t)(tx.Tree.SetAttr(nil, before, namespace.SetAttr{Mode: ptr(uint32(0o600))}, false))
	})
	if after.Ctime != w.now || after.Mtime != before.Mtime || after.Change != w.v.Applied() {
		t.Errorf("after chmod %+v", after)
	}
	dir := w.current(w.dirs["open"])
	w.run(func(tx *Tx) {
		if errno := tx.Tree.Remove(nil, dir, "file", namespace.RemoveAny); errno != nfsstatus.OK {
			t.Fatal(errno)
		}
	})
	if now := w.current(dir); now.Mtime != w.now || now.Change != w.v.Applied() || now.Entries != dir.Entries-1 {
		t.Errorf("directory after a removal %+v", now)
	}
	// The clock of a new leader may be behind.
	w.now -= 30e9
	w.run(func(tx *Tx) {
		if tx.Now() < dir.Mtime {
			t.Error("time went back")
		}
	})
}

func TestExclusiveVerifier(t *testing.T) {
	w := newWorld(t)
	w.run(func(tx *Tx) {
		v := [8]byte{1, 2, 3}
		f := must(t)(tx.Tree.Create(aliceCred, w.at("open"), "x", schema.TypeFile, namespace.CreateAttr{Verifier: &v}))
		if !f.HasVerifier || f.Verifier != v {
			t.Errorf("%+v", f)
		}
		f = must(t)(tx.Tree.SetAttr(aliceCred, f, namespace.SetAttr{Mode: ptr(uint32(0o644))}, false))
		if f.HasVerifier {
			t.Error("SETATTR keeps the verifier")
		}
	})
}

func TestFullRefusesGrowth(t *testing.T) {
	w := newWorld(t)
	w.run(func(tx *Tx) { must(t)(tx.Files.Write(nil, w.at("open/file"), 0, make([]byte, 9000))) })
	w.room.Full = true
	w.run(func(tx *Tx) {
		f, dir := w.at("open/file"), w.at("open")
		if _, errno := tx.Files.Write(nil, f, 0, make([]byte, 9000)); errno != nfsstatus.OK {
			t.Errorf("overwrite: %v", errno)
		}
		for name, errno := range map[string]nfsstatus.Status{
			"write":    second(tx.Files.Write(nil, f, 3*content.BlockBytes-1000, make([]byte, 1001))),
			"create":   second(tx.Tree.Create(nil, dir, "new", schema.TypeFile, namespace.CreateAttr{})),
			"mkdir":    second(tx.Tree.Mkdir(nil, dir, "new", namespace.SetAttr{})),
			"allocate": second(tx.Files.Allocate(nil, f, 0, 3*content.BlockBytes+1)),
		} {
			if errno != nfsstatus.ErrNoSpace {
				t.Errorf("%s: %v", name, errno)
			}
		}
		if errno := tx.Tree.Remove(nil, dir, "file", namespace.RemoveAny); errno != nfsstatus.OK {
			t.Errorf("remove: %v", errno)
		}
	})
}

func second(_ *schema.Inode, errno nfsstatus.Status) nfsstatus.Status { return errno }

func TestReadTxChangesNothing(t *testing.T) {
	w := newWorld(t)
	sum := func() Digest {
		_, d, err := w.v.Checksum(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	before := sum()
	w.v.View(func(tx *Tx) {
		w.tx = tx
		f, dir := w.at("open/file"), w.at("open")
		for name, errno := range map[string]nfsstatus.Status{
			"write":      second(tx.Files.Write(nil, f, 0, []byte("x"))),
			"create":     second(tx.Tree.Create(nil, dir, "new", schema.TypeFile, namespace.CreateAttr{})),
			"mkdir":      second(tx.Tree.Mkdir(nil, dir, "new", namespace.SetAttr{})),
			"setattr":    second(tx.Tree.SetAttr(nil, f, namespace.SetAttr{AtimeNow: true}, true)),
			"allocate":   second(tx.Files.Allocate(nil, f, 0, 1)),
			"deallocate": second(tx.Files.Deallocate(nil, f, 0, 1)),
			"link":       tx.Tree.Link(nil, f, dir, "new"),
			"remove":     tx.Tree.Remove(nil, dir, "file", namespace.RemoveAny),
			"rename":     tx.Tree.Rename(nil, dir, "file", dir, "new"),
		} {
			if errno != nfsstatus.ErrROFS {
				t.Errorf("%s in a read-only Tx: %v", name, errno)
			}
		}
		tx.Put(1, []byte("k"), nil)
		tx.Del(1, []byte("k"))
		tx.Tree.ReleaseOrphan(f.Ino)
	})
	if sum() != before {
		t.Error("something changed")
	}
}
