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
	h := newHarness(t, store.NewMem())
	h.do(func(tx *Tx) {
		inode := func(ino schema.Ino) *schema.Inode {
			n, errno := tx.meta.Newest(ino)
			if errno != nfsstatus.OK {
				t.Fatal(errno)
			}
			return n
		}
		mkdir := func(dir schema.Ino, name string) schema.Ino {
			n, errno := tx.Tree.Mkdir(nil, inode(dir), name, namespace.SetAttr{})
			if errno != nfsstatus.OK {
				t.Fatalf("make %s: %v", name, errno)
			}
			return n.Ino
		}
		at := schema.Ino(schema.RootIno)
		for depth := 1; depth <= schema.MaxRenameDepth+10; depth++ {
			at = mkdir(at, "d")
			want := nfsstatus.OK
			switch depth {
			case 10:
			case schema.MaxRenameDepth + 5:
				want = nfsstatus.ErrNameTooLong
			default:
				continue
			}
			mkdir(schema.RootIno, "moves")
			if errno := tx.Tree.Rename(nil, inode(schema.RootIno), "moves", inode(at), "moved"); errno != want {
				t.Errorf("at depth %d: %v, want %v", depth, errno, want)
			}
		}
	})
}
