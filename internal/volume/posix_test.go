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
	tree := &world{harness: newHarness(t, store.NewMem()), dirs: map[string]*schema.Inode{"": nil}}
	root := tree.root()
	tree.dirs["root"] = root

	tree.do(func(tx *Tx) {
		mkdir := func(name string, mode, uid, gid uint32) {
			tree.dirs[name] = must(t)(tx.Tree.Mkdir(nil, root, name,
				namespace.SetAttr{Mode: &mode, UID: &uid, GID: &gid}))
		}
		mkdir("open", 0o777, 0, 0)
		mkdir("sticky", 0o1777, 0, 0)
		mkdir("shared", 0o2777, 0, 500)
		mkdir("alice", 0o755, 100, 100)
		mkdir("closed", 0o700, 0, 0)

		for _, name := range []string{"open", "sticky", "alice", "shared"} {
			attr := namespace.CreateAttr{SetAttr: namespace.SetAttr{Mode: ptr(uint32(0o644))}}
			must(t)(tx.Tree.Create(aliceCred, tree.dirs[name], "file", schema.TypeFile, attr))
			sub := must(t)(tx.Tree.Mkdir(aliceCred, tree.dirs[name],
				"sub", namespace.SetAttr{Mode: ptr(uint32(0o755))}))
			must(t)(tx.Tree.Create(aliceCred, sub, "leaf", schema.TypeFile, namespace.CreateAttr{}))
			must(t)(tx.Tree.Mkdir(aliceCred, tree.dirs[name], "empty", namespace.SetAttr{Mode: ptr(uint32(0o755))}))
		}
	})
	return tree
}

// at resolves a path like "open/sub/leaf" in the running Tx.
func (w *world) at(path string) *schema.Inode {
	w.t.Helper()
	inode, status := w.tx.Inode(schema.RootIno, 0)
	for _, name := range strings.Split(path, "/") {
		if status == nfsstatus.OK && name != "root" {
			inode, status = w.tx.Tree.Lookup(nil, inode, name)
		}
	}
	if status != nfsstatus.OK {
		w.t.Fatalf("resolving %s: got %v, want OK", path, status)
	}
	return inode
}

// run runs fn as an entry, in which at can be used.
func (w *world) run(fn func(tx *Tx)) {
	w.t.Helper()
	w.do(func(tx *Tx) {
		w.tx = tx
		fn(tx)
	})
}

