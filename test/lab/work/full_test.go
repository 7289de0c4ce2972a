//go:build integration

package work

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

// TestFsxFull runs on a file system that is too small. fsx must distinguish out-of-space errors
// from corruption and continue after them.
func TestFsxFull(t *testing.T) {
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=96k"); err != nil {
		t.Fatalf("cannot mount a small file system: %v", err)
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }()

	x := localFsx(t, dir, 5)
	full := 0
	for range 1000 {
		if err := x.step(); errors.Is(err, unix.ENOSPC) {
			full++
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if full == 0 {
		t.Error("no step failed with ENOSPC, want at least one")
	}

	if err := x.truncate(0); err != nil {
		t.Fatal(err)
	}
	if err := x.verify(); err != nil {
		t.Error(err)
	}
}
