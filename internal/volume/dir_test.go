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
	node := newHarness(t, store.NewMem())
	node.v.base.Hash = func(string) uint64 { return 0 }
	root := node.root()
	name := func(i int) string { return fmt.Sprint("name", i) }

	cookies := map[string]uint64{}
	list := func() (names []string) {
		node.v.View(func(tx *Tx) {
			_, status := tx.Tree.ReadDir(node.inodeIn(tx, schema.RootIno), 0, func(entry schema.DirEntry) bool {
				if was, ok := cookies[entry.Name]; ok && was != entry.Cookie {
					t.Errorf("the cookie of %s went from %d to %d, want it unchanged", entry.Name, was, entry.Cookie)
				}
				cookies[entry.Name] = entry.Cookie
				names = append(names, entry.Name)
				return true
			})
			if status != nfsstatus.OK {
				t.Errorf("ReadDir: got %v, want OK", status)
			}
		})
		return names
	}

	node.do(func(tx *Tx) {
		for i := range schema.MaxOrdinal + 1 {
			must(t)(tx.Tree.Create(nil, root, name(i), schema.TypeFile, namespace.CreateAttr{}))
		}
		inodes := tx.meta.State.Inodes
		_, status := tx.Tree.Create(nil, root, "one too many", schema.TypeFile, namespace.CreateAttr{})
		if status != nfsstatus.ErrNoSpace || tx.meta.State.Inodes != inodes {
			t.Errorf("one name too many: got %v and %d new inodes, want ErrNoSpace and 0",
				status, tx.meta.State.Inodes-inodes)
		}

		// Renaming within the same hash succeeds only if another ordinal is free.
		if status := tx.Tree.Rename(nil, root, name(0), root, "renamed"); status != nfsstatus.ErrNoSpace {
			t.Errorf("Rename without a free ordinal: got %v, want ErrNoSpace", status)
		}
		if _, status := tx.Tree.Lookup(nil, root, name(0)); status != nfsstatus.OK {
			t.Errorf("Lookup after a rename that failed: got %v, want OK", status)
		}
	})
	if n := len(list()); n != schema.MaxOrdinal+1 {
		t.Fatalf("listed %d names, want %d", n, schema.MaxOrdinal+1)
	}

	remove := func(i int) {
		node.do(func(tx *Tx) {
			if status := tx.Tree.Remove(nil, root, name(i), namespace.RemoveFile); status != nfsstatus.OK {
				t.Fatalf("Remove: got %v, want OK", status)
			}
		})
	}
	remove(0) // leaves a tombstone
	remove(7)
	if n := len(list()); n != schema.MaxOrdinal-1 {
		t.Fatalf("listed %d names after two removals, want %d", n, schema.MaxOrdinal-1)
	}

	node.do(func(tx *Tx) {
		for i := 1; i < 12; i++ {
			_, status := tx.Tree.Lookup(nil, root, name(i))
			if (status == nfsstatus.OK) != (i != 7) {
				t.Errorf("Lookup of %s: got %v, want OK for all names but name7", name(i), status)
			}
		}
		must(t)(tx.Tree.Create(nil, root, "back", schema.TypeFile, namespace.CreateAttr{}))
	})

	delete(cookies, name(0))
	list()
	if cookies["back"] != schema.FirstCookie {
		t.Errorf("got cookie %d, want %d, the lowest that was free", cookies["back"], schema.FirstCookie)
	}

	node.do(func(tx *Tx) {
		if status := tx.Tree.Remove(nil, root, "back", namespace.RemoveFile); status != nfsstatus.OK {
			t.Fatalf("Remove: got %v, want OK", status)
		}
	})
	for i := 1; i < schema.MaxOrdinal+1; i++ {
		if i != 7 {
			remove(i)
		}
	}

	left := 0
	err := node.store.Scan([]byte{schema.PrefixDirent}, []byte{schema.PrefixDirent + 1}, func(_, _ []byte) bool {
		left++
		return true
	})
	if err != nil || left > 0 || node.root().Entries != 0 {
		t.Errorf("the emptied directory has %d records and %d entries (error %v), want none",
			left, node.root().Entries, err)
	}
}