func TestNamespaceRules(t *testing.T) {
	long := strings.Repeat("n", 256)
	create := func(cred *schema.Cred, dir, name string) func(tree *world, tx *Tx) nfsstatus.Status {
		return func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.Create(cred, tree.at(dir), name, schema.TypeFile, namespace.CreateAttr{})
			return status
		}
	}
	remove := func(
		cred *schema.Cred, dir, name string, kind namespace.RemoveKind,
	) func(tree *world, tx *Tx) nfsstatus.Status {
		return func(tree *world, tx *Tx) nfsstatus.Status { return tx.Tree.Remove(cred, tree.at(dir), name, kind) }
	}
	rename := func(cred *schema.Cred, from, oldName, to, newName string) func(tree *world, tx *Tx) nfsstatus.Status {
		return func(tree *world, tx *Tx) nfsstatus.Status {
			return tx.Tree.Rename(cred, tree.at(from), oldName, tree.at(to), newName)
		}
	}
	link := func(cred *schema.Cred, target, dir, name string) func(tree *world, tx *Tx) nfsstatus.Status {
		return func(tree *world, tx *Tx) nfsstatus.Status {
			return tx.Tree.Link(cred, tree.at(target), tree.at(dir), name)
		}
	}

	tests := []struct {
		name string
		op   func(tree *world, tx *Tx) nfsstatus.Status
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
		{
			"remove another's from a sticky directory",
			remove(bobCred, "sticky", "file", namespace.RemoveAny),
			nfsstatus.ErrPerm,
		},
		{
			"remove one's own from a sticky directory",
			remove(aliceCred, "sticky", "file", namespace.RemoveAny),
			nfsstatus.OK,
		},
		{
			"remove anything from a sticky directory as root",
			remove(rootCred, "sticky", "file", namespace.RemoveAny),
			nfsstatus.OK,
		},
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
		{
			"rename over another's in a sticky directory",
			rename(bobCred, "open", "file", "sticky", "file"),
			nfsstatus.ErrPerm,
		},
		{
			"rename another's out of a sticky directory",
			rename(bobCred, "sticky", "file", "open", "new"),
			nfsstatus.ErrPerm,
		},
		{"rename what is not there", rename(bobCred, "open", "nothing", "open", "new"), nfsstatus.ErrNoEnt},
		{
			"rename without permission on the old directory",
			rename(bobCred, "alice", "file", "open", "new"),
			nfsstatus.ErrAccess,
		},
		{
			"rename without permission on the new directory",
			rename(bobCred, "open", "file", "alice", "new"),
			nfsstatus.ErrAccess,
		},
		{"rename a directory over a file", rename(aliceCred, "open", "sub", "open", "file"), nfsstatus.ErrNotDir},
		{"rename a file over a directory", rename(aliceCred, "open", "file", "open", "empty"), nfsstatus.ErrIsDir},
		{
			"rename a directory over a full one",
			rename(aliceCred, "open", "empty", "open", "sub"),
			nfsstatus.ErrNotEmpty,
		},
		{"rename a directory over an empty one", rename(aliceCred, "open", "sub", "open", "empty"), nfsstatus.OK},
		{"rename a directory into itself", rename(aliceCred, "open", "sub", "open/sub", "new"), nfsstatus.ErrInval},
		{"rename a directory below itself", rename(rootCred, "root", "open", "open/sub", "new"), nfsstatus.ErrInval},
		{
			"rename a directory over its parent",
			rename(rootCred, "open/sub", "leaf", "root", "open"),
			nfsstatus.ErrIsDir,
		},
		{"rename another's directory elsewhere", rename(bobCred, "open", "sub", "shared", "new"), nfsstatus.ErrAccess},
		{"rename another's directory in place", rename(bobCred, "open", "sub", "open", "new"), nfsstatus.OK},
		{"rename dot", rename(aliceCred, "open", ".", "open", "new"), nfsstatus.ErrInval},
		{"rename to dot dot", rename(aliceCred, "open", "file", "open", ".."), nfsstatus.ErrInval},

		{"lookup without search permission", func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.Lookup(bobCred, tree.at("closed"), "x")
			return status
		}, nfsstatus.ErrAccess},
		{"device as a user", func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.Create(bobCred, tree.at("open"), "dev", schema.TypeChar, namespace.CreateAttr{Rdev: 5})
			return status
		}, nfsstatus.ErrPerm},
		{"device as root", func(tree *world, tx *Tx) nfsstatus.Status {
			inode, status := tx.Tree.Create(rootCred, tree.at("open"), "dev", schema.TypeBlock,
				namespace.CreateAttr{Rdev: 5})
			if status == nfsstatus.OK && inode.Rdev != 5 {
				return nfsstatus.ErrServerFault
			}
			return status
		}, nfsstatus.OK},
		{"symlink to nothing", func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.Create(bobCred, tree.at("open"), "ln", schema.TypeSymlink, namespace.CreateAttr{})
			return status
		}, nfsstatus.ErrInval},
		{"symlink with too long a target", func(tree *world, tx *Tx) nfsstatus.Status {
			attr := namespace.CreateAttr{Target: strings.Repeat("t", 4097)}
			_, status := tx.Tree.Create(bobCred, tree.at("open"), "ln", schema.TypeSymlink, attr)
			return status
		}, nfsstatus.ErrNameTooLong},
		{"create a directory by Create", func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.Create(bobCred, tree.at("open"), "d", schema.TypeDir, namespace.CreateAttr{})
			return status
		}, nfsstatus.ErrBadType},
		{"write to a directory", func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Files.Write(rootCred, tree.at("open"), 0, []byte("x"))
			return status
		}, nfsstatus.ErrIsDir},
		{"write beyond the largest file", func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Files.Write(rootCred, tree.at("open/file"), tx.Files.MaxFile(), []byte("x"))
			return status
		}, nfsstatus.ErrFBig},
		{"write up to the largest file", func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Files.Write(rootCred, tree.at("open/file"), tx.Files.MaxFile()-1, []byte("x"))
			return status
		}, nfsstatus.OK},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			tree := newWorld(t)
			tree.run(func(tx *Tx) {
				if got := test.op(tree, tx); got != test.want {
					t.Errorf("got %v, want %v", got, test.want)
				}
			})
		})
	}
}

