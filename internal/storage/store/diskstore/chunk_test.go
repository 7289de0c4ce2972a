package diskstore

import (
	"bytes"
	"testing"

	"golang.org/x/sys/unix"
)

// limitFiles limits the size of this process's files to 8 GiB.
func limitFiles(t *testing.T) (lift func()) {
	t.Helper()
	var was unix.Rlimit
	check(t, unix.Getrlimit(unix.RLIMIT_FSIZE, &was))
	check(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: 8 << 30, Max: was.Max}))

	lift = func() { check(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &was)) }
	t.Cleanup(lift)
	return lift
}

// TestLargestFile writes beyond the host's maximum file size. On failure, a signal kills the test.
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

	// The limit is raised, but the chunk size stays the same.
	lift()
	if d, err = Open(dir, Options{}); err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	got := make([]byte, 6)
	for _, off := range offsets {
		if err := d.ReadObject(1, off, got); err != nil || !bytes.Equal(got, []byte("across")) {
			t.Errorf("read at %d: got %q, %v, want \"across\"", off, got, err)
		}
	}
}
