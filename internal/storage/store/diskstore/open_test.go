package diskstore

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
)

// fullFS is out of space for files with a matching name.
type fullFS struct {
	vfs.FS
	name string
}

func (f fullFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(filepath.Base(name), f.name) {
		time.Sleep(10 * time.Millisecond) // lets work that Pebble has already started proceed
		return nil, unix.ENOSPC
	}
	return f.FS.Create(name, category)
}

// TestCompactionsWait opens metadata that needs compaction on a full disk. Open must fail and leave
// no compaction running. If Open succeeds, the metadata is compacted.
func TestCompactionsWait(t *testing.T) {
	dir := t.TempDir()
	opt := Options{}.withDefaults()
	meta, err := openMetadata(vfs.Default, dir, opt)
	check(t, err)

	meta.db.damage.Store(new(error)) // disables compactions
	for range 6 {
		set := store.Op{Kind: store.OpSet, Key: []byte("key"), Value: make([]byte, 100)}
		check(t, meta.Commit(&store.Batch{Ops: []store.Op{set}}))
		check(t, meta.db.spill())
		flushed, err := meta.db.AsyncFlush()
		check(t, err)
		<-flushed
	}
	check(t, meta.db.release())

	for _, name := range []string{".log", ".dbtmp"} {
		for range 5 {
			if _, err := openMetadata(fullFS{FS: vfs.Default, name: name}, dir, opt); !errors.Is(err, unix.ENOSPC) {
				t.Fatalf("open without room for %s: got %v, want ENOSPC", name, err)
			}
		}
	}

	meta, err = openMetadata(vfs.Default, dir, opt)
	check(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for meta.db.Metrics().Levels[0].TablesCount > 0 {
		select {
		case <-ctx.Done():
			t.Fatal("level 0 still has tables after a minute, want them compacted")
		case <-time.After(time.Millisecond):
		}
	}
	check(t, meta.close())
}
