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
	builder, err := NewBuilder(mem, Epoch{Now: 1.8e18, Random: 5, Version: clusterversion.Newest})
	if err != nil {
		t.Fatal(err)
	}
	builder.hash = func(name string) uint64 { return uint64(len(name)) } // so that names collide

	var entries []schema.DirEntry
	put := func(name string, inode schema.Inode, data []DataRange, xattrs map[string][]byte) schema.Ino {
		t.Helper()
		inode.Ino = builder.AllocateIno()
		if err := builder.Put(&inode, data, xattrs); err != nil {
			t.Fatal(err)
		}
		entries = append(entries, schema.DirEntry{Name: name, Ino: inode.Ino, Type: inode.Type})
		return inode.Ino
	}

	fullInode := schema.Inode{
		Type: schema.TypeFile, Mode: 0o4640, Nlink: 2, UID: 7, GID: 8, Size: 5000,
		Atime: 1, Mtime: -2, Ctime: 3, Btime: 4,
	}
	full := put("full", fullInode, nil, map[string][]byte{"color": []byte("red")})
	entries = append(entries, schema.DirEntry{Name: "link", Ino: full, Type: schema.TypeFile})
	small := put("small", schema.Inode{Type: schema.TypeFile, Mode: 0o644, Nlink: 1, Size: 5}, nil, nil)
	empty := put("empty", schema.Inode{Type: schema.TypeFile, Mode: 0o644, Nlink: 1}, nil, nil)
	holes := put("holes", schema.Inode{Type: schema.TypeFile, Mode: 0o644, Nlink: 1, Size: 1 << 24},
		[]DataRange{{0, 4096}, {1 << 23, 1<<23 + 1}}, nil)
	device := put("device", schema.Inode{Type: schema.TypeBlock, Mode: 0o600, Nlink: 1, Rdev: 8<<32 | 1}, nil, nil)
	symlink := put("symlink", schema.Inode{Type: schema.TypeSymlink, Mode: 0o777, Nlink: 1, Target: "full"}, nil, nil)
	for i := range 20 {
		put(fmt.Sprintf("more%02d", i), schema.Inode{Type: schema.TypeFIFO, Mode: 0o600, Nlink: 1}, nil, nil)
	}

	objects := map[schema.Ino]string{full: string(bytes.Repeat([]byte("x"), 5000)), small: "hello", holes: "begin"}
	for id, text := range objects {
		if err := mem.WriteObject(uint64(id), 0, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}

	if err := builder.PutNames(schema.RootIno, entries); err != nil {
		t.Fatal(err)
	}
	rootInode := schema.Inode{
		Ino:     schema.RootIno,
		Parent:  schema.RootIno,
		Type:    schema.TypeDir,
		Mode:    0o755,
		Nlink:   2,
		Entries: uint64(len(entries)),
	}
	if err := builder.Put(&rootInode, nil, nil); err != nil {
		t.Fatal(err)
	}

	if v, err := Open(Config{ID: 7, Store: mem}); err != nil || v.Valid() {
		t.Errorf("Open before Finish: got a valid volume or an error (%v), want an invalid volume", err)
	}

	node := &harness{t: t, store: mem, inUse: map[schema.Ino]bool{}, now: 2e18}
	if node.v, err = builder.Finish(Config{ID: 7, Name: "test", Store: mem, Programs: []Program{node}}); err != nil {
		t.Fatal(err)
	}
	node.open()
	node.v.base.Hash = builder.hash
	if node.v.Version() != clusterversion.Newest || node.v.Applied() < 1<<40 {
		t.Errorf("got version %d at index %d, want version %d at 1<<40 or later",
			node.v.Version(), node.v.Applied(), clusterversion.Newest)
	}

	inode := node.inode(full)
	sameAccess := inode.Mode == 0o4640 && inode.UID == 7 && inode.GID == 8
	sameTimes := inode.Atime == 1 && inode.Mtime == -2 && inode.Ctime == 3 && inode.Btime == 4
	if !sameAccess || !sameTimes || inode.Nlink != 2 {
		t.Errorf("full file: got %+v, want the mode, owners, times and links of %+v", inode, fullInode)
	}
	if inode.Used != 8192 || inode.Gen == 0 || inode.Inline {
		t.Errorf("full file: got %+v, want 8192 bytes used, a generation and no inline data", inode)
	}
	if inode := node.inode(holes); inode.Used != 8192 {
		t.Errorf("file with holes: got %+v, want 8192 bytes used", inode)
	}
	if node.inode(device).Rdev != 8<<32|1 || node.inode(symlink).Target != "full" || !node.inode(empty).Inline {
		t.Errorf("got %+v, %+v and %+v; want device 8:1, a symlink to full and an inline file",
			node.inode(device), node.inode(symlink), node.inode(empty))
	}

	node.v.View(func(tx *Tx) {
		for _, entry := range entries {
			if inode, status := tx.Tree.Lookup(nil, node.root(), entry.Name); status != nfsstatus.OK ||
				inode.Ino != entry.Ino {
				t.Errorf("Lookup of %s: got %+v, %v; want inode %d", entry.Name, inode, status, entry.Ino)
			}
		}
		if value, status := tx.Tree.Xattr(nil, node.inode(full), "color"); status != nfsstatus.OK ||
			string(value) != "red" {
			t.Errorf("extended attribute: got %q, %v; want red, OK", value, status)
		}

		buf := make([]byte, 10)
		n, eof, status := tx.Files.Read(node.inode(small), 0, buf)
		if n != 5 || !eof || status != nfsstatus.OK || string(buf[:5]) != "hello" {
			t.Errorf("Read: got %d bytes, %q, eof %t, %v; want 5, hello, true, OK", n, buf, eof, status)
		}
	})

	// Usage must match a recount of all inodes, even after they are changed and removed.
	root := node.root()
	files := []*schema.Inode{node.inode(small), node.inode(empty), node.inode(holes)}
	node.do(func(tx *Tx) {
		must(t)(tx.Files.Write(nil, files[0], 3, []byte("p me")))
		must(t)(tx.Files.Write(nil, files[1], 0, []byte("now")))
		must(t)(tx.Files.Write(nil, files[2], 1<<20, []byte("middle")))
		for _, entry := range entries[5:] {
			if status := tx.Tree.Remove(nil, root, entry.Name, namespace.RemoveAny); status != nfsstatus.OK {
				t.Errorf("Remove of %s: got %v, want OK", entry.Name, status)
			}
		}
	})
	node.v.View(func(tx *Tx) { checkUsage(t, tx) })
	if _, _, err := node.v.Checksum(context.Background()); err != nil {
		t.Error(err)
	}

	if _, err := NewBuilder(mem, Epoch{Version: clusterversion.Newest}); err == nil {
		t.Error("NewBuilder on an existing volume succeeded, want an error")
	}
}

// TestBuilderRefuses checks that the Builder rejects input that a volume cannot hold.
func TestBuilderRefuses(t *testing.T) {
	builder, err := NewBuilder(store.NewMem(), Epoch{Version: clusterversion.Newest})
	if err != nil {
		t.Fatal(err)
	}

	xattrs := map[string][]byte{"large": make([]byte, schema.MaxXattrBytes+1)}
	if err := builder.Put(&schema.Inode{Ino: 5, Type: schema.TypeFile}, nil, xattrs); err == nil {
		t.Error("Put accepted an attribute that is too large, want an error")
	}

	for _, name := range []string{"", ".", "a/b", string(make([]byte, 256))} {
		if err := builder.PutNames(1, []schema.DirEntry{{Name: name, Ino: 5}}); err == nil {
			t.Errorf("PutNames accepted the name %q, want an error", name)
		}
	}

	builder.hash = func(string) uint64 { return 9 }
	var many []schema.DirEntry
	for i := range schema.MaxOrdinal + 2 {
		many = append(many, schema.DirEntry{Name: fmt.Sprint(i), Ino: 5})
	}
	if err := builder.PutNames(1, many); err == nil {
		t.Error("PutNames accepted too many names of one hash, want an error")
	}
}
