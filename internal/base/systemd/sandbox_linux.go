package systemd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"
)

// The packaged unit had ProtectSystem=strict up to release 1.1, and an administrator may keep that.
// A service with ProtectSystem=strict has a mount namespace of its own, in which everything but
// ReadWritePaths= is read-only. systemd builds it when the service starts. `systemctl bind` can add
// to it later, but nothing takes such a mount away again, so its disk could never be released. The
// functions here need root.

// AllowWrites makes a directory writable for a running process, as ReadWritePaths= would have. dir
// must be absolute, and have no symbolic links.
func AllowWrites(pid int, dir string) error {
	outside := map[string]os.FileInfo{}
	for point := dir; point != "/"; point = filepath.Dir(point) {
		info, err := os.Stat(point)
		if err != nil {
			return err
		}
		outside[point] = info
	}

	return inMountNamespace(pid, func() error {
		if err := detachStale(dir, outside); err != nil {
			return err
		}

		var fs unix.Statfs_t
		if err := unix.Statfs(dir, &fs); err != nil {
			return &os.PathError{Op: "statfs", Path: dir, Err: err}
		}
		if fs.Flags&unix.ST_RDONLY == 0 {
			return nil // it was mounted after the service started
		}

		// A mount point is changed in place, so that unmounting it outside still reaches it.
		const writable = unix.MS_REMOUNT | unix.MS_BIND | unix.MS_NOSUID | unix.MS_NODEV
		err := unix.Mount("", dir, "", writable, "")
		if errors.Is(err, unix.EINVAL) { // it is no mount point
			if err := unix.Mount(dir, dir, "", unix.MS_BIND, ""); err != nil {
				return &os.PathError{Op: "bind", Path: dir, Err: err}
			}
			err = unix.Mount("", dir, "", writable, "")
		}
		if err != nil {
			return &os.PathError{Op: "remount", Path: dir, Err: err}
		}
		return nil
	})
}

// detachStale detaches the mounts of a former disk that hide dir. A disk that is unmounted outside
// stays mounted in the namespace if a directory on it is bound there. outside describes dir and its
// ancestors as they should be.
func detachStale(dir string, outside map[string]os.FileInfo) error {
	matches := func(path string) bool {
		inside, err := os.Stat(path)
		return err == nil && os.SameFile(inside, outside[path])
	}

	// An ancestor that is as it should be may have other disks below it.
	for point := dir; point != "/" && !matches(point); {
		if err := unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			point = filepath.Dir(point)
		}
	}
	if !matches(dir) {
		return fmt.Errorf("the service does not see the disk in %s", dir)
	}
	return nil
}

// Unbind undoes the mount that AllowWrites or ReadWritePaths= has made for a directory that is no
// mount point outside, so that its disk can be unmounted.
func Unbind(pid int, dir string) error {
	return inMountNamespace(pid, func() error {
		var own, parent unix.Stat_t
		if unix.Lstat(dir, &own) != nil || unix.Lstat(filepath.Dir(dir), &parent) != nil || own.Dev != parent.Dev {
			return nil
		}

		err := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
		if err != nil && !errors.Is(err, unix.EINVAL) {
			return &os.PathError{Op: "unmount", Path: dir, Err: err}
		}
		return nil
	})
}

// inMountNamespace runs work in the mount namespace of a process. It does nothing if that is this
// process's own.
func inMountNamespace(pid int, work func() error) error {
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer namespace.Close()

	theirs, theirsErr := namespace.Stat()
	ours, oursErr := os.Stat("/proc/thread-self/ns/mnt")
	if err := errors.Join(theirsErr, oursErr); err != nil || os.SameFile(theirs, ours) {
		return err
	}

	enter := func() error {
		// The thread stays locked, so that it ends with its goroutine and is never reused.
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("setns", err)
		}
		return work()
	}

	done := make(chan error, 1)
	go func() { done <- enter() }()
	return <-done
}
