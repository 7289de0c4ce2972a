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
	type record struct{ key, value []byte }
	var records []record
	err := s.Store.Scan(lo, hi, func(key, value []byte) bool {
		records = append(records, record{key: slices.Clone(key), value: slices.Clone(value)})
		return true
	})

	for _, r := range records {
		s.wait()
		if !fn(r.key, r.value) {
			return err
		}
	}
	s.wait()
	return err
}

// coldHarness returns a harness with the files 0 to count-1 in its root and nothing in its cache.
// From then on, it calls during whenever a reader waits for the disk, and says whether Apply could
// run.
func coldHarness(t *testing.T, count int, during func(harness *harness, unlocked bool)) *harness {
	cold := &coldStore{Store: store.NewMem(), wait: func() {}}
	harness := newHarness(t, cold)
	root := harness.root()
	for i := range count {
		harness.do(func(tx *Tx) {
			file := must(t)(tx.Tree.Create(nil, root, fmt.Sprint(i), schema.TypeFile, namespace.CreateAttr{}))
			must(t)(tx.Files.Write(nil, file, 0, fmt.Append(nil, i)))
		})
	}
	harness.open()

	// The callback may itself read from the store, which must not call it again.
	nested := false
	cold.wait = func() {
		if nested {
			return
		}
		nested = true
		defer func() { nested = false }()

		unlocked := !harness.v.base.InUse()
		during(harness, unlocked)
	}
	return harness
}

// readByName looks up a file in the root and reads it.
func readByName(tx *Tx, name string) (string, nfsstatus.Status) {
	root, status := tx.Inode(schema.RootIno, 0)
	if status != nfsstatus.OK {
		return "", status
	}
	file, status := tx.Tree.Lookup(nil, root, name)
	if status != nfsstatus.OK {
		return "", status
	}

	buf := make([]byte, 100)
	count, _, status := tx.Files.Read(file, 0, buf)
	return string(buf[:count]), status
}

// listRoot returns the names in the root.
func listRoot(tx *Tx) (names []string, status nfsstatus.Status) {
	root, status := tx.Inode(schema.RootIno, 0)
	if status != nfsstatus.OK {
		return nil, status
	}

	var inodeStatus nfsstatus.Status
	_, status = tx.Tree.ReadDirPlus(root, 0, func(entry schema.DirEntry) bool {
		_, inodeStatus = tx.Inode(entry.Ino, entry.Gen)
		names = append(names, entry.Name)
		return inodeStatus == nfsstatus.OK
	})
	return names, max(status, inodeStatus) // OK is 0, so either failure prevails
}

func TestColdReadsDoNotHoldUpApply(t *testing.T) {
	waits := 0
	harness := coldHarness(t, 3*txn.ListAhead, func(_ *harness, unlocked bool) {
		waits++
		if !unlocked {
			t.Error("a reader waits for the disk under the volume's lock, want the lock released")
		}
	})

	harness.v.Peek(func(tx *Tx) {
		if got, status := readByName(tx, "1"); got != "1" || status != nfsstatus.OK {
			t.Errorf(`reading file 1: got %q, %v; want "1"`, got, status)
		}
		if names, status := listRoot(tx); len(names) != 3*txn.ListAhead || status != nfsstatus.OK {
			t.Errorf("listing: got %d names, %v; want %d", len(names), status, 3*txn.ListAhead)
		}
	})
	if waits == 0 {
		t.Error("nothing was read from the store, want at least one wait")
	}
}

// replaceAt returns a function for coldHarness that renames file 1 to 0 during the given wait,
// counting from 0.
func replaceAt(t *testing.T, wait int, replaced *bool) func(*harness, bool) {
	waits := 0
	return func(harness *harness, unlocked bool) {
		due := waits == wait
		waits++
		if !due || !unlocked {
			return
		}

		*replaced = true
		harness.do(func(tx *Tx) {
			root := must(t)(tx.Inode(schema.RootIno, 0))
			if status := tx.Tree.Rename(nil, root, "1", root, "0"); status != nfsstatus.OK {
				t.Fatalf("Rename: got %v, want OK", status)
			}
		})
	}
}

// TestReadSeesOneState replaces a file at each point at which its reader waits, in turn.
func TestReadSeesOneState(t *testing.T) {
	for wait, replaced := 0, true; replaced; wait++ {
		replaced = false
		harness := coldHarness(t, 2, replaceAt(t, wait, &replaced))

		var got string
		var status nfsstatus.Status
		harness.v.Peek(func(tx *Tx) { got, status = readByName(tx, "0") })

		want := "0"
		if replaced {
			want = "1"
		}
		if got != want || status != nfsstatus.OK {
			t.Errorf("wait %d: read %q, %v, want %q", wait, got, status, want)
		}
		if replaced && harness.inode(schema.RootIno+1) != nil {
			t.Errorf("wait %d: the replaced file is still in the cache, want it gone", wait)
		}
	}
}

// TestListingKeepsReplacedName replaces a file at each point at which a listing waits, in turn.
func TestListingKeepsReplacedName(t *testing.T) {
	for wait, replaced := 0, true; replaced; wait++ {
		replaced = false
		harness := coldHarness(t, 2, replaceAt(t, wait, &replaced))

		var names []string
		var status nfsstatus.Status
		harness.v.Peek(func(tx *Tx) { names, status = listRoot(tx) })
		if !slices.Contains(names, "0") || status != nfsstatus.OK {
			t.Errorf(`wait %d: listed %q, %v; want "0" among the names`, wait, names, status)
		}
	}
}

// TestReadsFinishUnderConstantChange applies an entry whenever a reader lets it.
func TestReadsFinishUnderConstantChange(t *testing.T) {
	const files = 4 * txn.ListAhead
	removed := 0
	harness := coldHarness(t, files, func(harness *harness, unlocked bool) {
		if !unlocked {
			return
		}
		harness.do(func(tx *Tx) {
			if removed < files/2 {
				root := must(t)(tx.Inode(schema.RootIno, 0))
				status := tx.Tree.Remove(nil, root, fmt.Sprint(removed), namespace.RemoveAny)
				if status != nfsstatus.OK {
					t.Fatalf("Remove of file %d: got %v, want OK", removed, status)
				}
				removed++
			}
		})
	})

	var names []string
	var got string
	var status nfsstatus.Status
	harness.v.Peek(func(tx *Tx) { names, status = listRoot(tx) })
	for i := files / 2; i < files; i++ {
		if status != nfsstatus.OK || !slices.Contains(names, fmt.Sprint(i)) {
			t.Fatalf("listed %q, %v; want %d among the names", names, status, i)
		}
	}

	harness.v.Peek(func(tx *Tx) { got, status = readByName(tx, fmt.Sprint(files-1)) })
	if got != fmt.Sprint(files-1) || status != nfsstatus.OK {
		t.Errorf(`reading the last file: got %q, %v; want "%d"`, got, status, files-1)
	}
}
