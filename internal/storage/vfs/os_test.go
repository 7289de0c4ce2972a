package vfs

import (
	"bytes"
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
