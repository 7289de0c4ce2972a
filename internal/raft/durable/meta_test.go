package durable

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/storage/vfs"

	"holdfast/internal/storage/vfs/simdisk"
)

// TestMetaOnFullDisk saves repeatedly on a full disk. That must work, because the log cannot be
// truncated until the Meta is saved.
func TestMetaOnFullDisk(t *testing.T) {
	disk := simdisk.New(1)
	f := MetaFile{FS: disk, Name: "/replica.json"}
	save := func(n uint64) {
		t.Helper()
		if err := f.Save(&Meta{Conf: ConfState{Voters: []uint64{n}}}); err != nil {
			t.Fatal(err)
		}
	}

	save(1)
	disk.SetFree(0)
	for n := range uint64(5) {
		save(n + 2)
	}

	if m, err := f.Load(); err != nil || m.Conf.Voters[0] != 6 {
		t.Errorf("read back: %+v, %v; want the voter 6", m, err)
	}
}

func TestMetaFile(t *testing.T) {
	file := MetaFile{FS: vfs.OS(), Name: filepath.Join(t.TempDir(), "replica.json")}
	if m, err := file.Load(); m != nil || err != nil {
		t.Fatalf("a file that is not there loads as %v, %v; want nil, nil", m, err)
	}

	want := &Meta{
		Recover:    3,
		Conf:       ConfState{Voters: []uint64{1, 2}, AutoLeave: true},
		ConfIndex:  9,
		Installing: &SnapshotMeta{Index: 5, Term: 2, Conf: ConfState{Voters: []uint64{7}}},
	}
	if err := file.Save(want); err != nil {
		t.Fatal(err)
	}
	got, err := file.Load()
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("the loaded Meta differs (-want +got):\n%s", d)
	}

	for _, bad := range []string{"", "{", `{"version":2,"conf":{"voters":[1]}}`, `{"version":1}`} {
		if err := os.WriteFile(file.Name, []byte(bad), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := file.Load(); !errors.Is(err, errBadMeta) {
			t.Errorf("%q loads with %v, want errBadMeta", bad, err)
		}
	}
}
