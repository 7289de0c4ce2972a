package replica

import (
	"testing"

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
		t.Errorf("read back: %+v, %v", m, err)
	}
}
