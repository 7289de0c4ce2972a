package bucket

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func testBucket(t *testing.T, b Bucket) {
	ctx := t.Context()
	list := func(dir string, want ...string) {
		t.Helper()
		if got, err := b.List(ctx, dir); err != nil || !slices.Equal(got, want) {
			t.Errorf("List(%q) = %q, %v; want %q", dir, got, err, want)
		}
	}
	list("")
	list("d")
	if err := errors.Join(b.Put(ctx, "top", []byte("0123456789")), b.Put(ctx, "d/b", nil), b.Put(ctx, "d/a", []byte("a"))); err != nil {
		t.Fatal(err)
	}
	list("", "d", "top")
	list("d", "a", "b")
	for _, c := range []struct {
		off, n int64
		want   string
	}{{0, 0, "0123456789"}, {0, 1, "0"}, {2, 3, "234"}, {8, 100, "89"}, {10, 5, ""}, {20, 5, ""}} {
		if got, err := b.Get(ctx, "top", c.off, c.n); err != nil || string(got) != c.want {
			t.Errorf("Get(%d, %d) = %q, %v; want %q", c.off, c.n, got, err, c.want)
		}
	}
	if err := errors.Join(b.Delete(ctx, "d/a"), b.Delete(ctx, "d/a")); err != nil {
		t.Error(err)
	}
	list("d", "b")
	if _, err := b.Get(ctx, "d/a", 0, 1); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a deleted object: %v", err)
	}
}

func TestDir(t *testing.T) { testBucket(t, Dir(t.TempDir())) }

func TestDirIsNotCreated(t *testing.T) {
	d := Dir(filepath.Join(t.TempDir(), "unmounted"))
	_, err := d.List(t.Context(), "d")
	if err == nil || d.Put(t.Context(), "d/a", nil) == nil || d.Put(t.Context(), "a", nil) == nil {
		t.Error("a missing directory was accepted")
	}
	if _, err := os.Stat(string(d)); err == nil {
		t.Error("the directory was created")
	}
}

func TestDirHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := make(chan struct{})
		call := func() error {
			_, err := abandonable(t.Context(), "d", func() (any, error) { return <-back, nil })
			return err
		}
		begin := time.Now()
		for range 2 * maxStuck {
			if call() == nil {
				t.Error("a call that hangs has succeeded")
			}
		}
		if took := time.Since(begin); took != maxStuck*requestTimeout {
			t.Errorf("the calls took %v", took)
		}
		close(back)
		synctest.Wait()
		if call() != nil {
			t.Error("a call fails after the directory is back")
		}
	})
}

func TestCredentialsAreNotQuoted(t *testing.T) {
	if _, err := S3(S3Config{URL: "s3://b", Credentials: []byte("hunter2")}); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("got %v", err)
	}
}
