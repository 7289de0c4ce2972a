package diskstore

import (
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs/vfstest"
)

// The disk stops accepting writes at each step in turn, from opening the metadata to closing it. An
// open file would keep it from being unmounted.
func TestFailedMetadataLeavesNothingOpen(t *testing.T) {
	use := func(disk vfs.FS, dir string) {
		m, err := openMetadata(disk, dir, Options{CacheBytes: 1 << 20, MemTableBytes: 256 << 10}.withDefaults())
		if err != nil {
			return
		}
		// Any of these may fail.
		_ = m.Commit(&store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: []byte("key")}}})
		_ = m.FlushMeta(t.Context())
		_, _ = m.Get([]byte("other"))
		_ = m.close()
	}

	for steps, failed := int64(0), true; failed; steps++ {
		dir := t.TempDir()
		openFiles := vfstest.WatchDescriptors(t, dir)
		use(vfs.Default, dir)

		var writes atomic.Int64
		failWrites := errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && writes.Add(1) > steps {
				return unix.EROFS
			}
			return nil
		})
		use(errorfs.Wrap(vfs.Default, failWrites), dir)

		failed = writes.Load() > steps
		if open := openFiles(); len(open) > 0 {
			t.Errorf("the disk failed after %d steps: got %q open, want nothing", steps, open)
		}
	}
}
