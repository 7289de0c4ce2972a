package backup

import (
	"bytes"
	"os"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
)

// TestRestoreEarlierVersions restores a full and an incremental backup of the same file, as written
// by builds of different cluster versions. Backups must stay restorable whatever formats change, so
// the files must never be regenerated. Package nfs4 has one of version 4.
func TestRestoreEarlierVersions(t *testing.T) {
	want := make([]byte, 300003)
	copy(want, append(bytes.Repeat([]byte("0123456789"), 1500), "appended"...))
	copy(want[10:], "patch")
	clear(want[4096:8192])
	copy(want[300000:], "far")
	for name, blocks := range map[string]uint64{"version5.backup": 4, "version6.backup": 6} { // 2 are only allocated
		t.Run(name, func(t *testing.T) {
			chain, err := os.ReadFile("testdata/" + name)
			if err != nil {
				t.Fatal(err)
			}
			target := Target{Config: config(store.NewMem()), Epoch: volume.Epoch{Now: 2e18, Version: clusterversion.Newest, Secret: volume.Secret{2}}}
			v, _, err := Restore(t.Context(), target, bytes.NewReader(chain))
			if err != nil {
				t.Fatal(err)
			}
			v.View(func(tx *volume.Tx) {
				f, errno := tx.Inode(volume.RootIno+1, 0)
				if errno != volume.OK {
					t.Fatal(errno)
				}
				got := make([]byte, len(want)+1)
				if n, _, errno := tx.Read(f, 0, got); !bytes.Equal(got[:n], want) || f.Used != blocks*4096 {
					t.Errorf("read %d bytes, which may differ (%v); %d are used", n, errno, f.Used)
				}
			})
		})
	}
}
