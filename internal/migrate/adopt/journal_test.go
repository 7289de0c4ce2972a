package adopt

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"holdfast/internal/storage/datadir"
)

// TestJournalNeedsNoSpace checks that later records reuse the files of the first one.
func TestJournalNeedsNoSpace(t *testing.T) {
	data := t.TempDir()
	write := func(record string) (sizes map[uint64]int64) {
		t.Helper()
		journal, err := OpenJournal(data)
		if err != nil {
			t.Fatal(err)
		}
		defer journal.Close()

		var got string
		if err := journal.Write(record); err != nil {
			t.Fatal(err)
		}
		if err := journal.Read(&got); err != nil || got != record {
			t.Fatalf("read %d bytes, %v; want %d", len(got), err, len(record))
		}

		sizes = map[uint64]int64{}
		paths, _ := filepath.Glob(filepath.Join(data, datadir.Adopted, switchDir, "*"))
		for _, path := range paths {
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			sizes[info.Sys().(*syscall.Stat_t).Ino] = info.Size()
		}
		return sizes
	}

	first := write("first")
	for _, size := range []int{recordBytes / 2, 1, 2} {
		if got := write(strings.Repeat("x", size)); !maps.Equal(got, first) {
			t.Errorf("after a record of %d bytes: got the sizes by inode %v, want %v", size, got, first)
		}
	}

	// A longer record leaves nothing behind that would spoil the next ones.
	for _, size := range []int{2 * recordBytes, 1, 2} {
		write(strings.Repeat("x", size))
	}
}
