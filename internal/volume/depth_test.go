package volume

import (
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
)

// TestRenameDepth moves directories into a very deep directory, where each request would walk all
// the way up to the root.
func TestRenameDepth(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.do(func(tx *Tx) {
		inode := func(ino Ino) *Inode {
			n, errno := tx.meta.Newest(ino)
			if errno != OK {
				t.Fatal(errno)
			}
			return n
		}
		mkdir := func(dir Ino, name string) Ino {
			n, errno := tx.Tree.Mkdir(nil, inode(dir), name, namespace.SetAttr{})
			if errno != OK {
				t.Fatalf("make %s: %v", name, errno)
			}
			return n.Ino
		}
		at := Ino(RootIno)
		for depth := 1; depth <= schema.MaxRenameDepth+10; depth++ {
			at = mkdir(at, "d")
			want := OK
			switch depth {
			case 10:
			case schema.MaxRenameDepth + 5:
				want = ErrNameTooLong
			default:
				continue
			}
			mkdir(RootIno, "moves")
			if errno := tx.Tree.Rename(nil, inode(RootIno), "moves", inode(at), "moved"); errno != want {
				t.Errorf("at depth %d: %v, want %v", depth, errno, want)
			}
		}
	})
}
