package diskstore

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/test/seed"
)

const (
	duplicatedObjects = 8
	duplicatedBytes   = 128 << 10
)

// changeAtRandom makes one change of any kind to an object.
func changeAtRandom(d *Disk, random *rand.Rand) error {
	id := 1 + random.Uint64N(duplicatedObjects)
	off := random.Int64N(duplicatedBytes / 2)
	length := 1 + random.Int64N(duplicatedBytes/2)

	switch random.IntN(12) {
	case 0:
		return d.RemoveObject(id)
	case 1:
		return d.TruncateObject(id, off)
	case 2, 3:
		return d.PunchObject(id, off, length)
	case 4:
		return d.AllocateObject(id, off, length)
	case 5:
		off += d.chunkSize()
	}
	return d.WriteObject(id, off, bytes.Repeat([]byte{byte(1 + random.IntN(255))}, int(length)))
}

// checkDuplicate closes a duplicate in dir, and compares its objects with those of d.
func checkDuplicate(t *testing.T, d *Disk, duplicate *Duplicate, dir string) {
	t.Helper()
	check(t, duplicate.Sync())
	check(t, duplicate.Close())
	copied := openDisk(t, dir)
	defer copied.Close()

	for id := range uint64(duplicatedObjects + 1) {
		for _, off := range []int64{0, d.chunkSize()} {
			want := make([]byte, duplicatedBytes)
			got := make([]byte, duplicatedBytes)
			check(t, d.ReadObject(id, off, want))
			check(t, copied.ReadObject(id, off, got))
			if !bytes.Equal(got, want) {
				t.Fatalf("object %d differs from its original after offset %d", id, off)
			}
		}
	}
	check(t, copied.ListObjects(func(id uint64) bool {
		path, whole := ObjectFile(d.dir, id)
		if _, err := os.Stat(path); err != nil && whole {
			t.Errorf("the duplicate has object %d, which was removed", id)
		}
		return true
	}))
}

func TestDuplicateOfChangingStore(t *testing.T) {
	random := seed.Rand(t)
	d := openDisk(t, t.TempDir())
	defer d.Close()

	for range 10 {
		for range 30 {
			check(t, changeAtRandom(d, random))
		}
		dir := t.TempDir()
		duplicate, err := NewDuplicate(d.dir, dir)
		check(t, err)
		d.RepeatOn(duplicate)

		// A change races with some steps. With more, few of the copied bytes would remain.
		check(t, duplicate.CopyAll(func(step func(int64) (int64, error)) error {
			var changing sync.WaitGroup
			var changeErr error
			if random.IntN(4) == 0 {
				changing.Go(func() { changeErr = changeAtRandom(d, random) })
			}
			_, err := step(16 << 10)
			changing.Wait()
			return errors.Join(err, changeErr)
		}))
		check(t, changeAtRandom(d, random))
		checkDuplicate(t, d, duplicate, dir)
	}
}

func unpaced(step func(int64) (int64, error)) error {
	_, err := step(duplicateStepBytes)
	return err
}

// The log appends to a shared file without the store, which learns of it from ShareObject.
func TestDuplicateOfSharedObject(t *testing.T) {
	d := openDisk(t, t.TempDir())
	defer d.Close()
	pack := filepath.Join(t.TempDir(), "pack")
	first, second := []byte("first"), []byte("second")
	check(t, os.WriteFile(pack, first, 0o600))
	check(t, d.ShareObject(1, 0, first, pack))

	dir := t.TempDir()
	duplicate, err := NewDuplicate(d.dir, dir)
	check(t, err)
	d.RepeatOn(duplicate)
	check(t, duplicate.CopyAll(unpaced))

	check(t, os.WriteFile(pack, slices.Concat(first, second), 0o600))
	check(t, d.ShareObject(1, int64(len(first)), second, pack))
	checkDuplicate(t, d, duplicate, dir)
}

func TestDuplicateKeepsHolesAndLength(t *testing.T) {
	const length = 1 << 30
	d := openDisk(t, t.TempDir())
	defer d.Close()
	check(t, d.WriteObject(1, length/2, []byte("data")))
	check(t, d.TruncateObject(1, length))

	dir := t.TempDir()
	duplicate, err := NewDuplicate(d.dir, dir)
	check(t, err)
	check(t, duplicate.CopyAll(unpaced))
	check(t, duplicate.Close())

	var stat unix.Stat_t
	path, _ := ObjectFile(dir, 1)
	check(t, unix.Stat(path, &stat))
	if stat.Size != length || stat.Blocks*512 > length/100 {
		t.Errorf("got %d bytes in %d blocks, want %d bytes in a few", stat.Size, stat.Blocks, length)
	}
}

