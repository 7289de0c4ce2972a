//go:build integration

package diskstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/test/bubble"
	"holdfast/test/seed"
)

// smallDisk mounts an in-memory file system with the given mount options. It requires root.
func smallDisk(t *testing.T, options string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatalf("running as user %d, want root to mount a small file system", os.Getuid())
	}

	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, options); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// When Pebble fails to open, it leaves a file for the garbage collector to close.
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// TestRefused exhausts the host's inodes and space. The store must continue once space is
// available.
func TestRefused(t *testing.T) {
	for _, options := range []string{"size=256m,nr_inodes=340", "size=4m"} {
		t.Run(options, func(t *testing.T) {
			dir := smallDisk(t, options)
			ballast := filepath.Join(dir, "ballast")
			check(t, os.Mkdir(ballast, 0o700))
			for i := range 40 {
				check(t, os.WriteFile(filepath.Join(ballast, fmt.Sprint(i)), make([]byte, 50<<10), 0o600))
			}

			// The first refusal frees the ballast. Later ones have nothing to free.
			var refused atomic.Int32
			end := errors.New("closing")
			disk, err := Open(filepath.Join(dir, "store"), Options{OnFull: func(error) error {
				if refused.Add(1) > 1 {
					return end
				}
				return os.RemoveAll(ballast)
			}})
			check(t, err)
			defer disk.Close()

			id := uint64(0)
			write := func() error {
				id++
				return disk.WriteObject(id, 0, make([]byte, 20<<10))
			}
			for refused.Load() == 0 {
				check(t, write())
			}
			set := store.Op{Kind: store.OpSet, Key: []byte("key"), Value: make([]byte, 100<<10)}
			check(t, disk.Commit(&store.Batch{Ops: []store.Op{set}}))
			check(t, disk.FlushMeta(context.Background()))

			for err == nil {
				err = write()
			}
			if !errors.Is(err, end) || !IsFull(err) {
				t.Errorf("write with no more to free: got %v, want a full-disk error that wraps %q", err, end)
			}
			check(t, disk.RemoveObject(1))
		})
	}
}

// TestLastByte fills the disk except for a few inodes or pages while a store that may not wait
// flushes metadata and closes. Whichever operation fails, the process must keep running and the
// store must retain the flushed data.
func TestLastByte(t *testing.T) {
	set := func(key string) *store.Batch { // long, so that Pebble's manifest needs more pages
		return &store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: bytes.Repeat([]byte(key), 3000)}}}
	}
	for _, options := range []string{"size=64m,nr_inodes=340", "size=2m"} {
		for left := range 14 {
			t.Run(fmt.Sprint(options, ",left=", left), func(t *testing.T) {
				disk := smallDisk(t, options)
				dir := filepath.Join(disk, "store")
				others := filepath.Join(disk, "others")
				d, err := Open(dir, Options{OnFull: func(err error) error { return err }})
				check(t, err)

				check(t, os.Mkdir(others, 0o700))
				for i := 0; err == nil; i++ {
					err = os.WriteFile(filepath.Join(others, fmt.Sprint(i)), []byte{1}, 0o600)
				}
				for i := range left {
					check(t, os.Remove(filepath.Join(others, fmt.Sprint(i))))
				}

				flushed := errors.Join(d.Commit(set("a")), d.FlushMeta(t.Context()))
				closed := errors.Join(d.Commit(set("b")), d.Close())

				check(t, os.RemoveAll(others))
				d, err = Open(dir, Options{})
				check(t, err)
				defer d.Close()
				for key, outcome := range map[string]error{"a": flushed, "b": closed} {
					_, err := d.Get(set(key).Ops[0].Key)
					lost := outcome == nil && err != nil
					wrongError := outcome != nil && !IsFull(outcome)
					if lost || wrongError {
						t.Errorf(
							"%s was stored with %v and read with %v, want it readable or refused for lack of space",
							key, outcome, err)
					}
				}
			})
		}
	}
}

// TestAllocateLeavesSpace allocates more than the available space. The call must say so, and the
// disk, which also holds the log, must not fill up.
func TestAllocateLeavesSpace(t *testing.T) {
	d := openDisk(t, smallDisk(t, "size=64m"))
	for range 2 { // a range that is reserved already needs no more space
		check(t, d.AllocateObject(1, 0, 24<<20))
	}

	for _, length := range []int64{1<<63 - 1, 1 << 50, 64 << 20} {
		if err := d.AllocateObject(2, 0, length); !errors.Is(err, store.ErrNotReserved) {
			t.Errorf("reserving %d bytes: got %v, want ErrNotReserved", length, err)
		}
	}
	if free, _, err := d.Space(); err != nil || free < d.opt.KeptFree()-1<<20 {
		t.Errorf("Space: got %d free bytes, %v, want at least %d", free, err, d.opt.KeptFree()-1<<20)
	}
	check(t, d.Close())
}

// TestStarvedCompaction leaves room for flushes, but not for a compaction. Commits must go on, and
// the garbage must be freed once there is room.
func TestStarvedCompaction(t *testing.T) {
	dir := smallDisk(t, "size=40m")
	bubble.Test(t, func(t *testing.T) {
		disk, err := Open(filepath.Join(dir, "store"), Options{OnFull: func(err error) error { return err }})
		check(t, err)
		defer disk.Close()

		other := filepath.Join(dir, "other")
		noise := seed.Bytes(t, 16<<20)
		check(t, os.WriteFile(other, make([]byte, 18<<20), 0o600))
		var b store.Batch
		for i := range 256 {
			b.Set([]byte{byte(i)}, noise[i<<16:][:1<<16])
		}

		collect := func() {
			for range 20 {
				if _, err := disk.Collect(t.Context(), 0); !IsFull(err) {
					check(t, err)
				}
				time.Sleep(time.Second)
			}
		}

		for i := range 3 * stallSublevels {
			check(t, errors.Join(disk.Commit(&b), disk.FlushMeta(t.Context())))
			b.Reset()
			for k := i; k < 256; k += 64 {
				b.Delete([]byte{byte(k)})
			}
		}

		collect()
		check(t, os.Remove(other))
		collect()

		if free, total, err := disk.Space(); err != nil || total-free > 8<<20 {
			t.Errorf("7 MiB of records take %d MiB (error: %v), want at most 8", (total-free)>>20, err)
		}
	})
}
