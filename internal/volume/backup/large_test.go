//go:build !race

package backup

import (
	"errors"
	"io"
	"os"
	"testing"

	"holdfast/internal/storage/store"
)

func TestSlowConsumer(t *testing.T) {
	dir := t.TempDir() + "/spool" // does not exist yet
	m := newMember(t, store.NewMem(), 5)
	m.advance(600)
	// Use more than 256 KiB of files, so that the consumer receives data while objects are being
	// read.
	slow := &slowConsumer{m: m, n: 500} // more than the spool keeps in memory
	s, err := Write(t.Context(), m.v, slow, Options{SpoolDir: dir})
	if err != nil {
		t.Fatal(err)
	}
	if s.Index < 700 {
		t.Errorf("the backup at %d was hardly overtaken", s.Index)
	}
	if s.Bytes != int64(slow.taken.Len()) {
		t.Errorf("%d bytes of %d", slow.taken.Len(), s.Bytes)
	}
	if got := restoredDigests(t, slow.taken.Bytes()); got[0] != m.digests(s.Index)[0] {
		t.Error("it restores something else")
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("spools are left: %v, %v", left, err)
	}
	if _, err := Write(t.Context(), m.v, &slowConsumer{m: m, n: 500}, Options{SpoolDir: dir, SpoolBytes: 1}); !errors.Is(err, ErrTooSlow) {
		t.Errorf("a spool that is too small: %v", err)
	}
	if _, err := Write(t.Context(), m.v, io.Discard, Options{SpoolDir: dir}); err != nil {
		t.Errorf("a backup after one that failed: %v", err)
	}
}
