package ledger

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"holdfast/internal/storage/vfs"
)

// TestGroupLedger checks that the ledger persists memberships and rejects invalid content.
func TestGroupLedger(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "groups.json")
	if err := os.WriteFile(file, []byte(`{"0":{},"3":{"since":17}}`), 0o600); err != nil {
		t.Fatal(err)
	}

	groups, err := Load(vfs.OS(), dir)
	if err != nil {
		t.Fatal(err)
	}
	if entry, ok := groups.Get(3); !ok || entry != (Entry{Since: 17}) {
		t.Errorf("group 3: got %+v (found: %t), want an entry since 17", entry, ok)
	}

	again := Entry{Since: 40, Generation: 2}
	errs := []error{
		groups.Remove(3),
		groups.Add(3, again),
		groups.Add(3, Entry{Since: 50, Generation: 9}), // must not replace the entry
		groups.Add(4, Entry{Since: 41}),
	}
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}

	if groups, err = Load(vfs.OS(), dir); err != nil {
		t.Fatal(err)
	}
	if entry, ok := groups.Get(3); !ok || entry != again || len(groups.List()) != 3 {
		t.Errorf("group 3: got %+v (found: %t) among %d groups, want %+v among 3", entry, ok, len(groups.List()), again)
	}

	if err := os.WriteFile(file, []byte(`{"3":"x"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(vfs.OS(), dir); err == nil || !strings.Contains(err.Error(), "groups.json") {
		t.Errorf("Load of a damaged file: got %v, want an error that names groups.json", err)
	}
}

// TestFailedWrite checks that an entry that could not be written does not pass for a durable one.
func TestFailedWrite(t *testing.T) {
	groups, err := Load(vfs.OS(), filepath.Join(t.TempDir(), "gone"))
	if err != nil {
		t.Fatal(err)
	}

	first := groups.Add(3, Entry{})
	second := groups.Add(3, Entry{})
	if first == nil || second == nil {
		t.Errorf("adding twice without a directory: got %v and %v, want two errors", first, second)
	}
}

// fullFS refuses to sync a directory, as a full Btrfs can.
type fullFS struct{ vfs.FS }

func (fullFS) SyncDir(string) error { return syscall.ENOSPC }

func TestFullDiskIsNoReasonToReplaceTheNode(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "groups.json"), []byte(`{"0":{}}`), 0o600); err != nil {
		t.Fatal(err)
	}

	_, err := Load(fullFS{vfs.OS()}, dir)
	if !errors.Is(err, syscall.ENOSPC) || strings.Contains(err.Error(), "node replace") {
		t.Errorf("got %v, want ENOSPC without advice to replace the node", err)
	}
}
