package vfstest

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"strings"
)

// Kinds returns the types of file system on which the tests of full disks and power cuts run: those
// that the variable HOLDFAST_FILESYSTEMS lists, or ext4 and xfs. Not every kernel has btrfs and
// zfs, so `./dev test-long filesystems` provides one.
func Kinds() []string {
	return strings.Split(cmp.Or(os.Getenv("HOLDFAST_FILESYSTEMS"), "ext4,xfs"), ",")
}

// Image is a file system in a sparse file. Its methods need root.
type Image struct {
	Kind string // ext4, xfs, btrfs or zfs
	File string
	Dir  string // the mount point, which must exist
}

// formatScripts has the settings with which each file system is tested.
var formatScripts = map[string]string{
	// With lazy initialization, the kernel would write the inode tables during the test.
	"ext4":  `mkfs.ext4 -q -F -m 0 -E lazy_itable_init=0,lazy_journal_init=0 "$file"`,
	"xfs":   `mkfs.xfs -q -f "$file"`,
	"btrfs": `mkfs.btrfs -q -f "$file"`,
	"zfs": `zpool create -o ashift=12 -o cachefile=none -O compression=lz4 -O atime=off -m legacy $pool "$file"
		zpool export $pool`,
}

// Create makes a file system of the given bytes, and mounts it.
func (i Image) Create(size int64) error {
	format, known := formatScripts[i.Kind]
	if !known {
		return fmt.Errorf("unknown type of file system %q", i.Kind)
	}

	if err := i.shell(fmt.Sprintf(`truncate -s %d "$file"; %s`, size, format)); err != nil {
		return err
	}
	return i.Mount()
}

// Mount mounts the file system, which then recovers from any crash.
func (i Image) Mount() error {
	switch i.Kind {
	case "zfs":
		return i.shell(`zpool import -f -o cachefile=none -d "$file" $pool; mount -i -t zfs -o noatime $pool "$dir"`)
	case "btrfs":
		return i.shell(`mount -o loop,noatime "$file" "$dir"`)
	default:
		// The type cannot be detected if the file system holds the image of a ZFS pool.
		return i.shell(`mount -o loop "$file" "$dir" -t ` + i.Kind)
	}
}

// Sync waits until all changes are durable, and are reflected in the free space.
func (i Image) Sync() error {
	if i.Kind == "zfs" {
		return i.shell(`zpool sync $pool`)
	}
	return i.shell(`sync -f "$dir"`)
}

// Unmount undoes Mount. It fails while a file is open.
func (i Image) Unmount() error {
	if err := i.shell(`umount "$dir"`); err != nil {
		return err
	}
	return i.Release()
}

// Release makes the kernel let go of the file of a file system that is no longer mounted.
func (i Image) Release() error {
	if i.Kind != "zfs" {
		return nil // a loop device ends with its mount
	}
	return i.shell(`zpool export $pool`)
}

// CopiesOnWrite reports whether a type of file system never overwrites data in place.
func CopiesOnWrite(kind string) bool { return kind == "btrfs" || kind == "zfs" }

// shell runs a script with the variables file, dir and pool.
func (i Image) shell(script string) error {
	pool := fmt.Sprintf("holdfast-test-%x", crc32.ChecksumIEEE([]byte(i.File)))
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = append(os.Environ(), "file="+i.File, "dir="+i.Dir, "pool="+pool)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s, which needs root and `./dev setup filesystems`: %w: %s", script, err, out)
	}
	return nil
}
