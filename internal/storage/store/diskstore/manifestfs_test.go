package diskstore

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/test/bubble"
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
	anyWrite := func(op errorfs.Op) bool { return op.Kind.ReadOrWrite() == errorfs.OpIsWrite }
	tableSync := func(op errorfs.Op) bool {
		return op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".sst")
	}
	// Of these stores' tables, only a compaction reads more than the blocks with their properties.
	compactionRead := func(op errorfs.Op) bool { return op.Kind == errorfs.OpFileReadAt && op.Offset == 0 }
	giveUp := func(error) error { return context.Canceled }

	for _, test := range []struct {
		name   string
		fails  func(errorfs.Op) bool
		err    error
		onFull func(error) error
	}{
		{"a flush", anyWrite, unix.EIO, giveUp},
		{"a flush whose sync finds no space", tableSync, unix.ENOSPC, giveUp},
		{"a compaction", compactionRead, unix.EIO, giveUp},
		{"a compaction of an offline store", compactionRead, unix.EIO, nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				testDiskFailsInAWriteStall(t, test.fails, test.err, test.onFull)
			})
		})
	}
}

func testDiskFailsInAWriteStall(t *testing.T, fails func(errorfs.Op) bool, failure error, onFull func(error) error) {
	var dying atomic.Bool
	var attempts atomic.Int64
	died := make(chan struct{})
	hangThenFail := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if !dying.Load() || !fails(op) {
			return nil
		}
		<-died
		attempts.Add(1)
		time.Sleep(time.Second) // lets the clock advance even if Pebble keeps trying
		return failure
	})

	disk := vfs.NewMem()
	options := Options{MemTableBytes: 1 << 20, OnFull: onFull}.withDefaults()
	m, err := openMetadata(errorfs.Wrap(disk, hangThenFail), "/", options)
	check(t, err)

	// All commits have one key in common, so that their tables overlap.
	value := make([]byte, 64<<10)
	set := func(key string) error {
		return m.Commit(&store.Batch{Ops: []store.Op{
			{Kind: store.OpSet, Key: []byte("common")},
			{Kind: store.OpSet, Key: []byte(key), Value: value},
		}})
	}
	check(t, set("flushed"))
	check(t, m.FlushMeta(t.Context()))

	dying.Store(true)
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
		if !errors.Is(err, failure) {
			t.Errorf("the commit failed with %v, want %v", err, failure)
		}
		if IsFull(failure) && !errors.Is(err, context.Canceled) {
			t.Errorf("the commit failed with %v, which lacks the error of OnFull", err)
		}
	case <-time.After(time.Hour):
		t.Fatal("the commit is still waiting for the failed disk")
	}

	time.Sleep(time.Minute)
	before := attempts.Load()
	time.Sleep(time.Hour)
	if retries := attempts.Load() - before; retries > 0 {
		t.Errorf("the failed store has tried the disk %d more times", retries)
	}

	// Readers may still be running, and must not be told that the data is missing or damaged.
	dying.Store(false)
	for i := range committed {
		if _, err := m.Get([]byte(strconv.Itoa(i))); err != nil {
			t.Fatalf("read commit %d of %d: %v", i, committed, err)
		}
	}
	if err := m.close(); !errors.Is(err, failure) {
		t.Errorf("close returned %v, want %v", err, failure)
	}

	// The disk is as a crash would have left it.
	m, err = openMetadata(disk, "/", Options{}.withDefaults())
	check(t, err)
	_, err = m.Get([]byte("flushed"))
	check(t, err)
	if _, err := m.Get([]byte(strconv.Itoa(committed - 1))); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("read the last commit, which was never flushed: got %v, want %v", err, store.ErrNotFound)
	}
	check(t, m.close())
}

// A compaction whose sync finds no space must pause until Collect resumes it. Pebble alone would
// repeat it at once.
func TestCompactionFindsNoSpaceInSync(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var refusals atomic.Int64
		disk := vfs.NewMem()
		fullForCompactions := fullInCompactions{FS: disk, full: errorfs.Wrap(disk, errorfs.InjectorFunc(
			func(op errorfs.Op) error {
				if op.Kind != errorfs.OpFileSyncData {
					return nil
				}
				refusals.Add(1)
				time.Sleep(time.Second) // lets the clock advance even if Pebble keeps trying
				return unix.ENOSPC
			}))}

		options := Options{OnFull: func(error) error { return nil }}.withDefaults()
		m, err := openMetadata(fullForCompactions, "/", options)
		check(t, err)
		for range stallSublevels / 2 {
			check(t, m.Commit(&store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: []byte("key")}}}))
			check(t, m.FlushMeta(t.Context()))
		}

		time.Sleep(time.Hour)
		if got := refusals.Load(); got != 1 {
			t.Errorf("the compaction was tried %d times, want once", got)
		}
		check(t, m.close())
	})
}

// A flush that waits for space must give up when the database fails, whatever the failure is.
func TestFailureEndsWaitForSpace(t *testing.T) {
	for _, failure := range []error{unix.EIO, unix.ENOSPC} {
		bubble.Test(t, func(t *testing.T) {
			noTables := errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
					return unix.ENOSPC
				}
				return nil
			})
			began := time.Now()
			waitForADay := func(err error) error {
				time.Sleep(time.Minute)
				if time.Since(began) > 24*time.Hour {
					return err
				}
				return nil
			}

			options := Options{OnFull: waitForADay}.withDefaults()
			m, err := openMetadata(errorfs.Wrap(vfs.NewMem(), noTables), "/", options)
			check(t, err)
			check(t, m.Commit(&store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: []byte("key")}}}))
			time.AfterFunc(time.Hour, func() { m.db.fail(failure) })

			if err := m.FlushMeta(t.Context()); !errors.Is(err, failure) {
				t.Errorf("the flush returned %v, want %v", err, failure)
			}
			_ = m.close() // it returns the failure too
			if took := time.Since(began); took > 2*time.Hour {
				t.Errorf("after %v, the store closed only after %v", failure, took)
			}
		})
	}
}

// fullInCompactions creates the tables of compactions in another file system.
type fullInCompactions struct {
	vfs.FS
	full vfs.FS
}

func (f fullInCompactions) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == compactionCategory {
		return f.full.Create(name, category)
	}
	return f.FS.Create(name, category)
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
