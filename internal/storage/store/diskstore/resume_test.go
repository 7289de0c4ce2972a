package diskstore

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"holdfast/test/seed"
)

var errInterrupted = errors.New("interrupted")

// attempt duplicates d in dir, and returns the bytes that it has copied. between is called before
// each step. Unless that fails, attempt compares the result with d.
func attempt(t *testing.T, d *Disk, dir string, between func(*Duplicate) error) (copied int64) {
	t.Helper()
	duplicate, err := NewDuplicate(d.dir, dir)
	check(t, err)
	d.RepeatOn(duplicate)

	err = duplicate.CopyAll(func(step func(int64) (int64, error)) error {
		if err := between(duplicate); err != nil {
			return err
		}
		n, err := step(duplicateStepBytes)
		copied += n
		return err
	})
	if errors.Is(err, errInterrupted) {
		check(t, duplicate.Close())
		return copied
	}

	check(t, errors.Join(err, duplicate.Sync(), duplicate.Close()))
	checkSameObjects(t, d.dir, dir)
	return copied
}

func uninterrupted(*Duplicate) error { return nil }

// checkSameObjects compares the host files of two stores. Zeros at the end of a file do not count.
func checkSameObjects(t *testing.T, original, copied string) {
	t.Helper()
	for _, dir := range []string{original, copied} {
		paths, err := filepath.Glob(filepath.Join(dir, ObjectsDir, "*", "*"))
		check(t, err)
		for _, path := range paths {
			name := path[len(dir):]
			want, wantErr := os.ReadFile(original + name)
			got, gotErr := os.ReadFile(copied + name)
			check(t, errors.Join(wantErr, gotErr))

			common := min(len(got), len(want))
			rest := slices.Concat(got[common:], want[common:])
			if !bytes.Equal(got[:common], want[:common]) || bytes.Count(rest, []byte{0}) != len(rest) {
				t.Fatalf("%s differs from its original", name)
			}
		}
	}
}

func copyTree(t *testing.T, from, to string) {
	t.Helper()
	check(t, os.RemoveAll(to))
	check(t, exec.Command("cp", "-a", from, to).Run())
}

// Two of the IDs are in the opposite order of their directories.
var resumedObjects = []uint64{1, 2, 0x101, 1<<63 | 3}

// changeRegion makes a small change of any kind, often across the border of two regions.
func changeRegion(d *Disk, random *rand.Rand) error {
	id := resumedObjects[random.IntN(len(resumedObjects))]
	off := random.Int64N(3)*mapRegionBytes + mapRegionBytes - random.Int64N(32<<10)
	length := 1 + random.Int64N(32<<10)

	switch random.IntN(24) {
	case 0:
		return d.RemoveObject(id)
	case 1:
		return d.TruncateObject(id, off)
	case 2, 3, 4, 5, 6, 7:
		return d.PunchObject(id, off, length)
	case 8:
		return d.AllocateObject(id, off, length)
	}
	return d.WriteObject(id, off, bytes.Repeat([]byte{byte(1 + random.IntN(255))}, int(length)))
}

// Attempts are interrupted at random, and the store changes and restarts during and between them.
func TestResumedDuplicate(t *testing.T) {
	random := seed.Rand(t)
	for range 12 {
		d := openDisk(t, t.TempDir())
		change := func(times int) {
			for range times {
				check(t, changeRegion(d, random))
			}
		}
		change(30)

		dir := t.TempDir()
		for range 3 {
			attempt(t, d, dir, func(duplicate *Duplicate) error {
				switch random.IntN(24) {
				case 0:
					return errInterrupted
				case 1:
					change(1)
				case 2, 3, 4, 5, 6, 7:
					return duplicate.Sync()
				}
				return nil
			})

			if random.IntN(2) == 0 {
				check(t, d.Close())
				d = openDisk(t, d.dir)
			}
			change(random.IntN(3))
		}
		attempt(t, d, dir, uninterrupted)
		check(t, d.Close())
	}
}

