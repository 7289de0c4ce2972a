package diskstore

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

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
			d, err := Open(t.TempDir(), Options{Caches: func() bool { return tt.caches }})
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
				t.Errorf("%d pages of the first write are in the page cache", pages)
			}
			got := make([]byte, len(data))
			if err := d.ReadObject(id, tt.at[0], got); err != nil || !bytes.Equal(got, data) {
				t.Errorf("something else is read: %v", err)
			}
		})
	}
}

// cleanPages waits, without forcing writeback, until the start of a file is on disk, and returns
// how many of its pages are cached.
func cleanPages(t *testing.T, path string, length int) uint64 {
	var fs unix.Statfs_t
	if err := unix.Statfs(path, &fs); err != nil || fs.Type != unix.EXT4_SUPER_MAGIC && fs.Type != unix.XFS_SUPER_MAGIC {
		t.Skip("needs a temporary directory on ext4 or XFS")
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WAIT_BEFORE); err != nil {
		t.Fatal(err)
	}
	var pages unix.Cachestat_t
	if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{Len: uint64(length)}, &pages, 0); err != nil {
		t.Skipf("the kernel does not say what it has cached: %v", err)
	}
	if pages.Dirty > 0 {
		t.Errorf("%d pages wait for a checkpoint", pages.Dirty)
	}
	return pages.Cache
}