func TestSetAttrRules(t *testing.T) {
	u32 := func(v uint32) *uint32 { return &v }
	size := uint64(5)
	when := int64(77)
	tests := []struct {
		name     string
		cred     *schema.Cred
		mode     uint32 // of the file, which is alice's
		gid      uint32
		attr     namespace.SetAttr
		canWrite bool
		want     nfsstatus.Status
		wantMode uint32
	}{
		{
			"chmod by the owner", aliceCred, 0o644, 100, namespace.SetAttr{Mode: u32(0o4755)}, false, nfsstatus.OK,
			0o4755,
		},
		{"chmod by another", bobCred, 0o666, 100, namespace.SetAttr{Mode: u32(0o777)}, false, nfsstatus.ErrPerm, 0o666},
		{
			"chmod setgid by a member", aliceCred, 0o644, 500, namespace.SetAttr{Mode: u32(0o2755)}, false,
			nfsstatus.OK,
			0o2755,
		},
		{
			"chmod setgid by a non-member of the group", aliceCred, 0o644, 900, namespace.SetAttr{Mode: u32(0o2755)},
			false, nfsstatus.OK, 0o755,
		},
		{
			"chmod setgid by root", rootCred, 0o644, 900, namespace.SetAttr{Mode: u32(0o2755)}, false, nfsstatus.OK,
			0o2755,
		},
		{
			"chown by the owner", aliceCred, 0o644, 100, namespace.SetAttr{UID: u32(200)}, false, nfsstatus.ErrPerm,
			0o644,
		},
		{"chown to oneself", aliceCred, 0o644, 100, namespace.SetAttr{UID: u32(100)}, false, nfsstatus.OK, 0o644},
		{"chown by root", rootCred, 0o6755, 100, namespace.SetAttr{UID: u32(200)}, false, nfsstatus.OK, 0o755},
		{"chgrp to an own group", aliceCred, 0o6755, 100, namespace.SetAttr{GID: u32(500)}, false, nfsstatus.OK, 0o755},
		{
			"chgrp keeps setgid without group execution", aliceCred, 0o6745, 100, namespace.SetAttr{GID: u32(500)},
			false,
			nfsstatus.OK, 0o2745,
		},
		{
			"chgrp to a foreign group", aliceCred, 0o644, 100, namespace.SetAttr{GID: u32(200)}, false,
			nfsstatus.ErrPerm,
			0o644,
		},
		{"chgrp by another", bobCred, 0o644, 100, namespace.SetAttr{GID: u32(200)}, false, nfsstatus.ErrPerm, 0o644},
		{
			"truncate by the owner of a read-only file", aliceCred, 0o444, 100, namespace.SetAttr{Size: &size}, false,
			nfsstatus.OK, 0o444,
		},
		{
			"truncate by another without permission", bobCred, 0o644, 100, namespace.SetAttr{Size: &size}, false,
			nfsstatus.ErrAccess, 0o644,
		},
		{
			"truncate by another with permission", bobCred, 0o6777, 100, namespace.SetAttr{Size: &size}, false,
			nfsstatus.OK, 0o777,
		},
		{
			"truncate by another with an open", bobCred, 0o644, 100, namespace.SetAttr{Size: &size}, true, nfsstatus.OK,
			0o644,
		},
		{"truncate by root", rootCred, 0o6777, 100, namespace.SetAttr{Size: &size}, false, nfsstatus.OK, 0o6777},
		{
			"explicit time by another", bobCred, 0o666, 100, namespace.SetAttr{Mtime: &when}, false, nfsstatus.ErrPerm,
			0o666,
		},
		{
			"creation time by another", bobCred, 0o666, 100, namespace.SetAttr{Btime: &when}, false, nfsstatus.ErrPerm,
			0o666,
		},
		{
			"explicit time by the owner", aliceCred, 0o444, 100, namespace.SetAttr{Mtime: &when}, false, nfsstatus.OK,
			0o444,
		},
		{
			"current time by a writer", bobCred, 0o666, 100, namespace.SetAttr{MtimeNow: true, AtimeNow: true}, false,
			nfsstatus.OK, 0o666,
		},
		{
			"current time by a reader", bobCred, 0o644, 100, namespace.SetAttr{MtimeNow: true}, false,
			nfsstatus.ErrAccess, 0o644,
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			tree := newWorld(t)
			tree.run(func(tx *Tx) {
				file := must(t)(tx.Tree.SetAttr(rootCred, tree.at("open/file"), namespace.SetAttr{GID: &test.gid},
					false /* canWrite */))
				file = must(t)(tx.Tree.SetAttr(rootCred, file, namespace.SetAttr{Mode: &test.mode},
					false /* canWrite */))

				_, status := tx.Tree.SetAttr(test.cred, file, test.attr, test.canWrite)
				if status != test.want {
					t.Errorf("SetAttr: got %v, want %v", status, test.want)
				}
				if got := tree.at("open/file").Mode; got != test.wantMode {
					t.Errorf("mode %o, want %o", got, test.wantMode)
				}
			})
		})
	}

	t.Run("truncate of a directory", func(t *testing.T) {
		tree := newWorld(t)
		tree.run(func(tx *Tx) {
			_, status := tx.Tree.SetAttr(rootCred, tree.at("open"), namespace.SetAttr{Size: &size},
				false /* canWrite */)
			if status != nfsstatus.ErrIsDir {
				t.Errorf("SetAttr: got %v, want ErrIsDir", status)
			}
		})
	})
}

