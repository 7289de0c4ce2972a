//go:build integration

package diskstore

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func shell(t *testing.T, script string, args ...string) {
	t.Helper()
	if out, err := exec.Command("sh", append([]string{"-ec", script}, args...)...).CombinedOutput(); err != nil {
		t.Fatalf("%s (needs root, loop devices and e2fsprogs): %v\n%s", script, err, out)
	}
}

// thinDisk mounts ext4 on an image in a tmpfs. Once that is full, writes to new blocks fail.
func thinDisk(t *testing.T) (dir, pool string) {
	dir, pool = t.TempDir(), t.TempDir()
	const script = `mount -t tmpfs -o size=32m none "$1"; mkfs.ext4 -q -b 4096 "$1/image" 64M
mount -o loop "$1/image" "$0"`
	t.Cleanup(func() { shell(t, `umount -l "$0" "$1"`, dir, pool) })
	shell(t, script, dir, pool)
	return dir, pool
}

// flushes returns how often the store's device has been flushed.
func flushes(t *testing.T, d *Disk) int {
	const flushesField = 15
	device := d.host.device
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device)))
	check(t, err)
	count, err := strconv.Atoi(strings.Fields(string(text))[flushesField])
	check(t, err)
	return count
}

var smallFile = bytes.Repeat([]byte("data"), 2<<10)

func TestManyFilesShareFlushes(t *testing.T) {
	const files = 500
	dir, pool := thinDisk(t)
	d := openDisk(t, dir)
	for id := range uint64(files) {
		check(t, d.WriteObject(id, 0, smallFile))
	}

	before := flushes(t, d)
	check(t, d.SyncObjects(t.Context()))
	if got := flushes(t, d) - before; got == 0 || got > 12 {
		t.Errorf("got %d flushes, want 1 to 12", got)
	}

	// A copy of the image has what a power cut would leave.
	after := t.TempDir()
	shell(t, `cp "$1/image" "$1/copy"; mount -o loop "$1/copy" "$0"`, after, pool)
	defer shell(t, `umount -l "$0"`, after)
	check(t, d.Close())
	for id := range uint64(files) {
		path, _ := ObjectFile(after, id)
		if got, err := os.ReadFile(path); !bytes.Equal(got, smallFile) {
			t.Fatalf("object %d after a power cut: got %.8q, %v, want its data", id, got, err)
		}
	}
}

// TestWriteErrorsAreKept fails the data of one file, while the journal goes on working.
func TestWriteErrorsAreKept(t *testing.T) {
	for name, meetError := range map[string]func(d *Disk){
		"by writeback": func(d *Disk) { d.writeRanges([]fileRange{{key: fileKey{id: 1}, end: 4 * dirtyRegionBytes}}) },
		"by syncfs": func(d *Disk) {
			for id := range uint64(maxSeparateSyncs) {
				d.markFileDirty(&file{key: fileKey{id: 2 + id}})
			}
		},
		"unknown to syncfs, as before Linux 5.8": func(d *Disk) {
			_ = d.host.sync()
			for id := range uint64(maxSeparateSyncs) {
				d.markFileDirty(&file{key: fileKey{id: 2 + id}})
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir, pool := thinDisk(t)
			d, err := Open(dir, Options{})
			check(t, err)
			for id := range uint64(maxSeparateSyncs + 2) {
				check(t, d.WriteObject(id, 0, smallFile))
			}
			check(t, d.SyncObjects(t.Context()))

			shell(t, `! cat /dev/zero >"$0/filler"`, pool)
			check(t, d.WriteObject(1, dirtyRegionBytes, smallFile))
			// Another descriptor leaves the error for the store's own.
			shell(t, `! sync -d "$0" && rm "$1/filler"`, d.base(1), pool)

			meetError(d)
			if err := d.SyncObjects(t.Context()); err == nil {
				t.Error("the sync succeeded, want the error of the write")
			}
			_ = d.Close() // it may fail too
		})
	}
}

