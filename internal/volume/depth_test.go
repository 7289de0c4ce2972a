package volume

import (
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// TestRenameDepth moves directories into a very deep directory, where each request would walk all
// the way up to the root.
func TestRenameDepth(t *testing.T) {
	node := newHarness(t, store.NewMem())
	node.do(func(tx *Tx) {
		newest := func(ino schema.Ino) *schema.Inode {
			inode, status := tx.meta.Newest(ino)
			if status != nfsstatus.OK {
				t.Fatalf("inode %d: got %v, want OK", ino, status)
			}
			return inode
		}
		mkdir := func(dir schema.Ino, name string) schema.Ino {
			inode, status := tx.Tree.Mkdir(nil, newest(dir), name, namespace.SetAttr{})
			if status != nfsstatus.OK {
				t.Fatalf("Mkdir of %s: got %v, want OK", name, status)
			}
			return inode.Ino
		}

		deepest := schema.Ino(schema.RootIno)
		for depth := 1; depth <= schema.MaxRenameDepth+10; depth++ {
			deepest = mkdir(deepest, "d")

			var want nfsstatus.Status
			switch depth {
			case 10:
				want = nfsstatus.OK
			case schema.MaxRenameDepth + 5:
				want = nfsstatus.ErrNameTooLong
			default:
				continue
			}

			mkdir(schema.RootIno, "moves")
			status := tx.Tree.Rename(nil, newest(schema.RootIno), "moves", newest(deepest), "moved")
			if status != want {
				t.Errorf("at depth %d: %v, want %v", depth, status, want)
			}
		}
	})
}