func TestNewInodesInherit(t *testing.T) {
	tree := newWorld(t)
	tree.run(func(tx *Tx) {
		mode := func(m uint32) namespace.SetAttr { return namespace.SetAttr{Mode: &m} }
		attr := namespace.CreateAttr{SetAttr: mode(0o2755)}
		file := must(t)(tx.Tree.Create(bobCred, tree.at("shared"), "f", schema.TypeFile, attr))
		if file.GID != 500 || file.UID != 200 || file.Mode != 0o755 {
			t.Errorf("file in a setgid directory: got %+v, want owner 200:500 and mode 755", file)
		}

		dir := must(t)(tx.Tree.Mkdir(bobCred, tree.at("shared"), "d", mode(0o700)))
		if dir.GID != 500 || dir.Mode != 0o2700 || dir.Parent != tree.at("shared").Ino || dir.Nlink != 2 {
			t.Errorf("directory in a setgid directory: got %+v, want group 500, mode 2700, parent %d and 2 links",
				dir, tree.at("shared").Ino)
		}

		attr.SetAttr = namespace.SetAttr{Mode: ptr(uint32(0o2755)), UID: ptr(uint32(0)), GID: ptr(uint32(0))}
		file = must(t)(tx.Tree.Create(bobCred, tree.at("open"), "f", schema.TypeFile, attr))
		if file.GID != 200 || file.UID != 200 || file.Mode != 0o2755 {
			t.Errorf("file with owners that the caller may not set: got %+v, want owner 200:200 and mode 2755", file)
		}

		attr.SetAttr = namespace.SetAttr{
			UID:   ptr(uint32(7)),
			GID:   ptr(uint32(8)),
			Size:  ptr(uint64(9000)),
			Mtime: ptr(int64(5)),
		}
		file = must(t)(tx.Tree.Create(rootCred, tree.at("open"), "g", schema.TypeFile, attr))
		if file.UID != 7 || file.GID != 8 || file.Size != 9000 || file.Mtime != 5 || file.Btime != tx.Now() {
			t.Errorf("file with attributes by root: got %+v, want owner 7:8, size 9000, mtime 5 and btime %d",
				file, tx.Now())
		}
	})
}

