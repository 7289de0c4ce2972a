package repository

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"holdfast/internal/backup/bucket"
)

// flawed is storage with one flaw.
type flawed struct {
	bucket.Bucket
	flaw string
}

var errFlaw = errors.New("not implemented")

func (f flawed) Put(ctx context.Context, name string, data []byte) error {
	switch {
	case f.flaw == "refuses empty objects" && len(data) == 0:
		return errFlaw
	case f.flaw == "refuses subdirectories" && strings.Contains(name, "/"):
		return errFlaw
	case f.flaw == "truncates packs" && strings.Contains(name, packsDir):
		data = data[:len(data)-1]
	}
	return f.Bucket.Put(ctx, name, data)
}

func (f flawed) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	if f.flaw == "ignores ranges" {
		return f.Bucket.Get(ctx, name, 0, 0)
	}
	return f.Bucket.Get(ctx, name, off, length)
}

func (f flawed) List(ctx context.Context, dir string) ([]string, error) {
	if f.flaw == "lists nothing" || (f.flaw == "lists only the top" && dir != "") {
		return nil, nil
	}
	return f.Bucket.List(ctx, dir)
}

func (f flawed) Delete(ctx context.Context, name string) error {
	if f.flaw == "cannot delete" {
		return errFlaw
	}
	return f.Bucket.Delete(ctx, name)
}

func (f flawed) lock(ctx context.Context, name string, _ time.Time) error {
	if _, err := f.Bucket.Get(ctx, name, 0, 0); err != nil || f.flaw != "cannot lock" {
		return err
	}
	return errFlaw
}

func TestRehearsalFindsFlaws(t *testing.T) {
	for _, flaw := range []string{
		"", "refuses empty objects", "refuses subdirectories", "truncates packs", "ignores ranges", "lists nothing",
		"lists only the top", "cannot delete", "cannot lock",
	} {
		dir := bucket.Dir(t.TempDir())
		storage := flawed{Bucket: dir, flaw: flaw}
		err := Rehearse(t.Context(), storage, []byte(strings.Repeat("k", 32)), storage.lock, time.Now())
		if (err == nil) != (flaw == "") {
			t.Errorf("storage with the flaw %q: got %v, want an error only if it has one", flaw, err)
		}

		if left, _ := os.ReadDir(string(dir)); len(left) > 0 && flaw != "cannot delete" {
			t.Errorf("storage with the flaw %q: the rehearsal has left %v", flaw, left)
		}
		if _, err := Open(t.Context(), dir, nil); !errors.Is(err, ErrNone) {
			t.Errorf("Open after the flaw %q: got %v, want ErrNone", flaw, err)
		}
	}
}
