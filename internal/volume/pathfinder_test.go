package volume

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

func TestPathFinder(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	var dir, gone *schema.Inode
	var files []schema.Ino
	want := map[schema.Ino]string{schema.RootIno: "/"}
	node.do(func(tx *Tx) {
		outer := must(t)(tx.Tree.Mkdir(nil, root, "a", namespace.SetAttr{}))
		dir = must(t)(tx.Tree.Mkdir(nil, outer, "b", namespace.SetAttr{}))
		for i := range 10 * locate.SearchBatch {
			inode := must(t)(tx.Tree.Create(nil, dir, fmt.Sprint(i), schema.TypeFile, namespace.CreateAttr{}))
			if i%50 == 0 {
				files = append(files, inode.Ino)
				want[inode.Ino] = fmt.Sprint("/a/b/", i)
			}
		}

		gone = must(t)(tx.Tree.Create(nil, dir, "gone", schema.TypeFile, namespace.CreateAttr{}))
		if status := tx.Tree.Remove(nil, dir, "gone", namespace.RemoveFile); status != nfsstatus.OK {
			t.Fatalf("Remove: got %v, want OK", status)
		}
	})

	var finder locate.Finder
	// find permits a number of steps of the search, and reports whether more were wanted.
	find := func(steps int, inos ...schema.Ino) (map[schema.Ino]string, bool) {
		t.Helper()
		got, err := node.v.FindPaths(&finder, inos, func() bool {
			steps--
			return steps >= 0
		})
		if err != nil {
			t.Fatal(err)
		}
		return got, steps < 0
	}

	all := slices.Concat(files, []schema.Ino{schema.RootIno, gone.Ino})
	calls := 0
	for more := true; more; calls++ {
		_, more = find(2, all...)
		if calls > 30 {
			t.Fatal("the search does not continue where it stopped")
		}
	}
	if got, searched := find(0, all...); searched || calls < 3 || !maps.Equal(got, want) {
		t.Errorf("after %d calls: %v, want %v; searched again: %v", calls, got, want, searched)
	}

	rename := func(from, to string) {
		node.do(func(tx *Tx) {
			if status := tx.Tree.Rename(nil, dir, from, root, to); status != nfsstatus.OK {
				t.Fatalf("Rename: got %v, want OK", status)
			}
		})
	}
	rename("0", "moved")
	if got, _ := find(0, files[0]); len(got) != 0 {
		t.Errorf("a renamed file, without a search: got %v, want no path", got)
	}
	if got, _ := find(100, files[0]); got[files[0]] != "/moved" {
		t.Errorf("a name before the search's position: got %v, want /moved", got)
	}

	finder = locate.Finder{}
	node.v.base.Places = new(txn.Places)
	rename("50", "hinted")
	node.v.View(func(tx *Tx) {
		inode := root
		for _, name := range []string{"a", "b", "100"} {
			inode = must(t)(tx.Tree.Lookup(nil, inode, name))
		}
	})
	if got, searched := find(0, files[1:3]...); searched || got[files[1]] != "/hinted" || got[files[2]] != "/a/b/100" {
		t.Errorf("recently used names: got %v, searched %v; want /hinted and /a/b/100 without a search", got, searched)
	}
}
