package relocate

import (
	"log/slog"
	"path/filepath"
	"testing"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store/diskstore"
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
