package volume

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// TestBuilder builds a volume from existing files and uses it like any other volume.
func TestBuilder(t *testing.T) {
	mem := store.NewMem()
	b, err := NewBuilder(mem, Epoch{Now: 1.8e18, Random: 5, Version: clusterversion.Newest})
	if err != nil {
		t.Fatal(err)
	}
	b.hash = func(name string) uint64 { return uint64(len(name)) } // so that names collide
	var entries []schema.DirEntry
	put := func(name string, n schema.Inode, data []DataRange, xattrs map[string][]byte) schema.Ino {
		t.Helper()
		n.Ino = b.Next()
		if err := b.Put(&n, data, xattrs); err != nil {
			t.Fatal(err)
		}
		entries = append(entries, schema.DirEntry{Name: name, Ino: n.Ino, Type: n.Type})
		return n.Ino
	}
	full := put("full", schema.Inode{Type: schema.TypeFile, Mode: 0o4640, Nlink: 2, UID: 7, GID: 8, Size: 5000, Atime: 1, Mtime: -2, Ctime: 3, Btime: 4}, nil, map[string][]byte{"color": []byte("red")})
	entries = append(entries, schema.DirEntry{Name: "link", Ino: full, Type: schema.TypeFile})
	small := put("small", schema.Inode{Type: schema.TypeFile, Mode: 0o644, Nlink: 1, Size: 5}, nil, nil)
	empty := put("empty", schema.Inode{Type: schema.TypeFile, Mode: 0o644, Nlink: 1}, nil, nil)
	holes := put("holes", schema.Inode{Type: schema.TypeFile, Mode: 0o644, Nlink: 1, Size: 1 << 24}, []DataRange{{0, 4096}, {1 << 23, 1<<23 + 1}}, nil)
	device := put("device", schema.Inode{Type: schema.TypeBlock, Mode: 0o600, Nlink: 1, Rdev: 8<<32 | 1}, nil, nil)
	symlink := put("symlink", schema.Inode{Type: schema.TypeSymlink, Mode: 0o777, Nlink: 1, Target: "full"}, nil, nil)
	for i := range 20 {
		put(fmt.Sprintf("more%02d", i), schema.Inode{Type: schema.TypeFIFO, Mode: 0o600, Nlink: 1}, nil, nil)
	}
	for id, text := range map[schema.Ino]string{full: string(bytes.Repeat([]byte("x"), 5000)), small: "hello", holes: "begin"} {
		if err := mem.WriteObject(uint64(id), 0, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.PutNames(schema.RootIno, entries); err != nil {
		t.Fatal(err)
	}
	if err := b.Put(&schema.Inode{Ino: schema.RootIno, Parent: schema.RootIno, Type: schema.TypeDir, Mode: 0o755, Nlink: 2, Entries: uint64(len(entries))}, nil, nil); err != nil {
		t.Fatal(err)
	}
	if v, err := Open(Config{ID: 7, Store: mem}); err != nil || v.Valid() {
		t.Errorf("before it is finished it can be used: %v", err)
	}
	h := &harness{t: t, store: mem, inUse: map[schema.Ino]bool{}, now: 2e18}
	if h.v, err = b.Finish(Config{ID: 7, Name: "test", Store: mem, Programs: []Program{h}}); err != nil {
		t.Fatal(err)
	}
	h.open()
	h.v.base.Hash = b.hash
	if h.v.Version() != clusterversion.Newest || h.v.Applied() < 1<<40 {
		t.Errorf("it is of version %d, at %d", h.v.Version(), h.v.Applied())
	}
	n := h.inode(full)
	if n.Mode != 0o4640 || n.Nlink != 2 || n.UID != 7 || n.GID != 8 || n.Used != 8192 || n.Atime != 1 || n.Mtime != -2 || n.Ctime != 3 || n.Btime != 4 || n.Gen == 0 || n.Inline {
		t.Errorf("%+v", n)
	}
	if n := h.inode(holes); n.Used != 8192 {
		t.Errorf("with holes: %+v", n)
	}
	if h.inode(device).Rdev != 8<<32|1 || h.inode(symlink).Target != "full" || !h.inode(empty).Inline {
		t.Errorf("%+v, %+v, %+v", h.inode(device), h.inode(symlink), h.inode(empty))
	}
	h.v.View(func(tx *Tx) {
		for _, e := range entries {
			if n, errno := tx.Tree.Lookup(nil, h.root(), e.Name); errno != nfsstatus.OK || n.Ino != e.Ino {
				t.Errorf("%s: %+v, %v", e.Name, n, errno)
			}
		}
		if value, errno := tx.Tree.Xattr(nil, h.inode(full), "color"); errno != nfsstatus.OK || string(value) != "red" {
			t.Errorf("attribute: %q, %v", value, errno)
		}
		buf := make([]byte, 10)
		if n, eof, errno := tx.Files.Read(h.inode(small), 0, buf); n != 5 || !eof || errno != nfsstatus.OK || string(buf[:5]) != "hello" {
			t.Errorf("read %d bytes, %q, %v", n, buf, errno)
		}
	})
	// Usage must match a recount of all inodes, even after they are changed and removed.
	root := h.root()
	files := []*schema.Inode{h.inode(small), h.inode(empty), h.inode(holes)}
	h.do(func(tx *Tx) {
		must(t)(tx.Files.Write(nil, files[0], 3, []byte("p me")))
		must(t)(tx.Files.Write(nil, files[1], 0, []byte("now")))
		must(t)(tx.Files.Write(nil, files[2], 1<<20, []byte("middle")))
		for _, e := range entries[5:] {
			if errno := tx.Tree.Remove(nil, root, e.Name, namespace.RemoveAny); errno != nfsstatus.OK {
				t.Errorf("remove %s: %v", e.Name, errno)
			}
		}
	})
	h.v.View(func(tx *Tx) { checkUsage(t, tx) })
	if _, _, err := h.v.Checksum(context.Background()); err != nil {
		t.Error(err)
	}
	if _, err := NewBuilder(mem, Epoch{Version: clusterversion.Newest}); err == nil {
		t.Error("built over a volume")
	}
}

// TestBuilderRefuses checks that the Builder rejects input that a volume cannot hold.
func TestBuilderRefuses(t *testing.T) {
	b, err := NewBuilder(store.NewMem(), Epoch{Version: clusterversion.Newest})
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Put(&schema.Inode{Ino: 5, Type: schema.TypeFile}, nil, map[string][]byte{"large": make([]byte, schema.MaxXattrBytes+1)}); err == nil {
		t.Error("took an attribute that is too large")
	}
	for _, name := range []string{"", ".", "a/b", string(make([]byte, 256))} {
		if err := b.PutNames(1, []schema.DirEntry{{Name: name, Ino: 5}}); err == nil {
			t.Errorf("took the name %q", name)
		}
	}
	b.hash = func(string) uint64 { return 9 }
	var many []schema.DirEntry
	for i := range schema.MaxOrdinal + 2 {
		many = append(many, schema.DirEntry{Name: fmt.Sprint(i), Ino: 5})
	}
	if err := b.PutNames(1, many); err == nil {
		t.Error("took more names of one hash than there can be")
	}
}