func TestWriteClearsPrivileges(t *testing.T) {
	tree := newWorld(t)
	tree.run(func(tx *Tx) {
		for _, test := range []struct {
			cred       *schema.Cred
			mode, want uint32
		}{
			{aliceCred, 0o6755, 0o755},
			{aliceCred, 0o6745, 0o2745},
			{bobCred, 0o2666, 0o666},
			{rootCred, 0o6755, 0o6755},
		} {
			file := must(t)(tx.Tree.SetAttr(rootCred, tree.at("open/file"), namespace.SetAttr{Mode: &test.mode},
				false /* canWrite */))
			file = must(t)(tx.Files.Write(test.cred, file, 0, []byte("x")))
			if file.Mode != test.want {
				t.Errorf("mode %o after a write to %o by %d, want %o", file.Mode, test.mode, test.cred.UID, test.want)
			}
		}
	})
}

func TestAccess(t *testing.T) {
	const all = 0b111111 // the six bits of ACCESS
	dir := &schema.Inode{Type: schema.TypeDir, UID: 100, GID: 500}
	file := &schema.Inode{Type: schema.TypeFile, UID: 100, GID: 500}
	member := &schema.Cred{UID: 300, Groups: []uint32{500}, GID: 300}
	tests := []struct {
		cred  *schema.Cred
		inode *schema.Inode
		mode  uint32
		want  uint32
	}{
		{aliceCred, file, 0o600, namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend},
		{aliceCred, file, 0o077, 0},
		{
			member,
			file,
			0o070,
			namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend | namespace.AccessExecute,
		},
		{member, file, 0o707, 0},
		{bobCred, file, 0o005, namespace.AccessRead | namespace.AccessExecute},
		{rootCred, file, 0, namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend},
		{
			rootCred,
			file,
			0o001,
			namespace.AccessRead | namespace.AccessModify | namespace.AccessExtend | namespace.AccessExecute,
		},
		{
			rootCred,
			dir,
			0,
			namespace.AccessRead | namespace.AccessLookup | namespace.AccessModify | namespace.AccessExtend |
				namespace.AccessDelete,
		},
		{bobCred, dir, 0o005, namespace.AccessRead | namespace.AccessLookup},
		{bobCred, dir, 0o002, 0},
		{
			bobCred,
			dir,
			0o003,
			namespace.AccessLookup | namespace.AccessModify | namespace.AccessExtend | namespace.AccessDelete,
		},
	}

	tree := newWorld(t)
	tree.v.View(func(tx *Tx) {
		for _, test := range tests {
			inode := *test.inode
			inode.Mode = test.mode
			if got := tx.Tree.Access(test.cred, &inode, all); got != test.want {
				t.Errorf("uid %d, type %d, mode %o: %b, want %b", test.cred.UID, inode.Type, inode.Mode, got, test.want)
			}
			if test.want&^namespace.AccessSupported(inode.Type) != 0 {
				t.Errorf("type %d: want %b to be among the supported bits, got %b",
					inode.Type, test.want, namespace.AccessSupported(inode.Type))
			}
		}
	})
}

