package diskstore

import (
	"errors"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// TestWaitsForDescriptors runs operations while the process can open nothing. Each must wait, and
// succeed when descriptors are available again.
func TestWaitsForDescriptors(t *testing.T) {
	dir := t.TempDir()
	d := openDisk(t, dir)
	var b store.Batch
	b.Set([]byte("key"), []byte("value"))
	if err := errors.Join(d.WriteObject(1, 0, []byte("data")), d.Commit(&b)); err != nil {
		t.Fatal(err)
	}

	var normal unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &normal); err != nil {
		t.Fatal(err)
	}

	for name, op := range map[string]func() error{
		"write":    func() error { return d.WriteObject(2, 0, []byte("data")) },
		"read":     func() error { return d.ReadObject(3, 0, make([]byte, 4)) },
		"truncate": func() error { return d.TruncateObject(1, 2) },
		"list":     func() error { return d.ListObjects(func(uint64) bool { return true }) },
		"sync":     func() error { return d.SyncObjects(t.Context()) },
		"flush":    func() error { return d.FlushMeta(t.Context()) },
		"vfs":      func() error { return vfs.WriteFile(vfs.OS(), dir+"/file", nil) },
	} {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: normal.Max}); err != nil {
			t.Fatal(err)
		}

		done := make(chan error, 1)
		go func() { done <- op() }()
		for !vfs.Awaiting() && len(done) == 0 {
			time.Sleep(time.Millisecond)
		}

		restoreErr := unix.Setrlimit(unix.RLIMIT_NOFILE, &normal)
		opErr := <-done
		if err := errors.Join(restoreErr, opErr); err != nil {
			t.Errorf("%s: got %v, want success once descriptors are available", name, err)
		}
	}
}

func TestExhaustionIsNotDamage(t *testing.T) {
	for errno, damage := range map[error]bool{
		unix.EMFILE: false,
		unix.ENFILE: false,
		unix.ENOMEM: false,
		unix.EIO:    true,
	} {
		if got := errors.Is(store.Unreadable("read", errno), store.ErrUnreadable); got != damage {
			t.Errorf("%v counts as damage: got %t, want %t", errno, got, damage)
		}
	}
}
