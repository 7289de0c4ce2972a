package volume

import (
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func TestXattrRules(t *testing.T) {
	set := func(
		cred *schema.Cred, path, name string, size int, mode namespace.XattrMode,
	) func(tree *world, tx *Tx) nfsstatus.Status {
		return func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.SetXattr(cred, tree.at(path), name, make([]byte, size), mode)
			return status
		}
	}
	get := func(cred *schema.Cred, path, name string) func(tree *world, tx *Tx) nfsstatus.Status {
		return func(tree *world, tx *Tx) nfsstatus.Status {
			_, status := tx.Tree.Xattr(cred, tree.at(path), name)
			return status
		}
	}

	for _, test := range []struct {
		name string
		want nfsstatus.Status
		do   func(tree *world, tx *Tx) nfsstatus.Status
	}{
		{"the owner sets it", nfsstatus.OK, set(aliceCred, "open/file", "a", 1, namespace.XattrEither)},
		{"others may not write", nfsstatus.ErrAccess, set(bobCred, "open/file", "a", 1, namespace.XattrEither)},
		{"others may read", nfsstatus.ErrNoXattr, get(bobCred, "open/file", "a")},
		{"a directory that all may write to", nfsstatus.OK, set(bobCred, "open", "a", 1, namespace.XattrEither)},
		{"a sticky directory", nfsstatus.ErrPerm, set(bobCred, "sticky", "a", 1, namespace.XattrEither)},
		{"a directory that is closed", nfsstatus.ErrAccess, get(bobCred, "closed", "a")},
		{
			"one that is not there cannot be replaced",
			nfsstatus.ErrNoXattr,
			set(nil, "open/file", "a", 1, namespace.XattrReplace),
		},
		{"no name", nfsstatus.ErrInval, set(nil, "open/file", "", 1, namespace.XattrEither)},
		{"the longest name", nfsstatus.OK, set(nil, "open/file", strings.Repeat("n", 250), 1, namespace.XattrEither)},
		{
			"a longer name",
			nfsstatus.ErrNameTooLong,
			set(nil, "open/file", strings.Repeat("n", 251), 1, namespace.XattrEither),
		},
		{"the largest value", nfsstatus.OK, set(nil, "open/file", "a", 64<<10, namespace.XattrCreate)},
		{"a larger value", nfsstatus.ErrXattrTooBig, set(nil, "open/file", "a", 64<<10+1, namespace.XattrCreate)},
	} {
		t.Run(test.name, func(t *testing.T) {
			tree := newWorld(t)
			tree.run(func(tx *Tx) {
				if got := test.do(tree, tx); got != test.want {
					t.Errorf("got %v, want %v", got, test.want)
				}
			})
		})
	}
}

// A file's extended attributes are bounded, count as usage, and are freed with the file.
func TestXattrsCount(t *testing.T) {
	node := newHarness(t, store.NewMem())
	root := node.root()
	before, _ := node.v.Usage()
	var file *schema.Inode
	node.do(func(tx *Tx) { file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })

	// fill adds values of one size until no more fit, and returns how many did.
	fill := func(size int) int {
		for set := 0; ; set++ {
			name := fmt.Sprint(size, "/", set)
			var status nfsstatus.Status
			node.do(func(tx *Tx) {
				_, status = tx.Tree.SetXattr(nil, file, name, make([]byte, size), namespace.XattrCreate)
			})
			if status == nfsstatus.ErrXattrTooBig {
				return set
			}
			if status != nfsstatus.OK {
				t.Fatalf("SetXattr: got %v, want OK or ErrXattrTooBig", status)
			}
		}
	}
	if set := fill(64 << 10); set != 15 {
		t.Errorf("%d values of 64 KiB, want 15", set)
	}

	node.expect("a smaller value", nfsstatus.OK, func(tx *Tx) nfsstatus.Status {
		_, status := tx.Tree.SetXattr(nil, file, "65536/3", nil, namespace.XattrReplace)
		return status
	})
	fill(0)
	filled := node.current(file)
	if filled.Xattrs.List > schema.MaxXattrList || filled.Xattrs.Bytes > schema.MaxXattrsBytes {
		t.Errorf("got %+v, want at most %d for the list and %d bytes",
			filled.Xattrs, schema.MaxXattrList, schema.MaxXattrsBytes)
	}
	if filled.Change <= file.Change || filled.Ctime <= file.Ctime || filled.Mtime != file.Mtime {
		t.Errorf("%+v became %+v, want a later change and ctime, and the same mtime", file, filled)
	}
	node.v.View(func(tx *Tx) { checkUsage(t, tx) })

	used, _ := node.v.Usage()
	node.setLimit(used + 1000)
	node.expect("beyond the volume's limit", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status {
		_, status := tx.Tree.SetXattr(nil, root, "a", make([]byte, 1000), namespace.XattrEither)
		return status
	})

	node.room.Full = true
	node.expect("on a full disk", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status {
		_, status := tx.Tree.SetXattr(nil, root, "a", nil, namespace.XattrEither)
		return status
	})

	node.do(func(tx *Tx) { _ = tx.Tree.Remove(nil, root, "f", namespace.RemoveAny) })
	if after, _ := node.v.Usage(); after != before {
		t.Errorf("after the removal, %d bytes are used, want %d as before", after, before)
	}
	left := 0
	err := node.store.Scan([]byte{schema.PrefixXattr}, []byte{schema.PrefixXattr + 1}, func(_, _ []byte) bool {
		left++
		return true
	})
	if err != nil || left > 0 {
		t.Errorf("%d extended attributes are left (error %v), want none", left, err)
	}
}
