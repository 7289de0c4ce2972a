package diskstore

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// limitFiles makes 8 GiB the largest file that this process can make.
func limitFiles(t *testing.T) (lift func()) {
	t.Helper()
	var was unix.Rlimit
	check(t, unix.Getrlimit(unix.RLIMIT_FSIZE, &was))
	check(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: 8 << 30, Max: was.Max}))
	lift = func() { check(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &was)) }
	t.Cleanup(lift)
	return lift
}

// TestLargestFile has clients write beyond the largest file of the host. It goes wrong by a signal
// that ends the test.
func TestLargestFile(t *testing.T) {
	dir := t.TempDir()
	offsets := []int64{0, 8<<30 - 3, 100 << 40, 1<<63 - 10}
	lift := limitFiles(t)
	d, err := Open(dir, Options{})
	check(t, err)
	for _, off := range offsets {
		check(t, d.WriteObject(1, off, []byte("across")))
		check(t, d.AllocateObject(1, off, 6))
	}
	check(t, d.TruncateObject(2, 1<<62))
	check(t, d.Close())
	lift() // the disk is enlarged: the chunks stay as they are
	if d, err = Open(dir, Options{}); err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	got := make([]byte, 6)
	for _, off := range offsets {
		if err := d.ReadObject(1, off, got); err != nil || !bytes.Equal(got, []byte("across")) {
			t.Errorf("at %d: %q, %v", off, got, err)
		}
	}
}

// TestChunksStay has a store come to a host with smaller files, where an object is larger already.
func TestChunksStay(t *testing.T) {
	for _, tt := range []struct {
		off  int64
		file bool // it has chunks of another size from then on
	}{{4 << 30, true}, {9 << 30, false}, {chunkBytes, false}} {
		dir := t.TempDir()
		d, err := Open(dir, Options{})
		check(t, err)
		if d.bits != chunkBits {
			t.Skip("this folder's file system ends before 8 TiB itself")
		}
		check(t, d.WriteObject(1, tt.off, []byte("x")))
		check(t, d.Close())
		lift := limitFiles(t)
		d, err = Open(dir, Options{})
		check(t, err)
		got := []byte{0}
		if err := d.ReadObject(1, tt.off, got); err != nil || got[0] != 'x' {
			t.Errorf("at %d: %q, %v", tt.off, got, err)
		}
		check(t, d.Close())
		lift()
		if _, err := os.Stat(filepath.Join(dir, chunksFile)); (err == nil) != tt.file {
			t.Errorf("at %d: the size of chunks is written down: %v, want %v", tt.off, err, tt.file)
		}
	}
}
