package lab

import "holdfast/test/lab/slow"

// MountSlowDisk creates dir, and mounts ext4 there on a disk in memory whose speed can be set.
func (l *Lab) MountSlowDisk(dir string) (*slow.Mounted, error) {
	disk, err := slow.Mount(dir, machineDiskBytes)
	if err != nil {
		return nil, err
	}
	l.onClose(disk.Close)
	return disk, nil
}
