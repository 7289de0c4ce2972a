package vfs

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestSkip(t *testing.T) {
	bufs := [][]byte{[]byte("ab"), nil, []byte("cde"), []byte("f")}
	for n, want := range []string{"abcdef", "bcdef", "cdef", "def", "ef", "f"} {
		if got := string(bytes.Join(skip(bufs, int64(n)), nil)); got != want {
			t.Errorf("skip %d: %q, want %q", n, got, want)
		}
	}
}

func TestCreateFollowsNoLink(t *testing.T) {
	dir := t.TempDir()
	link := filepath.Join(dir, "link")
	if err := os.Symlink(filepath.Join(dir, "target"), link); err != nil {
		t.Fatal(err)
	}
	if _, err := OS().Create(link); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("Create: got %v, want ELOOP", err)
	}
}
