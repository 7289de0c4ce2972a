package diskstore

import (
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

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

// A dying disk first hangs, so that Pebble stalls the commits, and then fails. The stalled commit
// must return, or its replica could never close.
func TestDiskFailsInAWriteStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hangs atomic.Bool
		died := make(chan struct{})
		hangThenFail := errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || !hangs.Load() {
				return nil
			}
			<-died
			time.Sleep(time.Second) // lets the clock advance even if Pebble keeps trying
			return unix.EIO
		})

		disk := vfs.NewMem()
		options := Options{MemTableBytes: 1 << 20, OnFull: func(err error) error { return err }}.withDefaults()
		m, err := openMetadata(errorfs.Wrap(disk, hangThenFail), "/", options)
		check(t, err)

		value := make([]byte, 64<<10)
		set := func(key string) error {
			return m.Commit(&store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: []byte(key), Value: value}}})
		}
		check(t, set("flushed"))
		check(t, m.FlushMeta(t.Context()))

		hangs.Store(true)
		var committed int
		refusal := make(chan error)
		go func() {
			for {
				if err := set(strconv.Itoa(committed)); err != nil {
					refusal <- err
					return
				}
				committed++
			}
		}()
		synctest.Wait() // until the commits stall
		close(died)

		select {
		case err := <-refusal:
			if !errors.Is(err, unix.EIO) {
				t.Errorf("the commit failed with %v, want the disk's error", err)
			}
		case <-time.After(time.Hour):
			t.Fatal("the commit is still waiting for the failed disk")
		}

		// Readers may still be running, and must not be told that the data is missing or damaged.
		for i := range committed {
			if _, err := m.Get([]byte(strconv.Itoa(i))); err != nil {
				t.Fatalf("read commit %d of %d: %v", i, committed, err)
			}
		}
		if err := m.close(); !errors.Is(err, unix.EIO) {
			t.Errorf("close returned %v, want the disk's error", err)
		}

		// The disk is as it was at the last flush.
		m, err = openMetadata(disk, "/", Options{}.withDefaults())
		check(t, err)
		_, err = m.Get([]byte("flushed"))
		check(t, err)
		if _, err := m.Get([]byte("0")); !errors.Is(err, store.ErrNotFound) {
			t.Errorf("read a commit that was never flushed: got %v, want %v", err, store.ErrNotFound)
		}
		check(t, m.close())
	})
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
