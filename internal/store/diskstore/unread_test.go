package diskstore

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestUnreadObjectsStayOutOfThePageCache(t *testing.T) {
	dir := t.TempDir()
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil || fs.Type != unix.EXT4_SUPER_MAGIC && fs.Type != unix.XFS_SUPER_MAGIC {
		t.Skip("needs a temporary folder on ext4 or XFS")
	}
	unread := false
	d, err := Open(dir, Options{Unread: func() bool { return unread }})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	data, got := make([]byte, 1<<20), make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	const off = 100
	for id := range uint64(2) {
		unread = id == 1
		if err := d.WriteObject(id, off, data); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(d.base(id))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		var pages unix.Cachestat_t
		if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &pages, 0); err != nil {
			t.Logf("the kernel does not say what it has cached: %v", err)
		} else if unread != (pages.Cache <= 2) {
			t.Errorf("unread: %v, and %d pages are cached", unread, pages.Cache)
		}
		if err := d.ReadObject(id, off, got); err != nil || !bytes.Equal(got, data) {
			t.Errorf("unread: %v, and something else is read: %v", unread, err)
		}
	}
}
