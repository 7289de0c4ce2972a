package slow

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// Mounted is a Disk with an ext4 file system that is mounted on the host.
type Mounted struct {
	*Disk
	// Dir is the mount point.
	Dir string

	undo []func() error // run by Close, last first
}

// Mount creates dir, and mounts ext4 there on a new disk of size bytes. It requires root.
//
// The calling process serves the disk, and cannot be killed while it waits for that disk itself.
// The program under test should therefore be another process.
func Mount(dir string, size int) (*Mounted, error) {
	disk, err := NewDisk(size)
	if err != nil {
		return nil, err
	}
	return disk.Mount(dir)
}

// Mount is like the function Mount for a new disk, which it takes over even if it fails.
func (d *Disk) Mount(dir string) (*Mounted, error) {
	m := &Mounted{Disk: d, Dir: dir, undo: []func() error{d.Close}}
	for _, step := range []func() error{m.serve, m.format, m.mount} {
		if err := step(); err != nil {
			return nil, errors.Join(err, m.Close())
		}
	}
	m.undo = append(m.undo, m.unmount)
	return m, nil
}

// Close unmounts the file system and frees the disk.
func (m *Mounted) Close() error {
	m.SetSpeed(Speed{}) // so that the last writes are not delayed

	var errs []error
	for _, undo := range slices.Backward(m.undo) {
		errs = append(errs, undo())
	}
	return errors.Join(errs...)
}

// Remount makes the kernel forget all that it has cached of the file system, which must not be in
// use or mounted in another namespace.
func (m *Mounted) Remount() error {
	defer m.SetSpeed(m.Speed())
	m.SetSpeed(Speed{})

	if err := m.unmount(); err != nil {
		return err
	}
	return m.mount()
}

// DropCaches writes out and evicts the cached data, names and metadata blocks of the file system,
// which may be in use. Its inodes stay cached, because Linux can only drop those of all file
// systems together; see Remount.
func (m *Mounted) DropCaches() error {
	defer m.SetSpeed(m.Speed())
	m.SetSpeed(Speed{})

	if err := run("sync", "--file-system", m.Dir); err != nil {
		return err
	}

	err := filepath.WalkDir(m.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			err = evict(path)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // It was removed in the meantime.
		}
		return err
	})
	if err != nil {
		return err
	}

	// A remount drops the names. The metadata blocks are in the cache of the device.
	const script = `mount -o remount "$0" && blockdev --flushbufs "$(findmnt -no SOURCE "$0")"`
	return run("sh", "-c", script, m.Dir)
}

// evict drops the clean pages of a file from the cache.
func evict(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return unix.Fadvise(int(file.Fd()), 0, 0 /* to the end */, unix.FADV_DONTNEED)
}

// image returns the path at which the disk appears as a file.
func (m *Mounted) image() string { return m.Dir + ".img" }

// serve makes the disk appear as a file until Close.
func (m *Mounted) serve() error {
	path := m.image()
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return err
	}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open /dev/fuse: %w", err)
	}
	m.undo = append(m.undo, func() error { return unix.Close(fd) })

	if err := unix.Mount("disk", path, "fuse", 0, fmt.Sprintf("fd=%d,%s", fd, FileOptions)); err != nil {
		return fmt.Errorf("mount %s: %w", path, err)
	}

	done := make(chan error, 1)
	go func() { done <- m.ServeFile(fd) }()
	m.undo = append(m.undo, func() error {
		// The processes of other labs have copies of the mount, so only force ends the connection.
		err := unix.Unmount(path, unix.MNT_FORCE|unix.MNT_DETACH)
		return errors.Join(err, <-done)
	})
	return nil
}

func (m *Mounted) format() error {
	// The disk consists of zeros, so the inode tables and the journal need no initialization.
	const extended = "nodiscard,lazy_itable_init=1,lazy_journal_init=1"
	return run("mkfs.ext4", "-q", "-F", "-m", "0", "-E", extended, m.image())
}

func (m *Mounted) mount() error {
	return run("mount", "-o", "loop,noinit_itable,X-mount.mkdir", m.image(), m.Dir)
}

func (m *Mounted) unmount() error { return run("umount", m.Dir) }

func run(name string, args ...string) error {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %q: %w: %s", name, args, err, out)
	}
	return nil
}
