package lab

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// device returns the major and minor number of the disk's block device.
func (d *Disk) device() (string, error) {
	var st unix.Stat_t
	if err := unix.Stat(d.Dir, &st); err != nil {
		return "", fmt.Errorf("find the device of %s: %w", d.Dir, err)
	}
	return fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)), nil
}

// Written syncs the disk, and returns the number of bytes that have been written to its device.
func (d *Disk) Written() (int64, error) {
	device, err := d.device()
	if err != nil {
		return 0, err
	}
	if err := run("sync", "-f", d.Dir); err != nil {
		return 0, err
	}

	// See the kernel's Documentation/block/stat.rst.
	const (
		writtenField = 6
		sectorBytes  = 512
	)
	stat, err := os.ReadFile("/sys/dev/block/" + device + "/stat")
	fields := strings.Fields(string(stat))
	if err == nil && len(fields) <= writtenField {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return 0, fmt.Errorf("read the statistics of device %s: %w", device, err)
	}

	sectors, err := strconv.ParseInt(fields[writtenField], 10, 64)
	return sectors * sectorBytes, err
}

// Uncache makes the device bypass the host's page cache, so that its reads cost what a disk's do.
func (d *Disk) Uncache() error {
	device, err := d.device()
	if err != nil {
		return err
	}
	name, err := os.Readlink("/sys/dev/block/" + device)
	if err != nil {
		return err
	}
	return run("losetup", "--direct-io=on", "/dev/"+filepath.Base(name))
}

// Throttle limits the reads and the writes of the device to the given bytes per second each, or
// lifts the limit if that is 0. It needs the blkio controller of cgroup version 1.
func (d *Disk) Throttle(rate int64) error {
	device, err := d.device()
	if err != nil {
		return err
	}

	set := func(rate int64) (err error) {
		for _, file := range []string{"read_bps_device", "write_bps_device"} {
			// The root group includes the kernel's writeback.
			path := "/sys/fs/cgroup/blkio/blkio.throttle." + file
			writeErr := os.WriteFile(path, fmt.Appendf(nil, "%s %d", device, rate), 0)
			err = errors.Join(err, writeErr)
		}
		return err
	}

	if err := set(rate); err != nil {
		return fmt.Errorf("throttle %s: %w", d.Dir, err)
	}
	if rate > 0 {
		d.lab.onClose(func() error { return set(0) })
	}
	return nil
}

// CutPower stops the file system at once. Whatever it has not sent to its device is lost, including
// the end of its journal. Remount brings it back.
func (d *Disk) CutPower() error {
	switch d.image.Kind {
	case "btrfs":
		// Few kernels can shut Btrfs down, so its device fails, and loses its cache too.
		return d.below.CutPower()
	case "zfs":
		// A pool whose device fails hangs until the machine restarts. So the processes that use it
		// are killed, and an atomic copy of the device is kept for Remount.
		const script = `fuser -s -k -M -m "$0"; cp --reflink=always "$1" "$2"`
		return run("sh", "-c", script, d.Dir, d.image.File, d.image.File+cutSuffix)
	default:
		return d.shutDown()
	}
}

// cutSuffix names the copy of an image as it was at a power cut.
const cutSuffix = ".cut"

func (d *Disk) shutDown() error {
	const (
		shutdown   = 0x8004587d // FS_IOC_SHUTDOWN, the same for ext4 and XFS
		noLogFlush = 2
	)

	dir, err := os.Open(d.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()

	if err := unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush); err != nil {
		return fmt.Errorf("shut down %s: %w", d.Dir, err)
	}
	return nil
}

// Remount unmounts the disk, which empties its page cache, and mounts it again.
func (d *Disk) Remount() error {
	if err := d.image.Unmount(); err != nil {
		return err
	}

	// Mounting would return the old file system if another mount namespace had a copy of the mount.
	const awaitDetach = `while [ -n "$(losetup -j "$0")" ]; do sleep .1; done`
	if err := run("timeout", "120", "sh", "-c", awaitDetach, d.image.File); err != nil {
		return fmt.Errorf("%s is still mounted in another namespace: %w", d.image.File, err)
	}

	if d.below != nil {
		if err := d.below.Remount(); err != nil {
			return err
		}
	}
	err := os.Rename(d.image.File+cutSuffix, d.image.File)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return d.image.Mount()
}