func TestOrphans(t *testing.T) {
	tree := newWorld(t)
	var file *schema.Inode
	tree.run(func(tx *Tx) {
		file = must(t)(tx.Files.Write(nil, tree.at("open/file"), 0, make([]byte, 10000)))
		tree.inUse[file.Ino] = true
		if status := tx.Tree.Remove(nil, tree.at("open"), "file", namespace.RemoveAny); status != nfsstatus.OK {
			t.Fatalf("Remove: got %v, want OK", status)
		}
		if status := tx.Tree.Link(nil, file, tree.at("open"), "again"); status != nfsstatus.ErrNoEnt {
			t.Errorf("Link of an orphan: got %v, want ErrNoEnt", status)
		}
	})

	tree.open()
	orphans := func() (all []schema.Ino) {
		tree.v.View(func(tx *Tx) { all = tx.Tree.Orphans() })
		return all
	}
	if got := orphans(); len(got) != 1 || got[0] != file.Ino {
		t.Fatalf("got orphans %v, want only %d", got, file.Ino)
	}

	tree.run(func(tx *Tx) {
		inode := must(t)(tx.Files.Write(nil, file, 10000, []byte("more")))
		if inode.Nlink != 0 || inode.Size != 10004 {
			t.Errorf("an orphan after a write: got %+v, want no links and size 10004", inode)
		}
		if count, _, status := tx.Files.Read(inode, 9999, make([]byte, 100)); count != 5 || status != nfsstatus.OK {
			t.Errorf("Read of an orphan: got %d bytes, %v; want 5, OK", count, status)
		}

		tx.Tree.ReleaseOrphan(file.Ino) // still in use
		must(t)(tx.Inode(file.Ino, file.Gen))
	})

	tree.run(func(tx *Tx) {
		delete(tree.inUse, file.Ino)
		tx.Tree.ReleaseOrphan(file.Ino)
		if _, status := tx.Inode(file.Ino, file.Gen); status != nfsstatus.ErrStale {
			t.Errorf("an orphan after its release: got %v, want ErrStale", status)
		}
		tx.Tree.ReleaseOrphan(file.Ino)
		tx.Tree.ReleaseOrphan(schema.RootIno)
	})

	if got := orphans(); len(got) != 0 {
		t.Fatalf("got orphans %v, want none", got)
	}
	check(t, tree.store.ListObjects(func(id uint64) bool {
		t.Errorf("object %d is left, want none", id)
		return true
	}))
}

func TestTimesAndChange(t *testing.T) {
	tree := newWorld(t)
	var before, after *schema.Inode
	tree.run(func(*Tx) { before = tree.at("open/file") })
	tree.run(func(tx *Tx) { after = must(t)(tx.Files.Write(nil, before, 0, []byte("x"))) })
	if after.Change != tree.v.Applied() || after.Mtime != tree.now || after.Ctime != tree.now ||
		after.Atime != before.Atime {
		t.Errorf("after a write: got %+v, want change %d, mtime and ctime %d, atime %d",
			after, tree.v.Applied(), tree.now, before.Atime)
	}

	before = after
	tree.run(func(tx *Tx) { after = must(t)(tx.Files.Write(nil, before, 0, nil)) })
	if *after != *before {
		t.Errorf("an empty write changed %+v to %+v, want no change", before, after)
	}

	tree.run(func(tx *Tx) {
		after = must(t)(tx.Tree.SetAttr(nil, before, namespace.SetAttr{Mode: ptr(uint32(0o600))}, false /* canWrite */))
	})
	if after.Ctime != tree.now || after.Mtime != before.Mtime || after.Change != tree.v.Applied() {
		t.Errorf("after chmod: got %+v, want ctime %d, mtime %d, change %d",
			after, tree.now, before.Mtime, tree.v.Applied())
	}

	dir := tree.current(tree.dirs["open"])
	tree.run(func(tx *Tx) {
		if status := tx.Tree.Remove(nil, dir, "file", namespace.RemoveAny); status != nfsstatus.OK {
			t.Fatalf("Remove: got %v, want OK", status)
		}
	})
	if now := tree.current(dir); now.Mtime != tree.now || now.Change != tree.v.Applied() ||
		now.Entries != dir.Entries-1 {
		t.Errorf("directory after a removal: got %+v, want mtime %d, change %d and %d entries",
			now, tree.now, tree.v.Applied(), dir.Entries-1)
	}

	// The clock of a new leader may be behind.
	tree.now -= 30e9
	tree.run(func(tx *Tx) {
		if tx.Now() < dir.Mtime {
			t.Errorf("time went back to %d, want at least %d", tx.Now(), dir.Mtime)
		}
	})
}

