package diskstore

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// TestLargeWritesSetOutAtOnce: they do not wait for a checkpoint, and stay in the page cache only
// where somebody may read them.
func TestLargeWritesSetOutAtOnce(t *testing.T) {
	data := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	for name, unread := range map[string]bool{"leader": false, "follower": true} {
		t.Run(name, func(t *testing.T) {
			d, err := Open(t.TempDir(), Options{Unread: func() bool { return unread }})
			if err != nil {
				t.Fatal(err)
			}
			defer d.Close()
			const id, off = 1, 100
			var pages uint64
			for _, at := range []int64{off, trailBytes + 2<<20} {
				if err := d.WriteObject(id, at, data); err != nil {
					t.Fatal(err)
				}
				pages = cleanPages(t, d.base(id), len(data))
			}
			if unread != (pages == 0) {
				t.Errorf("%d pages of the first write are in the page cache", pages)
			}
			got := make([]byte, len(data))
			if err := d.ReadObject(id, off, got); err != nil || !bytes.Equal(got, data) {
				t.Errorf("something else is read: %v", err)
			}
		})
	}
}

// cleanPages waits until the disk has the beginning of a file, without asking for that, and returns
// how many of its pages are cached.
func cleanPages(t *testing.T, path string, length int) uint64 {
	var fs unix.Statfs_t
	if err := unix.Statfs(path, &fs); err != nil || fs.Type != unix.EXT4_SUPER_MAGIC && fs.Type != unix.XFS_SUPER_MAGIC {
		t.Skip("needs a temporary folder on ext4 or XFS")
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
