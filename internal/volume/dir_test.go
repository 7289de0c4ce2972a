package volume

import (
	"fmt"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func TestHashCollisions(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.v.base.Hash = func(string) uint64 { return 0 }
	root := h.root()
	name := func(i int) string { return fmt.Sprint("name", i) }
	cookies := map[string]uint64{}
	list := func() (names []string) {
		h.v.View(func(tx *Tx) {
			_, errno := tx.Tree.ReadDir(h.inodeIn(tx, schema.RootIno), 0, func(e schema.DirEntry) bool {
				if was, ok := cookies[e.Name]; ok && was != e.Cookie {
					t.Errorf("cookie of %s went from %d to %d", e.Name, was, e.Cookie)
				}
				cookies[e.Name] = e.Cookie
				names = append(names, e.Name)
				return true
			})
			if errno != nfsstatus.OK {
				t.Error(errno)
			}
		})
		return names
	}
	h.do(func(tx *Tx) {
		for i := range schema.MaxOrdinal + 1 {
			must(t)(tx.Tree.Create(nil, root, name(i), schema.TypeFile, namespace.CreateAttr{}))
		}
		inodes := tx.meta.State.Inodes
		if _, errno := tx.Tree.Create(nil, root, "one too many", schema.TypeFile, namespace.CreateAttr{}); errno != nfsstatus.ErrNoSpace || tx.meta.State.Inodes != inodes {
			t.Errorf("%v, %d inodes", errno, tx.meta.State.Inodes-inodes)
		}
		// Renaming within the same hash succeeds only if another ordinal is free.
		if errno := tx.Tree.Rename(nil, root, name(0), root, "renamed"); errno != nfsstatus.ErrNoSpace {
			t.Errorf("rename: %v", errno)
		}
		if _, errno := tx.Tree.Lookup(nil, root, name(0)); errno != nfsstatus.OK {
			t.Errorf("after a rename that failed: %v", errno)
		}
	})
	if n := len(list()); n != schema.MaxOrdinal+1 {
		t.Fatalf("listed %d", n)
	}
	remove := func(i int) {
		h.do(func(tx *Tx) {
			if errno := tx.Tree.Remove(nil, root, name(i), namespace.RemoveFile); errno != nfsstatus.OK {
				t.Fatal(errno)
			}
		})
	}
	remove(0) // leaves a tombstone
	remove(7)
	if n := len(list()); n != schema.MaxOrdinal-1 {
		t.Fatalf("listed %d", n)
	}
	h.do(func(tx *Tx) {
		for i := 1; i < 12; i++ {
			_, errno := tx.Tree.Lookup(nil, root, name(i))
			if (errno == nfsstatus.OK) != (i != 7) {
				t.Errorf("%s: %v", name(i), errno)
			}
		}
		must(t)(tx.Tree.Create(nil, root, "back", schema.TypeFile, namespace.CreateAttr{}))
	})
	delete(cookies, name(0))
	list()
	if cookies["back"] != schema.FirstCookie {
		t.Errorf("cookie %d is not the lowest that was free", cookies["back"])
	}
	h.do(func(tx *Tx) {
		if errno := tx.Tree.Remove(nil, root, "back", namespace.RemoveFile); errno != nfsstatus.OK {
			t.Fatal(errno)
		}
	})
	for i := 1; i < schema.MaxOrdinal+1; i++ {
		if i != 7 {
			remove(i)
		}
	}
	left := 0
	err := h.store.Scan([]byte{schema.PrefixDirent}, []byte{schema.PrefixDirent + 1}, func(_, _ []byte) bool { left++; return true })
	if err != nil || left > 0 || h.root().Entries != 0 {
		t.Errorf("%d records left, %d entries, %v", left, h.root().Entries, err)
	}
}
