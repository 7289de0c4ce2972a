package lab

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"holdfast/test/lab/slow"
)

// MountSlowDisk creates dir, and mounts ext4 there on a disk in memory whose speed can be set.
func (l *Lab) MountSlowDisk(dir string) (*slow.Disk, error) {
	disk, err := slow.NewDisk(machineDiskBytes)
	if err != nil {
		return nil, err
	}
	l.onClose(disk.Close)

	image := dir + ".img"
	if err := l.serveAsFile(disk, image); err != nil {
		return nil, err
	}

	// The disk consists of zeros, so the inode tables and the journal need no initialization.
	const extended = "nodiscard,lazy_itable_init=1,lazy_journal_init=1"
	if err := run("mkfs.ext4", "-q", "-F", "-m", "0", "-E", extended, image); err != nil {
		return nil, err
	}
	if err := run("mount", "-o", "loop,noinit_itable,X-mount.mkdir", image, dir); err != nil {
		return nil, err
	}
	l.onClose(func() error {
		disk.SetSpeed(slow.Speed{}) // so that the last writes are not delayed
		return run("umount", dir)
	})
	return disk, nil
}

// serveAsFile makes the disk appear as a file until the lab is closed.
func (l *Lab) serveAsFile(disk *slow.Disk, path string) error {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return err
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open /dev/fuse: %w", err)
	}
	l.onClose(func() error { return unix.Close(fd) })

	if err := unix.Mount("disk", path, "fuse", 0, fmt.Sprintf("fd=%d,%s", fd, slow.FileOptions)); err != nil {
		return fmt.Errorf("mount %s: %w", path, err)
	}

	done := make(chan error, 1)
	go func() { done <- disk.ServeFile(fd) }()
	l.onClose(func() error {
		// The processes of other labs have copies of the mount, so only force ends the connection.
		err := unix.Unmount(path, unix.MNT_FORCE|unix.MNT_DETACH)
		return errors.Join(err, <-done)
	})
	return nil
}
