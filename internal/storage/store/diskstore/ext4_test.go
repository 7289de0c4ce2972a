//go:build integration

package diskstore

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs/vfstest"
)

// TestReservedIsFreed checks that punching or truncating a reserved range frees its space.
func TestReservedIsFreed(t *testing.T) {
	const size = 8 << 20
	for _, tt := range []struct {
		name string
		free func(d *Disk) error
		left int64
	}{
		{"half is punched", func(d *Disk) error { return d.PunchObject(1, 0, size/2) }, size / 2},
		{"all is punched", func(d *Disk) error { return d.PunchObject(1, 0, size) }, 0},
		{"half is cut off", func(d *Disk) error { return d.TruncateObject(1, size/2) }, size / 2},
		{"almost all is cut off", func(d *Disk) error { return d.TruncateObject(1, 1) }, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d := openDisk(t, vfstest.Ext4(t))
			taken := func() int64 {
				var st unix.Stat_t
				check(t, unix.Stat(d.objects.path(fileKey{id: 1}), &st))
				return st.Blocks * 512
			}

			check(t, d.AllocateObject(1, 0, size))
			if taken() < size {
				t.Fatalf("the file system reserved %d bytes, want at least %d", taken(), size)
			}

			check(t, tt.free(d))
			if got := taken(); got < tt.left || got > tt.left+64<<10 {
				t.Errorf("%d bytes are taken, want %d", got, tt.left)
			}
			check(t, d.Close())
		})
	}
}

// TestChunksStay moves a store that holds an object to a host with a lower file size limit.
func TestChunksStay(t *testing.T) {
	for _, off := range []int64{4 << 30, 9 << 30, chunkBytes} {
		dir := vfstest.Ext4(t)
		d, err := Open(dir, Options{})
		check(t, err)
		if d.offsetBits != chunkBits {
			t.Fatalf("got chunks of %d bits, want %d: the test needs files of 8 TiB", d.offsetBits, chunkBits)
		}
		check(t, d.WriteObject(1, off, []byte("x")))
		check(t, d.Close())

		lift := limitFiles(t)
		d, err = Open(dir, Options{})
		check(t, err)
		got := []byte{0}
		if err := d.ReadObject(1, off, got); err != nil || got[0] != 'x' {
			t.Errorf("read at %d: got %q, %v, want \"x\"", off, got, err)
		}
		check(t, d.Close())

		lift()
		if _, err := os.Stat(filepath.Join(dir, chunksFile)); err == nil {
			t.Errorf("at %d: the file %s exists, want the chunk size to stay the default", off, chunksFile)
		}
	}
}

// TestLinkedObject links a large external file as an object and then deletes the object. The file
// must stay intact.
func TestLinkedObject(t *testing.T) {
	dir := vfstest.Ext4(t)
	name := filepath.Join(dir, "theirs")
	const size = trashStepBytes + 1<<20
	f, err := os.Create(name)
	check(t, err)
	_, err = f.WriteString("hello")
	check(t, err)
	if err := unix.Fallocate(int(f.Fd()), 0, 0, size); err != nil {
		t.Fatalf("cannot reserve %d bytes here: %v", size, err)
	}
	check(t, f.Close())

	d := openDisk(t, filepath.Join(dir, "store"))
	if _, err := d.LinkObject(7, name); err != nil {
		t.Fatal(err)
	}
	if _, err := d.LinkObject(7, name); err == nil {
		t.Error("LinkObject replaced an existing object, want an error")
	}

	buf := make([]byte, 5)
	check(t, d.ReadObject(7, 0, buf))
	if string(buf) != "hello" {
		t.Errorf("the object holds %q, want \"hello\"", buf)
	}

	check(t, d.RemoveObject(7))
	// The trash is emptied in the background.
	for {
		left, err := os.ReadDir(filepath.Join(dir, "store", "trash"))
		check(t, err)
		if len(left) == 0 {
			break
		}
	}
	check(t, d.Close())

	if info, err := os.Stat(name); err != nil || info.Size() != size {
		t.Errorf("Stat of the external file: got %v, %v, want a size of %d", info, err, size)
	}
}

// TestLargeWritesStartWriteback checks that large writes do not wait for a checkpoint, and stay in
// the page cache only if they may be read.
func TestLargeWritesStartWriteback(t *testing.T) {
	data := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	for _, tt := range []struct {
		name   string
		caches bool
		at     []int64 // the test checks the pages of the first write
		cached bool
	}{
		{"leader", true, []int64{0, trailBytes + 2<<20}, true},
		{"follower, at first", false, []int64{0}, true},
		{"follower", false, []int64{0, trailBytes + 2<<20}, false},
		{"follower, not whole pages", false, []int64{100, trailBytes + 2<<20 + 100}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d, err := Open(vfstest.Ext4(t), Options{ExpectsReads: func() bool { return tt.caches }})
			if err != nil {
				t.Fatal(err)
			}
			defer d.Close()

			const id = 1
			var pages uint64
			for _, at := range tt.at {
				if err := d.WriteObject(id, at, data); err != nil {
					t.Fatal(err)
				}
				pages = cleanPages(t, d.base(id), len(data))
			}
			if tt.cached != (pages > 0) {
				t.Errorf("%d pages of the first write are in the page cache, want cached = %t", pages, tt.cached)
			}

			got := make([]byte, len(data))
			if err := d.ReadObject(id, tt.at[0], got); err != nil || !bytes.Equal(got, data) {
				t.Errorf("ReadObject did not return the written data (error: %v)", err)
			}
		})
	}
}

// cleanPages waits, without forcing writeback, until the start of a file is on disk, and returns
// how many of its pages are cached.
func cleanPages(t *testing.T, path string, length int) uint64 {
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	if err := unix.SyncFileRange(int(file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WAIT_BEFORE); err != nil {
		t.Fatal(err)
	}

	var pages unix.Cachestat_t
	err = unix.Cachestat(uint(file.Fd()), &unix.CachestatRange{Len: uint64(length)}, &pages, 0)
	if err != nil {
		// Before Linux 6.5, only a read tells whether a page is cached.
		n, _ := unix.Preadv2(int(file.Fd()), [][]byte{make([]byte, 1)}, int64(length/2), unix.RWF_NOWAIT)
		return uint64(max(n, 0))
	}

	if pages.Dirty > 0 {
		t.Errorf("%d dirty pages wait for a checkpoint, want none", pages.Dirty)
	}
	return pages.Cache
}