// failWrite makes the disk fail the data that write puts into the file at path. Another descriptor
// then sees the error, which hides it from any that are opened later, as the eviction of the inode
// would.
func failWrite(t *testing.T, pool, path string, write func()) {
	t.Helper()
	shell(t, `sync -f "$1"; ! cat /dev/zero >"$0/filler"`, pool, filepath.Dir(path))
	write()
	shell(t, `! sync -d "$0" && rm "$1/filler"`, path, pool)
}

// newFilledStore returns a store on a thinDisk with more files than are synced separately.
func newFilledStore(t *testing.T) (d *Disk, pool string, overwriteAll func()) {
	dir, pool := thinDisk(t)
	d, err := Open(dir, Options{})
	check(t, err)
	t.Cleanup(func() { _ = d.Close() }) // it may fail after a failed sync

	overwriteAll = func() {
		for id := range uint64(maxSeparateSyncs + 2) {
			check(t, d.WriteObject(id, 0, smallFile))
		}
	}
	overwriteAll()
	return d, pool, overwriteAll
}

// TestWriteErrorsOfClosedFilesAreKept closes the file that has failed before the sync, as the store
// does when it needs descriptors or space.
func TestWriteErrorsOfClosedFilesAreKept(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, d *Disk){
		"among few files":   func(t *testing.T, d *Disk) { check(t, d.SyncObjects(t.Context())) },
		"in the first sync": func(*testing.T, *Disk) {},
	} {
		t.Run(name, func(t *testing.T) {
			d, pool, _ := newFilledStore(t)
			prepare(t, d)
			failWrite(t, pool, d.base(1), func() { check(t, d.WriteObject(1, dirtyRegionBytes, smallFile)) })
			d.files.closeIdle()

			if err := d.SyncObjects(t.Context()); err == nil {
				t.Error("the sync succeeded, want the error of the write")
			}
		})
	}
}

// TestWriteErrorDuringSyncIsKept fails a write that the sync does not cover, but whose error syncfs
// takes, and will not report again.
func TestWriteErrorDuringSyncIsKept(t *testing.T) {
	d, pool, _ := newFilledStore(t)
	covered := maps.Clone(d.dirtyFiles)
	delete(covered, fileKey{id: 1})
	failWrite(t, pool, d.base(1), func() { check(t, d.WriteObject(1, dirtyRegionBytes, smallFile)) })

	if err := d.syncAll(t.Context(), covered, nil /* dirs */); err == nil {
		t.Error("the sync succeeded, want the error of the write")
	}
}

func TestErrorOfOtherProgramIsIgnored(t *testing.T) {
	d, pool, overwriteAll := newFilledStore(t)
	check(t, d.SyncObjects(t.Context()))
	d.files.closeIdle() // all of these are durable

	foreign := filepath.Join(filepath.Dir(d.root), "foreign")
	failWrite(t, pool, foreign, func() { check(t, os.WriteFile(foreign, smallFile, 0o600)) })
	overwriteAll()
	if err := d.SyncObjects(t.Context()); err != nil {
		t.Fatalf("got %v, want the sync to ignore the other file", err)
	}

	overwriteAll()
	d.files.closeIdle()
	if err := d.SyncObjects(t.Context()); err != nil {
		t.Errorf("the next sync: got %v, want success", err)
	}
}

// TestFewChangedFilesStayOpen covers a quiet volume, and one whose clients read many files. Closing
// its changed file would make the next sync wait for all programs, and fail for their errors.
func TestFewChangedFilesStayOpen(t *testing.T) {
	d, err := Open(t.TempDir(), Options{OpenFiles: 4})
	check(t, err)
	defer d.Close()
	for id := range uint64(20) {
		check(t, d.WriteObject(id+1, 0, smallFile))
	}
	check(t, d.SyncObjects(t.Context()))

	check(t, d.WriteObject(1, 0, smallFile))
	_, err = d.Collect(t.Context(), 0 /* fraction */)
	check(t, err)
	for id := range uint64(19) {
		check(t, d.ReadObject(id+2, 0, make([]byte, 1)))
	}
	if !d.files.keptOpenSince(d.syncedEpoch + 1) {
		t.Error("the changed file was closed before its sync")
	}
}
