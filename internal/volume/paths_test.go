package volume

import (
	"context"
	"maps"
	"testing"

	"holdfast/internal/storage/store"
)

func TestPaths(t *testing.T) {
	h := newHarness(t, store.NewMem())
	var deep, top, linked, gone *Inode
	root := h.root()
	h.do(func(tx *Tx) {
		dir := root
		for _, name := range []string{"a", "b", "c"} {
			dir = must(t)(tx.Mkdir(nil, dir, name, SetAttr{}))
		}
		deep = must(t)(tx.Create(nil, dir, "deep", TypeFile, CreateAttr{}))
		top = must(t)(tx.Create(nil, root, "top", TypeFile, CreateAttr{}))
		linked = must(t)(tx.Create(nil, dir, "one", TypeFile, CreateAttr{}))
		gone = must(t)(tx.Create(nil, dir, "gone", TypeFile, CreateAttr{}))
		if errno := tx.Remove(nil, dir, "gone", RemoveFile); errno != OK {
			t.Fatal(errno)
		}
	})
	got, err := h.v.Paths(t.Context(), []Ino{deep.Ino, top.Ino, linked.Ino, gone.Ino})
	want := map[Ino]string{deep.Ino: "/a/b/c/deep", top.Ino: "/top", linked.Ino: "/a/b/c/one"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := h.v.Paths(ended, []Ino{gone.Ino}); err != nil {
		t.Errorf("a search that was ended: %v", err)
	}
}
