package datadir

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestDir moves a volume's directory to Kept and to the trash.
func TestDir(t *testing.T) {
	d := &Dir{Path: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	if dir, _, err := d.FindVolume(1); dir != "" || err != nil {
		t.Errorf("in an empty directory there is %q, %v", dir, err)
	}
	for _, name := range []string{"a-1", "b-11", "c-c-1111"} {
		if err := os.MkdirAll(d.Join(Volumes, name, "store"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	dir, name, err := d.FindVolume(1111)
	if err != nil || name != "c-c" || dir != d.Volume("c-c", 1111) {
		t.Errorf("volume 1111 is %q in %s, %v", name, dir, err)
	}
	now := time.Date(2030, 2, 3, 4, 5, 6, 0, time.UTC)
	kept, err := d.Keep(dir, now)
	if err != nil || filepath.Base(kept) != "c-c-1111.20300203-040506" {
		t.Fatalf("kept as %s, %v", kept, err)
	}
	if err := d.MoveInto(kept, dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(kept, 0o700); err != nil {
		t.Fatal(err)
	}
	if again, err := d.Keep(dir, now); err != nil || again == kept || !strings.HasPrefix(again, kept) {
		t.Errorf("a second one of the same second is kept as %s, %v", again, err)
	}
	other := d.Volume("b", 11)
	if released, err := d.Release(other); released || err != nil {
		t.Errorf("released without being asked to: %v", err)
	}
	if err := os.WriteFile(filepath.Join(other, ReleaseMark), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if released, err := d.Release(other); !released || err != nil {
		t.Errorf("not released: %v", err)
	}
	if err := d.ToTrash(d.Volume("a", 1), "a"); err != nil {
		t.Fatal(err)
	}
	if err := d.EmptyTrash(t.Context(), func(f func()) { f() }); err != nil {
		t.Fatal(err)
	}
	for directory, want := range map[string]int{Trash: 0, Volumes: 0, Kept: 2, Released: 1} {
		if left, err := os.ReadDir(d.Join(directory)); err != nil || len(left) != want {
			t.Errorf("%s has %d directories, want %d: %v", directory, len(left), want, err)
		}
	}
}

// TestLock checks that only one process at a time can hold the lock.
func TestLock(t *testing.T) {
	d := &Dir{Path: t.TempDir()}
	unlock, err := d.Lock()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Lock(); err == nil {
		t.Error("a second one has the lock, too")
	}
	unlock()
	if unlock, err = d.Lock(); err != nil {
		t.Fatal(err)
	}
	unlock()
}