func TestFailedDuplicateSparesStore(t *testing.T) {
	d := openDisk(t, t.TempDir())
	defer d.Close()
	dir := t.TempDir()
	duplicate, err := NewDuplicate(d.dir, dir)
	check(t, err)
	defer duplicate.Close()
	d.RepeatOn(duplicate)

	check(t, os.Remove(filepath.Join(dir, "objects")))
	check(t, d.WriteObject(1, 0, []byte("data")))
	_ = duplicate.awaitQueued() // Sync must report the error too
	check(t, os.Mkdir(filepath.Join(dir, "objects"), 0o700))
	if err := duplicate.Sync(); err == nil {
		t.Error("Sync of a duplicate that has missed a write: got no error")
	}
}

func TestHangingDuplicateIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		duplicate, err := NewDuplicate(t.TempDir(), t.TempDir())
		check(t, err)
		d := new(Disk)
		d.RepeatOn(duplicate)

		thaw := make(chan error)
		for range 2 {
			d.repeat(wholeObject(1), func(*objects) error { return <-thaw })
		}
		if err := duplicate.Sync(); !errors.Is(err, errDuplicateHangs) {
			t.Errorf("got %v, want %v", err, errDuplicateHangs)
		}
		close(thaw)
		check(t, duplicate.Close())
	})
}

// TestHangingDuplicateSparesClients has a target that pauses while few changes arrive, and then
// hangs while many do.
func TestHangingDuplicateSparesClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		duplicate, err := NewDuplicate(t.TempDir(), t.TempDir())
		check(t, err)
		d := new(Disk)
		d.RepeatOn(duplicate)
		duplicate.showsSyncs = true
		duplicate.writeProgress = func() uint64 { return 0 }

		began := time.Now()
		d.repeat(wholeObject(1), func(*objects) error {
			time.Sleep(20 * time.Second)
			return nil
		})
		d.repeatWrite(1, 0, []byte("data"))
		if waited := time.Since(began); waited > 0 {
			t.Errorf("two changes have waited for %v, want no wait", waited)
		}
		check(t, duplicate.Sync())

		began = time.Now()
		thaw := make(chan error)
		d.repeat(wholeObject(1), func(*objects) error { return <-thaw })
		for range 100 {
			d.repeatWrite(1, 0, make([]byte, 1<<20))
		}
		if waited := time.Since(began); waited > 1100*time.Millisecond {
			t.Errorf("the writes have waited for %v, want at most 1.1 s", waited)
		}
		if err := duplicate.Sync(); !errors.Is(err, errDuplicateStalls) {
			t.Errorf("Sync: got %v, want %v", err, errDuplicateStalls)
		}
		close(thaw)
		check(t, duplicate.Close())
	})
}

// TestSlowDuplicateIsKept has a target that is busy with a long sync while the queue is full.
func TestSlowDuplicateIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		duplicate, err := NewDuplicate(t.TempDir(), t.TempDir())
		check(t, err)
		d := new(Disk)
		d.RepeatOn(duplicate)
		duplicate.showsSyncs = true
		duplicate.writeProgress = func() uint64 { return uint64(time.Now().Unix()) }

		d.repeat(wholeObject(1), func(*objects) error {
			time.Sleep(20 * time.Second)
			return nil
		})
		for range duplicateQueueBytes/duplicateMinCost + 1 {
			d.repeat(wholeObject(1), func(*objects) error { return nil })
		}
		check(t, duplicate.Sync())
		check(t, duplicate.Close())
	})
}

func TestDuplicateOfUnmountedStore(t *testing.T) {
	d := openDisk(t, t.TempDir())
	defer d.Close()
	check(t, d.WriteObject(1, 0, []byte("data")))
	duplicate, err := NewDuplicate(d.dir, t.TempDir())
	check(t, err)
	defer duplicate.Close()

	err = duplicate.CopyAll(func(step func(int64) (int64, error)) error {
		check(t, os.Rename(d.root, d.root+".away"))
		defer func() { _ = os.Rename(d.root+".away", d.root) }()
		return unpaced(step)
	})
	if err == nil {
		t.Error("CopyAll has skipped an object without an error")
	}
}