func TestResumedDuplicateCopiesOnlyTheRest(t *testing.T) {
	const size = 3 * mapRegionBytes
	reopen := func(t *testing.T, d *Disk, whileClosed func()) *Disk {
		check(t, d.Close())
		whileClosed()
		return openDisk(t, d.dir)
	}

	for _, tt := range []struct {
		name string
		// meanwhile runs after an attempt has copied both objects to dir.
		meanwhile func(t *testing.T, d *Disk, dir string) *Disk
		want      int64
	}{
		{"a restart", func(t *testing.T, d *Disk, _ string) *Disk { return reopen(t, d, func() {}) }, 0},
		{"a write after a restart", func(t *testing.T, d *Disk, _ string) *Disk {
			d = reopen(t, d, func() {})
			check(t, d.WriteObject(1, mapRegionBytes, []byte("new")))
			return d
		}, mapRegionBytes},
		{"a hole", func(t *testing.T, d *Disk, _ string) *Disk {
			check(t, d.PunchObject(1, 0, mapRegionBytes))
			return d
		}, 0},
		{"a removal", func(t *testing.T, d *Disk, _ string) *Disk {
			check(t, d.RemoveObject(1))
			return d
		}, 0},
		{"a release that knows no map empties the trash", func(t *testing.T, d *Disk, _ string) *Disk {
			d = reopen(t, d, func() { check(t, os.RemoveAll(filepath.Join(d.dir, trashDir))) })
			check(t, d.WriteObject(1, 0, []byte("new")))
			return d
		}, 2 * size},
		{"the changes are forgotten", func(t *testing.T, d *Disk, _ string) *Disk {
			check(t, d.ForgetChanges())
			check(t, d.WriteObject(1, 0, []byte("new")))
			return d
		}, 2 * size},
		{"the map cannot be written", func(t *testing.T, d *Disk, _ string) *Disk {
			check(t, d.tracker.current.Load().file.Close())
			check(t, d.WriteObject(1, 0, []byte("new")))
			check(t, d.SyncObjects(t.Context()))
			return reopen(t, d, func() {})
		}, 2 * size},
		{"the store is rebuilt and duplicated elsewhere", func(t *testing.T, d *Disk, _ string) *Disk {
			d = reopen(t, d, func() { check(t, os.RemoveAll(d.dir)) })
			check(t, d.WriteObject(1, 0, bytes.Repeat([]byte{9}, size)))
			attempt(t, d, t.TempDir(), uninterrupted)
			return d
		}, size},
		{"the store is rolled back", func(t *testing.T, d *Disk, dir string) *Disk {
			snapshot := filepath.Join(t.TempDir(), "snapshot")
			d = reopen(t, d, func() { copyTree(t, d.dir, snapshot) })
			attempt(t, d, dir, func(*Duplicate) error { return d.WriteObject(1, 0, []byte("lost")) })
			return reopen(t, d, func() { copyTree(t, snapshot, d.dir) })
		}, mapRegionBytes},
		{"the target loses a region of a file that grows", func(t *testing.T, d *Disk, dir string) *Disk {
			path, _ := ObjectFile(dir, 1)
			check(t, os.Truncate(path, size-mapRegionBytes))
			check(t, d.WriteObject(1, size, []byte("new")))
			return d
		}, mapRegionBytes + 3},
		{"the target loses a file, and a change brings back its size", func(t *testing.T, d *Disk, dir string) *Disk {
			path, _ := ObjectFile(dir, 1)
			check(t, errors.Join(os.Truncate(path, 0), os.Truncate(path, size)))
			return d
		}, size},
		{"a repair of the file system zeroes the bitmap", func(t *testing.T, d *Disk, _ string) *Disk {
			check(t, d.WriteObject(1, 0, []byte("new")))
			return reopen(t, d, func() {
				path := changesPath(d.dir)
				check(t, errors.Join(os.Truncate(path, mapHeaderBytes), os.Truncate(path, mapHeaderBytes+bitmapBytes)))
			})
		}, 2 * size},
		{"the target loses the end of a file", func(t *testing.T, d *Disk, dir string) *Disk {
			path, _ := ObjectFile(dir, 1)
			check(t, os.Truncate(path, mapRegionBytes))
			return d
		}, size},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d := openDisk(t, t.TempDir())
			check(t, d.WriteObject(1, 0, bytes.Repeat([]byte{1}, size)))
			check(t, d.WriteObject(2, 0, bytes.Repeat([]byte{2}, size)))
			dir := t.TempDir()
			attempt(t, d, dir, uninterrupted)

			d = tt.meanwhile(t, d, dir)
			if got := attempt(t, d, dir, uninterrupted); got != tt.want {
				t.Errorf("got %d bytes copied again, want %d", got, tt.want)
			}
			check(t, d.Close())
		})
	}
}

// A power cut spoils what the target has not synced, in the middle of an object.
func TestResumedDuplicateAfterPowerCut(t *testing.T) {
	const size, unsynced = duplicateSyncBytes + 2*mapRegionBytes, mapRegionBytes + 1<<20
	d := openDisk(t, t.TempDir())
	defer d.Close()
	check(t, d.WriteObject(1, 0, bytes.Repeat([]byte{1}, size)))

	dir := t.TempDir()
	attempt(t, d, dir, func(duplicate *Duplicate) error {
		if duplicate.reached.off == duplicateSyncBytes+unsynced {
			return errInterrupted
		}
		return nil
	})
	path, _ := ObjectFile(dir, 1)
	check(t, os.Truncate(path, duplicateSyncBytes))
	check(t, os.Truncate(path, duplicateSyncBytes+unsynced))

	if got := attempt(t, d, dir, uninterrupted); got != size-duplicateSyncBytes {
		t.Errorf("got %d bytes copied, want the %d after the last sync", got, size-duplicateSyncBytes)
	}
}