func TestExclusiveVerifier(t *testing.T) {
	tree := newWorld(t)
	tree.run(func(tx *Tx) {
		verifier := [8]byte{1, 2, 3}
		file := must(t)(tx.Tree.Create(aliceCred, tree.at("open"), "x", schema.TypeFile,
			namespace.CreateAttr{Verifier: &verifier}))
		if !file.HasVerifier || file.Verifier != verifier {
			t.Errorf("got %+v, want the verifier %v", file, verifier)
		}

		file = must(t)(tx.Tree.SetAttr(aliceCred, file, namespace.SetAttr{Mode: ptr(uint32(0o644))},
			false /* canWrite */))
		if file.HasVerifier {
			t.Error("SETATTR keeps the verifier, want it cleared")
		}
	})
}

func TestFullRefusesGrowth(t *testing.T) {
	tree := newWorld(t)
	tree.run(func(tx *Tx) { must(t)(tx.Files.Write(nil, tree.at("open/file"), 0, make([]byte, 9000))) })

	tree.room.Full = true
	tree.run(func(tx *Tx) {
		file := tree.at("open/file")
		dir := tree.at("open")
		if _, status := tx.Files.Write(nil, file, 0, make([]byte, 9000)); status != nfsstatus.OK {
			t.Errorf("overwrite on a full disk: got %v, want OK", status)
		}

		for name, status := range map[string]nfsstatus.Status{
			"write":    second(tx.Files.Write(nil, file, 3*content.BlockBytes-1000, make([]byte, 1001))),
			"create":   second(tx.Tree.Create(nil, dir, "new", schema.TypeFile, namespace.CreateAttr{})),
			"mkdir":    second(tx.Tree.Mkdir(nil, dir, "new", namespace.SetAttr{})),
			"allocate": second(tx.Files.Allocate(nil, file, 0, 3*content.BlockBytes+1)),
		} {
			if status != nfsstatus.ErrNoSpace {
				t.Errorf("%s on a full disk: got %v, want ErrNoSpace", name, status)
			}
		}

		if status := tx.Tree.Remove(nil, dir, "file", namespace.RemoveAny); status != nfsstatus.OK {
			t.Errorf("remove on a full disk: got %v, want OK", status)
		}
	})
}

// second returns the status of an operation, without its inode.
func second(_ *schema.Inode, status nfsstatus.Status) nfsstatus.Status { return status }

func TestReadTxChangesNothing(t *testing.T) {
	tree := newWorld(t)
	sum := func() Digest {
		_, d, err := tree.v.Checksum(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return d
	}

	before := sum()
	tree.v.View(func(tx *Tx) {
		tree.tx = tx
		file := tree.at("open/file")
		dir := tree.at("open")
		for name, status := range map[string]nfsstatus.Status{
			"write":      second(tx.Files.Write(nil, file, 0, []byte("x"))),
			"create":     second(tx.Tree.Create(nil, dir, "new", schema.TypeFile, namespace.CreateAttr{})),
			"mkdir":      second(tx.Tree.Mkdir(nil, dir, "new", namespace.SetAttr{})),
			"setattr":    second(tx.Tree.SetAttr(nil, file, namespace.SetAttr{AtimeNow: true}, true /* canWrite */)),
			"allocate":   second(tx.Files.Allocate(nil, file, 0, 1)),
			"deallocate": second(tx.Files.Deallocate(nil, file, 0, 1)),
			"link":       tx.Tree.Link(nil, file, dir, "new"),
			"remove":     tx.Tree.Remove(nil, dir, "file", namespace.RemoveAny),
			"rename":     tx.Tree.Rename(nil, dir, "file", dir, "new"),
		} {
			if status != nfsstatus.ErrROFS {
				t.Errorf("%s in a read-only Tx: got %v, want ErrROFS", name, status)
			}
		}

		tx.Put(1, []byte("k"), nil)
		tx.Del(1, []byte("k"))
		tx.Tree.ReleaseOrphan(file.Ino)
	})

	if sum() != before {
		t.Errorf("the digest after a read-only Tx is %x, want %x", sum(), before)
	}
}
