package relocate

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
)

// bareReplica has a store and nothing else.
type bareReplica struct{ *diskstore.Disk }

func (bareReplica) UsedBytes() uint64 { return 0 }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// File data is copied only once, and a volume's only replica has no other source for what clients
// write after that.
func TestCopyHasLateWrites(t *testing.T) {
	const untouched, overwritten, added = 1, 2, 3
	source := filepath.Join(t.TempDir(), "v-1")
	target := &datadir.Dir{Path: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	original, err := diskstore.Open(filepath.Join(source, storeDir), diskstore.Options{})
	must(t, err)
	must(t, original.WriteObject(untouched, 0, []byte("old")))
	must(t, original.WriteObject(overwritten, 0, []byte("old")))

	move := New(source, bareReplica{original}, target)
	unpaced := func(step func(limit int64) (int64, error)) error {
		_, err := step(1 << 20)
		return err
	}
	must(t, move.CopyAhead(nil /* sealed */, unpaced))

	must(t, original.WriteObject(overwritten, 0, []byte("new")))
	must(t, original.WriteObject(added, 0, []byte("new")))
	must(t, original.Close())
	must(t, move.Commit())
	must(t, move.Close())

	moved, err := diskstore.Open(target.Join(datadir.Volumes, "v-1", storeDir), diskstore.Options{})
	must(t, err)
	for id, want := range map[uint64]string{untouched: "old", overwritten: "new", added: "new"} {
		got := make([]byte, len(want))
		must(t, moved.ReadObject(id, 0, got))
		if string(got) != want {
			t.Errorf("object %d: got %q, want %q", id, got, want)
		}
	}
	must(t, moved.Close())
}

func TestCopyResumes(t *testing.T) {
	const size = 8 << 20
	source := filepath.Join(t.TempDir(), "v-1")
	target := &datadir.Dir{Path: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	original, err := diskstore.Open(filepath.Join(source, storeDir), diskstore.Options{})
	must(t, err)
	must(t, original.WriteObject(1, 0, bytes.Repeat([]byte{1}, size)))
	outdated := filepath.Join(source, auditDir, "outdated")
	must(t, os.Mkdir(filepath.Dir(outdated), 0o700))
	must(t, os.WriteFile(outdated, nil, 0o600))

	var copied int64
	counting := func(step func(limit int64) (int64, error)) error {
		n, err := step(1 << 20)
		copied += n
		return err
	}
	first := New(source, bareReplica{original}, target)
	must(t, first.CopyAhead(nil /* sealed */, counting))

	// As long as the first attempt may write, its directory is neither shared nor deleted.
	second := New(source, bareReplica{original}, target)
	if _, _, err := second.Survey(); !errors.Is(err, errInUse) {
		t.Errorf("a second attempt beside the first: got %v, want %v", err, errInUse)
	}
	must(t, DropUnwanted(target, func(string) bool { return false }))
	must(t, first.Close())

	target.DropUnfinished()
	must(t, DropUnwanted(target, func(name string) bool { return name == "v-1" }))
	must(t, os.Remove(outdated))

	// The check for room must not count the file data twice.
	if done, _, err := second.Survey(); done < size || err != nil {
		t.Errorf("got %d bytes done and %v, want at least %d", done, err, size)
	}
	copied = 0
	must(t, second.CopyAhead(nil /* sealed */, counting))
	if copied > size/8 {
		t.Errorf("the second attempt has copied %d bytes, want only the metadata", copied)
	}
	must(t, original.Close())
	must(t, second.Commit())
	must(t, second.Close())

	moved := target.Join(datadir.Volumes, "v-1")
	if _, err := os.Stat(filepath.Join(moved, auditDir, "outdated")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a file that was deleted between the attempts: got %v, want it gone", err)
	}
	object, _ := diskstore.ObjectFile(filepath.Join(moved, storeDir), 1)
	if data, err := os.ReadFile(object); bytes.Count(data, []byte{1}) != size {
		t.Errorf("got %d bytes of file data and %v, want all %d", len(data), err, size)
	}
}

func TestDropUnwanted(t *testing.T) {
	disk := &datadir.Dir{Path: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	kept := []string{"restored", "v-1" + datadir.Moving}
	for _, name := range append(kept, "w-2"+datadir.Moving) {
		must(t, os.MkdirAll(disk.Join(datadir.Restored, name), 0o700))
	}

	must(t, DropUnwanted(disk, func(name string) bool { return name == "v-1" }))
	if got, err := vfs.OS().List(disk.Join(datadir.Restored)); !slices.Equal(got, kept) {
		t.Errorf("got %q and %v, want %q", got, err, kept)
	}
}
