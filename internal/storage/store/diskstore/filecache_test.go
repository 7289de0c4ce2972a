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

func BenchmarkObjects(b *testing.B) {
	const files = 2000 // more than stay open
	disk := openWith(b, Options{})
	block := make([]byte, 4096)
	for id := range uint64(files) {
		check(b, disk.WriteObject(id, 0, block))
	}

	for _, bench := range []struct {
		name string
		do   func(i uint64) error
	}{
		{"read-open", func(i uint64) error { return disk.ReadObject(i%500, 0, block) }},
		{"read-closed", func(i uint64) error { return disk.ReadObject(i%files, 0, block) }},
		{"overwrite", func(i uint64) error { return disk.WriteObject(0, int64(i%files)*4096, block) }},
		{"create", func(i uint64) error { return disk.WriteObject(files+i, 0, block) }},
	} {
		b.Run(bench.name, func(b *testing.B) {
			for i := uint64(0); b.Loop(); i++ {
				if err := bench.do(i); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
