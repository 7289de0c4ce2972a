package diskstore

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// TestNoDescriptors writes to an unopened object while the process is out of descriptors. Idle
// files must be closed to free one.
func TestNoDescriptors(t *testing.T) {
	d := openDisk(t, t.TempDir())
	if err := d.WriteObject(1, 0, []byte("idle")); err != nil {
		t.Fatal(err)
	}

	var before unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}

	// A new file gets the lowest free descriptor, so a limit at that number leaves none.
	f, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	none := before
	none.Cur = uint64(f.Fd())
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}

	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &none); err != nil {
		t.Fatal(err)
	}
	err = d.WriteObject(2, 0, []byte("another"))
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}

	if err != nil {
		t.Errorf("write without descriptors: got %v, want success", err)
	}
}
