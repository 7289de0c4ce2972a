package diskstore

import (
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
)

// The disk fails at each step of a flush in turn. The process must keep running, and a flush that
// reported success must survive a crash.
func TestDiskFailsInAFlush(t *testing.T) {
	for steps, flushed := int64(0), false; !flushed; steps++ {
		var left atomic.Int64
		left.Store(1 << 30)
		disk := vfs.NewCrashableMem()
		failWrites := errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && left.Add(-1) < 0 {
				return unix.EIO
			}
			return nil
		})
		m, err := openMetadata(errorfs.Wrap(disk, failWrites), "/", Options{}.withDefaults())
		check(t, err)
		check(t, m.Commit(&store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: []byte("key")}}}))

		left.Store(steps)
		flushed = m.FlushMeta(t.Context()) == nil
		crashed := disk.CrashClone(vfs.CrashCloneCfg{})
		_ = m.close() // fails unless the flush succeeded

		m, err = openMetadata(crashed, "/", Options{}.withDefaults())
		check(t, err)
		if _, err := m.Get([]byte("key")); flushed && err != nil {
			t.Errorf("the disk failed after %d steps: got %v, want the flushed key", steps, err)
		}
		check(t, m.close())
	}
}

// Metadata must not become durable unless BeforeFlush has succeeded.
func TestBeforeFlush(t *testing.T) {
	for _, failure := range []error{nil, unix.EIO} {
		disk := vfs.NewCrashableMem()
		m, err := openMetadata(disk, "/", Options{BeforeFlush: func() error { return failure }}.withDefaults())
		check(t, err)
		check(t, m.Commit(&store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: []byte("key")}}}))

		flushErr := m.FlushMeta(t.Context())
		_ = m.close() // fails unless the flush succeeded

		m, err = openMetadata(disk, "/", Options{}.withDefaults())
		check(t, err)
		_, err = m.Get([]byte("key"))
		wantSuccess := failure == nil
		if (err == nil) != wantSuccess || (flushErr == nil) != wantSuccess {
			t.Errorf("BeforeFlush returned %v: got %v from the flush and %v from a read, want success = %t",
				failure, flushErr, err, wantSuccess)
		}
		check(t, m.close())
	}
}
