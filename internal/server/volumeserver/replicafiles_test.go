//go:build integration

package volumeserver

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs/vfstest"
	"holdfast/internal/storage/wal"
)

// failExt4 makes the ext4 at dir react as it does to an I/O error with errors=remount-ro.
func failExt4(dir string) error {
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return err
	}
	device, err := os.Readlink(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev)))
	if err != nil {
		return err
	}
	if err := unix.Mount("", dir, "", unix.MS_REMOUNT, "errors=remount-ro"); err != nil {
		return err
	}
	return os.WriteFile("/sys/fs/ext4/"+filepath.Base(device)+"/trigger_fs_error", []byte("test"), 0)
}

// The administrator must be able to unmount a disk that has failed, in order to check it.
func TestFailedDiskCanBeUnmounted(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	image := vfstest.Image{Kind: "ext4", File: filepath.Join(t.TempDir(), "image"), Dir: t.TempDir()}
	check(image.Create(256 << 20))
	t.Cleanup(func() { _ = unix.Unmount(image.Dir, unix.MNT_DETACH) }) // if the test has failed
	openFiles := vfstest.WatchDescriptors(t, image.Dir)

	options := fileOptions{
		log:    wal.Options{SegmentBytes: 1 << 20},
		volume: offlineVolume(1, "v", nil /* storage */),
	}
	var files ReplicaFiles
	write := func(index uint64) []error {
		entry := raftpb.Entry{Index: index, Term: 1, Data: make([]byte, 600<<10)}
		return []error{
			files.Log.Append(wal.Batch{Entries: []raftpb.Entry{entry}}),
			files.store.WriteObject(index, 0, entry.Data),
			files.store.Commit(&store.Batch{Ops: []store.Op{{Kind: store.OpSet, Key: []byte("key")}}}),
		}
	}
	check(files.open(image.Dir, options))
	for _, err := range write(1) {
		check(err)
	}

	check(failExt4(image.Dir))
	write(2)
	if err := files.close(t.Context(), false /* checkpoint */); err == nil {
		t.Error("closing a replica on a failed disk: got no error")
	}
	if open := openFiles(); len(open) > 0 {
		t.Fatalf("after closing: got %q open, want nothing", open)
	}

	var again ReplicaFiles
	if err := again.open(image.Dir, options); err == nil {
		t.Error("opening a replica on a failed disk: got no error")
	}
	check(again.close(t.Context(), false /* checkpoint */))
	check(image.Unmount())
}
