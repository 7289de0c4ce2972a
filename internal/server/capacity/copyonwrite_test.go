package capacity

import (
	"testing"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// TestHostSpaceOfANodesDisk checks that a disk knows its type of file system if it is given an FS,
// as a node's disks are. Otherwise a node would not wait for ZFS to free the ballast, and could not
// start on a full pool. Nor would it make Btrfs commit.
func TestHostSpaceOfANodesDisk(t *testing.T) {
	disk := Disk{Data: t.TempDir(), FS: datadir.OS()}
	want, err := vfs.SpaceOf(disk.Data)
	if err != nil {
		t.Fatal(err)
	}

	if got := disk.hostSpace(); got.Kind != want.Kind {
		t.Errorf("got the type %#x, want %#x", got.Kind, want.Kind)
	}
}
