package volume

import (
	"fmt"
	"maps"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/locate"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

func TestPathFinder(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	var dir, gone *schema.Inode
	var files []schema.Ino
	want := map[schema.Ino]string{schema.RootIno: "/"}
	h.do(func(tx *Tx) {
		dir = must(t)(tx.Tree.Mkdir(nil, must(t)(tx.Tree.Mkdir(nil, root, "a", namespace.SetAttr{})), "b", namespace.SetAttr{}))
		for i := range 10 * locate.SearchBatch {
			n := must(t)(tx.Tree.Create(nil, dir, fmt.Sprint(i), schema.TypeFile, namespace.CreateAttr{}))
			if i%50 == 0 {
				files, want[n.Ino] = append(files, n.Ino), fmt.Sprint("/a/b/", i)
			}
		}
		gone = must(t)(tx.Tree.Create(nil, dir, "gone", schema.TypeFile, namespace.CreateAttr{}))
		if errno := tx.Tree.Remove(nil, dir, "gone", namespace.RemoveFile); errno != nfsstatus.OK {
			t.Fatal(errno)
		}
	})
	var f locate.Finder
	// find permits a number of steps of the search, and reports whether more were wanted.
	find := func(steps int, inos ...schema.Ino) (map[schema.Ino]string, bool) {
		t.Helper()
		got, err := h.v.FindPaths(&f, inos, func() bool { steps--; return steps >= 0 })
		if err != nil {
			t.Fatal(err)
		}
		return got, steps < 0
	}
	all := append(files, schema.RootIno, gone.Ino)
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
		h.do(func(tx *Tx) {
			if errno := tx.Tree.Rename(nil, dir, from, root, to); errno != nfsstatus.OK {
				t.Fatal(errno)
			}
		})
	}
	rename("0", "moved")
	if got, _ := find(0, files[0]); len(got) != 0 {
		t.Errorf("a former name was reported: %v", got)
	}
	if got, _ := find(100, files[0]); got[files[0]] != "/moved" {
		t.Errorf("a name before the search's position: %v", got)
	}

	f = locate.Finder{}
	h.v.base.Places = new(txn.Places)
	rename("50", "hinted")
	h.v.View(func(tx *Tx) {
		n := root
		for _, name := range []string{"a", "b", "100"} {
			n = must(t)(tx.Tree.Lookup(nil, n, name))
		}
	})
	if got, searched := find(0, files[1:3]...); searched || got[files[1]] != "/hinted" || got[files[2]] != "/a/b/100" {
		t.Errorf("recently used names: %v; searched: %v", got, searched)
	}
}
