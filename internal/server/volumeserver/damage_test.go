package volumeserver

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
)

// TestStoppedReplicaKeepsCause checks that every attempt to open a stopped replica tells an I/O
// error from bad data, although only the first one reads the metadata.
func TestStoppedReplicaKeepsCause(t *testing.T) {
	for _, tt := range []struct {
		name       string
		create     func(file string) error
		readFailed bool
	}{
		{
			name: "I/O error",
			// Address 0 is not mapped, so reading the start of this file fails with EIO.
			create:     func(file string) error { return os.Symlink("/proc/self/mem", file) },
			readFailed: true,
		},
		{
			name:       "another error of the kernel",
			create:     func(file string) error { return os.Symlink(file, file) },
			readFailed: true,
		},
		{
			name:   "bad data",
			create: func(file string) error { return os.WriteFile(file, []byte("this is no manifest"), 0o600) },
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			manifest := createStore(t, dir)
			if err := os.Remove(manifest); err != nil {
				t.Fatal(err)
			}
			if err := tt.create(manifest); err != nil {
				t.Fatal(err)
			}

			env := environment{ctx: t.Context(), dir: dir, log: slog.New(slog.DiscardHandler)}
			newDamage(env).record(store.ErrUnreadable, true /* stops */)

			var err error
			for attempt := range 3 {
				err = newDamage(env).open(dir, err)
				if !IsCorrupt(err) || ReadFailed(err) != tt.readFailed {
					t.Fatalf("attempt %d: got %v, IsCorrupt %t and ReadFailed %t; want true and %t",
						attempt, err, IsCorrupt(err), ReadFailed(err), tt.readFailed)
				}
			}
		})
	}
}

// createStore creates an empty store for the replica in dir, and returns the path of its manifest.
func createStore(t *testing.T, dir string) string {
	t.Helper()
	created, err := openStore(dir, diskstore.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := created.Close(); err != nil {
		t.Fatal(err)
	}

	manifests, err := filepath.Glob(filepath.Join(dir, storeDir, "meta", "db-*", "MANIFEST-*"))
	if err != nil || len(manifests) == 0 {
		t.Fatalf("found no manifest: %v", err)
	}
	return manifests[len(manifests)-1]
}
