package volume

import (
	"context"
	"maps"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func TestPaths(t *testing.T) {
	node := newHarness(t, store.NewMem())
	var deep, top, linked, gone *schema.Inode
	root := node.root()
	node.do(func(tx *Tx) {
		dir := root
		for _, name := range []string{"a", "b", "c"} {
			dir = must(t)(tx.Tree.Mkdir(nil, dir, name, namespace.SetAttr{}))
		}
		deep = must(t)(tx.Tree.Create(nil, dir, "deep", schema.TypeFile, namespace.CreateAttr{}))
		top = must(t)(tx.Tree.Create(nil, root, "top", schema.TypeFile, namespace.CreateAttr{}))
		linked = must(t)(tx.Tree.Create(nil, dir, "one", schema.TypeFile, namespace.CreateAttr{}))
		gone = must(t)(tx.Tree.Create(nil, dir, "gone", schema.TypeFile, namespace.CreateAttr{}))
		if status := tx.Tree.Remove(nil, dir, "gone", namespace.RemoveFile); status != nfsstatus.OK {
			t.Fatalf("Remove: got %v, want OK", status)
		}
	})

	got, err := node.v.Paths(t.Context(), []schema.Ino{deep.Ino, top.Ino, linked.Ino, gone.Ino})
	want := map[schema.Ino]string{deep.Ino: "/a/b/c/deep", top.Ino: "/top", linked.Ino: "/a/b/c/one"}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("Paths: got %v, %v; want %v", got, err, want)
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := node.v.Paths(ended, []schema.Ino{gone.Ino}); err != nil {
		t.Errorf("a search that was ended: got %v, want no error", err)
	}
}
