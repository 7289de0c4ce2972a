package lab

import (
	"fmt"

	"golang.org/x/sys/unix"

	"holdfast/test/lab/slow"
)

// MountSlowDisk creates dir, and mounts ext4 there on a disk in memory whose speed can be set.
func (l *Lab) MountSlowDisk(dir string) (*slow.Mounted, error) {
	disk, err := slow.Mount(dir, machineDiskBytes)
	if err != nil {
		return nil, err
	}
	l.onClose(disk.Close)
	return disk, nil
}

// mountLargeDisk is like MountSlowDisk for a disk of size bytes that is kept in a file.
func (l *Lab) mountLargeDisk(dir string, size int64) (*slow.Mounted, error) {
	disk, err := slow.NewLargeDisk(l.Dir, size)
	if err != nil {
		return nil, err
	}
	mounted, err := disk.Mount(dir)
	if err != nil {
		return nil, err
	}
	l.onClose(mounted.Close)
	return mounted, nil
}

// FreeBytes returns the space that is left for the directories of labs.
func FreeBytes() (int64, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(labsDir, &stat); err != nil {
		return 0, fmt.Errorf("space of %s: %w", labsDir, err)
	}
	return int64(stat.Bavail) * stat.Bsize, nil
}
