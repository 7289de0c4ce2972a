package volume

import (
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func TestLoss(t *testing.T) {
	mem := store.NewMem()
	node := newHarness(t, mem)
	var dir, file *schema.Inode
	node.do(func(tx *Tx) {
		dir = must(t)(tx.Tree.Mkdir(nil, must(t)(tx.Inode(schema.RootIno, 0)), "directory", namespace.SetAttr{}))
		file = must(t)(tx.Tree.Create(nil, dir, "file", schema.TypeFile, namespace.CreateAttr{}))
	})

	var clientState store.Batch
	clientState.Set([]byte{schema.PrefixProgram, 4, 'x'}, []byte("session"))
	if err := mem.Commit(&clientState); err != nil {
		t.Fatal(err)
	}

	gens := []uint32{file.Gen}
	seen := node.v.Applied() + 1<<20 // a client may have seen the change attribute of any lost entry
	for losses := uint32(1); losses <= 2; losses++ {
		node.mustApply(Entry{Kind: EntryLoss})
		node = newHarness(t, mem)
		if got := node.v.Completeness(); got != (Completeness{Losses: losses}) {
			t.Errorf("after a restart: got %+v, want %d losses and no time", got, losses)
		}

		node.v.View(func(tx *Tx) {
			for _, gen := range gens {
				if _, status := tx.Inode(file.Ino, gen); status != nfsstatus.ErrStale {
					t.Errorf("an earlier handle of a file: got %v, want ErrStale", status)
				}
			}
			gens = append(gens, tx.Generation(file))
			must(t)(tx.Inode(file.Ino, tx.Generation(file)))

			change := tx.ChangeAttr(must(t)(tx.Inode(dir.Ino, dir.Gen)))
			if change <= seen {
				t.Errorf("a directory has the change attribute %d, want more than the %d that clients may have seen",
					change, seen)
			}
			seen = change + 1<<20
		})
	}

	if _, err := mem.Get(clientState.Ops[0].Key); err == nil {
		t.Error("the state of clients is kept after a loss, want it deleted")
	}
}
