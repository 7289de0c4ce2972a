package datadir

import (
	"cmp"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestDir moves a volume's directory to Kept and to the trash.
func TestDir(t *testing.T) {
	data := &Dir{Path: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	if dir, _, err := data.FindVolume(1); dir != "" || err != nil {
		t.Errorf("FindVolume in an empty directory: got %q, %v, want no volume and no error", dir, err)
	}

	for _, name := range []string{"a-1", "b-11", "c-c-1111"} {
		if err := os.MkdirAll(data.Join(Volumes, name, "store"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	dir, name, err := data.FindVolume(1111)
	if err != nil || name != "c-c" || dir != data.Volume("c-c", 1111) {
		t.Errorf("FindVolume(1111): got %q in %s, %v, want c-c in %s", name, dir, err, data.Volume("c-c", 1111))
	}

	now := time.Date(2030, 2, 3, 4, 5, 6, 0, time.UTC)
	kept, err := data.MoveToKept(dir, now)
	if err != nil || filepath.Base(kept) != "c-c-1111.20300203-040506" {
		t.Fatalf("MoveToKept: got %s, %v, want the name c-c-1111.20300203-040506", kept, err)
	}

	// The volume is kept again in the same second, when its name in Kept is taken.
	if err := data.MoveInto(kept, dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(kept, 0o700); err != nil {
		t.Fatal(err)
	}
	if again, err := data.MoveToKept(dir, now); err != nil || again == kept || !strings.HasPrefix(again, kept) {
		t.Errorf("second MoveToKept: got %s, %v, want %s with a suffix", again, err, kept)
	}

	other := data.Volume("b", 11)
	if released, err := data.ReleaseIfMarked(other); released || err != nil {
		t.Errorf("ReleaseIfMarked without the mark: got %t, %v, want false", released, err)
	}

	if err := os.WriteFile(filepath.Join(other, ReleaseMark), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if released, err := data.ReleaseIfMarked(other); !released || err != nil {
		t.Errorf("ReleaseIfMarked with the mark: got %t, %v, want true", released, err)
	}

	if err := data.ToTrash(data.Volume("a", 1), "a"); err != nil {
		t.Fatal(err)
	}
	if err := data.EmptyTrash(t.Context(), func(f func()) { f() }); err != nil {
		t.Fatal(err)
	}
	for directory, want := range map[string]int{Trash: 0, Volumes: 0, Kept: 2, Released: 1} {
		if left, err := os.ReadDir(data.Join(directory)); err != nil || len(left) != want {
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
		t.Error("Lock succeeded while the lock was held, want an error")
	}

	unlock()
	if unlock, err = d.Lock(); err != nil {
		t.Fatal(err)
	}
	unlock()
}

// TestClaimInAnotherRole claims a disk twice. The empty name stands for a directory of fast parts.
func TestClaimInAnotherRole(t *testing.T) {
	for _, tt := range []struct {
		first, second, secondOwner string
		accepted                   bool
	}{
		{first: "", second: "ssd", secondOwner: "c/11", accepted: true},
		{first: "ssd", second: "", secondOwner: "c/11", accepted: true},
		{first: "ssd", second: "hdd", secondOwner: "c/11"},
		{first: "", second: "ssd", secondOwner: "c/1"},
		{first: "ssd", second: "", secondOwner: "c/1"},
	} {
		data := &Dir{Path: t.TempDir()}
		disk := &Dir{Path: t.TempDir()}
		claim := func(owner, name string) (string, error) {
			return disk.Claim(Claim{Data: data, Owner: owner, Name: cmp.Or(name, disk.Path), Intent: Start})
		}

		if _, err := claim("c/11", tt.first); err != nil {
			t.Fatal(err)
		}
		if _, err := claim(tt.secondOwner, tt.second); (err == nil) != tt.accepted {
			t.Errorf("got %v, want %+v", err, tt)
		}
	}
}
