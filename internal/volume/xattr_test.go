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
	set := func(c *schema.Cred, path, name string, size int, mode namespace.XattrMode) func(w *world, tx *Tx) nfsstatus.Status {
		return func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.SetXattr(c, w.at(path), name, make([]byte, size), mode)
			return errno
		}
	}
	get := func(c *schema.Cred, path, name string) func(w *world, tx *Tx) nfsstatus.Status {
		return func(w *world, tx *Tx) nfsstatus.Status {
			_, errno := tx.Tree.Xattr(c, w.at(path), name)
			return errno
		}
	}
	for _, test := range []struct {
		name string
		want nfsstatus.Status
		do   func(w *world, tx *Tx) nfsstatus.Status
	}{
		{"the owner sets it", nfsstatus.OK, set(aliceCred, "open/file", "a", 1, namespace.XattrEither)},
		{"others may not write", nfsstatus.ErrAccess, set(bobCred, "open/file", "a", 1, namespace.XattrEither)},
		{"others may read", nfsstatus.ErrNoXattr, get(bobCred, "open/file", "a")},
		{"a directory that all may write to", nfsstatus.OK, set(bobCred, "open", "a", 1, namespace.XattrEither)},
		{"a sticky directory", nfsstatus.ErrPerm, set(bobCred, "sticky", "a", 1, namespace.XattrEither)},
		{"a directory that is closed", nfsstatus.ErrAccess, get(bobCred, "closed", "a")},
		{"one that is not there cannot be replaced", nfsstatus.ErrNoXattr, set(nil, "open/file", "a", 1, namespace.XattrReplace)},
		{"no name", nfsstatus.ErrInval, set(nil, "open/file", "", 1, namespace.XattrEither)},
		{"the longest name", nfsstatus.OK, set(nil, "open/file", strings.Repeat("n", 250), 1, namespace.XattrEither)},
		{"a longer name", nfsstatus.ErrNameTooLong, set(nil, "open/file", strings.Repeat("n", 251), 1, namespace.XattrEither)},
		{"the largest value", nfsstatus.OK, set(nil, "open/file", "a", 64<<10, namespace.XattrCreate)},
		{"a larger value", nfsstatus.ErrXattrTooBig, set(nil, "open/file", "a", 64<<10+1, namespace.XattrCreate)},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := newWorld(t)
			w.run(func(tx *Tx) {
				if got := test.do(w, tx); got != test.want {
					t.Errorf("%v, want %v", got, test.want)
				}
			})
		})
	}
}

// A file's extended attributes are bounded, count as usage, and are freed with the file.
func TestXattrsCount(t *testing.T) {
	h := newHarness(t, store.NewMem())
	root := h.root()
	before, _ := h.v.Usage()
	var f *schema.Inode
	h.do(func(tx *Tx) { f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	fill := func(size int) (set int) {
		for errno := nfsstatus.OK; errno == nfsstatus.OK; set++ {
			h.do(func(tx *Tx) {
				_, errno = tx.Tree.SetXattr(nil, f, fmt.Sprint(size, "/", set), make([]byte, size), namespace.XattrCreate)
			})
			if errno != nfsstatus.OK && errno != nfsstatus.ErrXattrTooBig {
				t.Fatal(errno)
			}
		}
		return set - 1
	}
	if set := fill(64 << 10); set != 15 {
		t.Errorf("%d values of 64 KiB, want 15", set)
	}
	h.expect("a smaller value", nfsstatus.OK, func(tx *Tx) nfsstatus.Status {
		_, errno := tx.Tree.SetXattr(nil, f, "65536/3", nil, namespace.XattrReplace)
		return errno
	})
	fill(0)
	if n := h.current(f); n.Xattrs.List > schema.MaxXattrList || n.Xattrs.Bytes > schema.MaxXattrsBytes || n.Change <= f.Change || n.Ctime <= f.Ctime || n.Mtime != f.Mtime {
		t.Errorf("%+v", n)
	}
	h.v.View(func(tx *Tx) { checkUsage(t, tx) })
	used, _ := h.v.Usage()
	h.setLimit(used + 1000)
	h.expect("beyond the volume's limit", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status {
		_, errno := tx.Tree.SetXattr(nil, root, "a", make([]byte, 1000), namespace.XattrEither)
		return errno
	})
	h.room.Full = true
	h.expect("on a full disk", nfsstatus.ErrNoSpace, func(tx *Tx) nfsstatus.Status {
		_, errno := tx.Tree.SetXattr(nil, root, "a", nil, namespace.XattrEither)
		return errno
	})
	h.do(func(tx *Tx) { tx.Tree.Remove(nil, root, "f", namespace.RemoveAny) })
	if after, _ := h.v.Usage(); after != before {
		t.Errorf("%d bytes are used, before there were %d", after, before)
	}
	left := 0
	if err := h.store.Scan([]byte{schema.PrefixXattr}, []byte{schema.PrefixXattr + 1}, func(_, _ []byte) bool { left++; return true }); err != nil || left > 0 {
		t.Errorf("%d extended attributes are left, %v", left, err)
	}
}
