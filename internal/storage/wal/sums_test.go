package wal

import (
	"errors"
	"testing"

	"holdfast/internal/storage/vfs"
)

// TestSums checks that data damaged after its checksum was computed is not read as valid.
func TestSums(t *testing.T) {
	opts := testOptions(newRand(1))
	opts.CacheBytes = -1
	l, err := Open(vfs.OS(), t.TempDir(), opts)
	must(t, err)
	defer l.Close()

	b := Batch{Entries: span(1, 3, 1, 100)}
	b.Sums.Compute(b.Entries[0].Data)
	b.Sums.Compute(b.Entries[2].Data)
	b.Entries[2].Data[5]++
	must(t, l.Append(b))

	_, err = l.Entries(1, 3, 1<<20)
	must(t, err)
	var damage *CorruptError
	if _, err := l.Entries(3, 4, 1<<20); !errors.As(err, &damage) {
		t.Errorf("read of the damaged entry: got %v, want a CorruptError", err)
	}
}
