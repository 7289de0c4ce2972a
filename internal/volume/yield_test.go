package volume

import (
	"fmt"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// coldStore calls wait wherever a real store might wait for its disk.
type coldStore struct {
	store.Store
	wait func()
}

func (s *coldStore) Get(key []byte) ([]byte, error) {
	defer s.wait()
	return s.Store.Get(key)
}

func (s *coldStore) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	var records [][2][]byte
	err := s.Store.Scan(lo, hi, func(key, value []byte) bool {
		records = append(records, [2][]byte{slices.Clone(key), slices.Clone(value)})
		return true
	})
	for _, r := range records {
		s.wait()
		if !fn(r[0], r[1]) {
			return err
		}
	}
	s.wait()
	return err
}

// coldHarness returns a harness with the files 0 to n-1 in its root and nothing in its cache. From
// then on, it calls during whenever a reader waits for the disk, and says whether Apply could run.
func coldHarness(t *testing.T, n int, during func(h *harness, unlocked bool)) *harness {
	s := &coldStore{Store: store.NewMem(), wait: func() {}}
	h := newHarness(t, s)
	root := h.root()
	for i := range n {
		h.do(func(tx *Tx) {
			f := must(t)(tx.Tree.Create(nil, root, fmt.Sprint(i), schema.TypeFile, namespace.CreateAttr{}))
			must(t)(tx.Files.Write(nil, f, 0, fmt.Append(nil, i)))
		})
	}
	h.open()
	nested := false
	s.wait = func() {
		if nested {
			return
		}
		nested = true
		defer func() { nested = false }()
		unlocked := !h.v.base.InUse()
		during(h, unlocked)
	}
	return h
}

// readByName looks up a file in the root and reads it.
func readByName(tx *Tx, name string) (string, nfsstatus.Status) {
	n, errno := tx.Inode(schema.RootIno, 0)
	if errno == nfsstatus.OK {
		n, errno = tx.Tree.Lookup(nil, n, name)
	}
	if errno != nfsstatus.OK {
		return "", errno
	}
	buf := make([]byte, 100)
	count, _, errno := tx.Files.Read(n, 0, buf)
	return string(buf[:count]), errno
}

// listRoot returns the names in the root.
func listRoot(tx *Tx) (names []string, errno nfsstatus.Status) {
	root, errno := tx.Inode(schema.RootIno, 0)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	var failed nfsstatus.Status
	_, errno = tx.Tree.ReadDirPlus(root, 0, func(e schema.DirEntry) bool {
		_, failed = tx.Inode(e.Ino, e.Gen)
		names = append(names, e.Name)
		return failed == nfsstatus.OK
	})
	return names, max(errno, failed)
}

func TestColdReadsDoNotHoldUpApply(t *testing.T) {
	waits := 0
	h := coldHarness(t, 3*txn.ListAhead, func(_ *harness, unlocked bool) {
		waits++
		if !unlocked {
			t.Error("a reader waits for the disk under the volume's lock")
		}
	})
	h.v.Peek(func(tx *Tx) {
		if got, errno := readByName(tx, "1"); got != "1" || errno != nfsstatus.OK {
			t.Errorf("read %q, %v", got, errno)
		}
		if names, errno := listRoot(tx); len(names) != 3*txn.ListAhead || errno != nfsstatus.OK {
			t.Errorf("listed %d names, %v", len(names), errno)
		}
	})
	if waits == 0 {
		t.Error("nothing was read from the store")
	}
}

// replaceAt returns a function for coldHarness that renames file 1 to 0 during the given wait.
func replaceAt(t *testing.T, wait int, replaced *bool) func(*harness, bool) {
	return func(h *harness, unlocked bool) {
		wait--
		if wait != -1 || !unlocked {
			return
		}
		*replaced = true
		h.do(func(tx *Tx) {
			root := must(t)(tx.Inode(schema.RootIno, 0))
			if errno := tx.Tree.Rename(nil, root, "1", root, "0"); errno != nfsstatus.OK {
				t.Fatal(errno)
			}
		})
	}
}

// TestReadSeesOneState replaces a file at each point at which its reader waits, in turn.
func TestReadSeesOneState(t *testing.T) {
	for at, replaced := 0, true; replaced; at++ {
		replaced = false
		h := coldHarness(t, 2, replaceAt(t, at, &replaced))
		var got string
		var errno nfsstatus.Status
		h.v.Peek(func(tx *Tx) { got, errno = readByName(tx, "0") })
		if want := map[bool]string{false: "0", true: "1"}[replaced]; got != want || errno != nfsstatus.OK {
			t.Errorf("wait %d: read %q, %v, want %q", at, got, errno, want)
		}
		if replaced && h.inode(schema.RootIno+1) != nil {
			t.Errorf("wait %d: the replaced file is still in the cache", at)
		}
	}
}

// TestListingKeepsReplacedName replaces a file at each point at which a listing waits, in turn.
func TestListingKeepsReplacedName(t *testing.T) {
	for at, replaced := 0, true; replaced; at++ {
		replaced = false
		h := coldHarness(t, 2, replaceAt(t, at, &replaced))
		var names []string
		var errno nfsstatus.Status
		h.v.Peek(func(tx *Tx) { names, errno = listRoot(tx) })
		if !slices.Contains(names, "0") || errno != nfsstatus.OK {
			t.Errorf("wait %d: listed %q, %v", at, names, errno)
		}
	}
}

// TestReadsFinishUnderConstantChange applies an entry whenever a reader lets it.
func TestReadsFinishUnderConstantChange(t *testing.T) {
	const files = 4 * txn.ListAhead
	removed := 0
	h := coldHarness(t, files, func(h *harness, unlocked bool) {
		if !unlocked {
			return
		}
		h.do(func(tx *Tx) {
			if removed < files/2 {
				if errno := tx.Tree.Remove(nil, must(t)(tx.Inode(schema.RootIno, 0)), fmt.Sprint(removed), namespace.RemoveAny); errno != nfsstatus.OK {
					t.Fatal(errno)
				}
				removed++
			}
		})
	})
	var names []string
	var got string
	var errno nfsstatus.Status
	h.v.Peek(func(tx *Tx) { names, errno = listRoot(tx) })
	for i := files / 2; i < files; i++ {
		if errno != nfsstatus.OK || !slices.Contains(names, fmt.Sprint(i)) {
			t.Fatalf("listed %q, %v", names, errno)
		}
	}
	h.v.Peek(func(tx *Tx) { got, errno = readByName(tx, fmt.Sprint(files-1)) })
	if got != fmt.Sprint(files-1) || errno != nfsstatus.OK {
		t.Errorf("read %q, %v", got, errno)
	}
}
