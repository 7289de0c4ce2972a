package nodetest

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/test/seed"
)

// These are the files in a volume's directory.
const (
	StoreDir    = "store"
	DamagedFile = "damage.json" // present if the replica is damaged
)

// RandomText returns random text that does not compress well.
func RandomText(t testing.TB, n int) string {
	return base64.RawURLEncoding.EncodeToString(seed.Bytes(t, n))
}

// AwaitFiles waits until the given number of paths match a pattern, and returns them.
func AwaitFiles(t *testing.T, count int, pattern ...string) (found []string) {
	t.Helper()
	Await(t, func() bool {
		found, _ = filepath.Glob(filepath.Join(pattern...)) // the pattern is valid
		return len(found) == count
	}, func() string { return fmt.Sprintf("%s matches %q, want %d", filepath.Join(pattern...), found, count) })
	return found
}

// AwaitFastPart waits until the log and the metadata of the only replica in a node's data directory
// are where Node.Fast says, and nowhere else. It returns the directory that has them.
func AwaitFastPart(t *testing.T, n *Node) string {
	t.Helper()
	if n.Fast == "" {
		AwaitFiles(t, 0, n.Dir, datadir.Volumes, "*", fastpart.Pointer)
		AwaitFiles(t, 0, n.Dir+"-*", datadir.FastParts, "*")
		return AwaitFiles(t, 1, n.Dir, datadir.Volumes, "*")[0]
	}

	for _, name := range []string{fastpart.LogDir, fastpart.MetadataDir, fastpart.MemberFile} {
		AwaitFiles(t, 1, n.Fast, datadir.FastParts, "*", name)
		AwaitFiles(t, 0, n.Dir, datadir.Volumes, "*", name)
	}
	return AwaitFiles(t, 1, n.Dir+"-*", datadir.FastParts, "*")[0]
}

// VolumeDir returns the directory of the only volume on a node.
func VolumeDir(t *testing.T, n *Node) string {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(n.Dir, datadir.Volumes, "v-*"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("directories of the volume: got %v, %v, want one", dirs, err)
	}
	return dirs[0]
}

// TakeFiles moves a stopped node's replica files away, simulating an unmounted disk. The returned
// function restores them.
func TakeFiles(t *testing.T, n *Node) (restore func()) {
	t.Helper()
	dir := VolumeDir(t, n)
	away := filepath.Join(n.Dir, "away")
	if err := os.Rename(dir, away); err != nil {
		t.Fatal(err)
	}

	return func() {
		t.Helper()
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(away, dir); err != nil {
			t.Fatal(err)
		}
	}
}

// MustCopyDir copies the data directory of a stopped node.
func MustCopyDir(t *testing.T, from, to string) {
	t.Helper()
	if err := os.RemoveAll(to); err != nil {
		t.Fatal(err)
	}
	if err := CopyDir(from, to); err != nil {
		t.Fatal(err)
	}
}
