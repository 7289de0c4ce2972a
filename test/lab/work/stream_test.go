package work

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckStreamFindsLosses(t *testing.T) {
	for _, kind := range []StreamKind{StreamCreate, StreamMail, StreamSpool, StreamSync, StreamLarge} {
		dir := t.TempDir()
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatalf("%s: %v", kind, err)
			}
		}
		must(nil, os.Mkdir(filepath.Join(dir, "tmp"), 0o755))
		must(nil, os.Mkdir(filepath.Join(dir, "new"), 0o755))

		args := StreamArgs{Kind: kind, Dirs: []string{dir, dir}, Counts: []int{2, 3}}
		must(stream(t.Context(), args, nil))
		must(checkStream(t.Context(), args, nil))

		// Zeros take the place of the second worker's last write.
		path, offset := (&streamer{StreamArgs: args, worker: 1, data: make([]byte, 4096)}).prepare(2)
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		must(nil, err)
		must(f.WriteAt(make([]byte, 100), offset))
		must(nil, f.Close())
		if _, err := checkStream(t.Context(), args, nil); err == nil {
			t.Errorf("%s: checkStream accepted a lost write, want an error", kind)
		}
	}
}
