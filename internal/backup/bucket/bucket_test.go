package bucket

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/storage/vfs"
)

// testBucket checks what every Bucket must do. The bucket must be empty.
func testBucket(t *testing.T, store Bucket) {
	ctx := t.Context()
	list := func(dir string, want ...string) {
		t.Helper()
		if got, err := store.List(ctx, dir); err != nil || !slices.Equal(got, want) {
			t.Errorf("List(%q) = %q, %v; want %q", dir, got, err, want)
		}
	}

	list("")
	list("d")

	err := errors.Join(
		store.Put(ctx, "top", []byte("0123456789")),
		store.Put(ctx, "d/b", nil),
		store.Put(ctx, "d/a", []byte("a")),
	)
	if err != nil {
		t.Fatal(err)
	}
	list("", "d", "top")
	list("d", "a", "b")

	for _, c := range []struct {
		off, n int64
		want   string
	}{{0, 0, "0123456789"}, {0, 1, "0"}, {2, 3, "234"}, {8, 100, "89"}, {10, 5, ""}, {20, 5, ""}} {
		if got, err := store.Get(ctx, "top", c.off, c.n); err != nil || string(got) != c.want {
			t.Errorf("Get(%d, %d) = %q, %v; want %q", c.off, c.n, got, err, c.want)
		}
	}

	if err := errors.Join(store.Delete(ctx, "d/a"), store.Delete(ctx, "d/a")); err != nil {
		t.Error(err)
	}
	list("d", "b")
	if _, err := store.Get(ctx, "d/a", 0, 1); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Get of a deleted object: got %v, want ErrNotExist", err)
	}
}

func TestDir(t *testing.T) { testBucket(t, Dir(t.TempDir())) }

func TestDirIsNotCreated(t *testing.T) {
	d := Dir(filepath.Join(t.TempDir(), "unmounted"))
	_, listErr := d.List(t.Context(), "d")
	nestedErr := d.Put(t.Context(), "d/a", nil)
	topErr := d.Put(t.Context(), "a", nil)
	if listErr == nil || nestedErr == nil || topErr == nil {
		t.Errorf("List and two Puts in a missing directory: got %v, %v, %v, want errors", listErr, nestedErr, topErr)
	}
	if _, err := os.Stat(string(d)); err == nil {
		t.Error("the directory was created, want it to stay missing")
	}
}

// unsyncable fails to sync directories.
type unsyncable struct{ vfs.FS }

func (unsyncable) SyncDir(string) error { return syscall.EIO }

func TestDirIsSyncedOnRetry(t *testing.T) {
	d := Dir(t.TempDir())
	for attempt := range 2 {
		if err := d.mkdir(unsyncable{}, d.path("d")); !errors.Is(err, syscall.EIO) {
			t.Errorf("attempt %d: got %v, want the error of the sync", attempt, err)
		}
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
			t.Errorf("the calls took %v, want %v", took, maxStuck*requestTimeout)
		}

		close(back)
		synctest.Wait()
		if err := call(); err != nil {
			t.Errorf("a call after the directory is back: got %v, want success", err)
		}
	})
}

func TestCredentialsAreNotQuoted(t *testing.T) {
	_, err := S3(S3Config{URL: "s3://b", Credentials: []byte("hunter2")})
	if err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("invalid credentials: got %v, want an error that does not quote them", err)
	}
}
