package lab

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs/vfstest"
)

// Disk is a small, separate file system that can be filled or frozen. It is backed by a sparse
// file.
type Disk struct {
	// Dir is the mount point.
	Dir string

	lab   *Lab
	image vfstest.Image
	below *Disk     // the disk that holds the image, or nil; see CutPower
	guard io.Closer // see startGuard
}

// AddDisk creates an ext4 file system of the given size and mounts it in the lab's directory.
func (l *Lab) AddDisk(name string, size int64) (*Disk, error) { return l.AddDiskOf("ext4", name, size) }

// AddDiskOf is like AddDisk for a file system of the given type: ext4, xfs, btrfs or zfs.
func (l *Lab) AddDiskOf(kind, name string, size int64) (*Disk, error) {
	disk := &Disk{Dir: filepath.Join(l.Dir, name), lab: l}
	disk.image = vfstest.Image{Kind: kind, File: disk.Dir + ".img", Dir: disk.Dir}
	err := os.Mkdir(disk.Dir, 0o755)
	if err != nil {
		return nil, err
	}

	if vfstest.CopiesOnWrite(kind) {
		disk.below, err = l.AddDiskOf("xfs", name+"-below", 2*size)
		if err != nil {
			return nil, err
		}
		disk.image.File = filepath.Join(disk.below.Dir, "image")
	}

	if err := disk.image.Create(size); err != nil {
		return nil, err
	}
	l.onClose(func() error { return errors.Join(disk.Thaw(), disk.guard.Close(), disk.image.Unmount()) })
	if disk.guard, err = startGuard(disk.Dir); err != nil {
		return nil, err
	}

	l.mu.Lock()
	l.disks = append(l.disks, disk)
	l.mu.Unlock()
	return disk, nil
}

// startGuard starts a process that outlives this process just long enough to thaw the file system.
// A process that writes to a frozen file system cannot be killed, and every sync(2) on the machine
// would block on it.
func startGuard(dir string) (io.Closer, error) {
	// cat returns when the pipe is closed, which also happens if this process is killed.
	guard := exec.Command("sh", "-c", `cat >/dev/null; fsfreeze -u "$1" 2>/dev/null`, "sh", dir)
	guard.Dir = "/"
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // shield it from terminal interrupts
	stdin, err := guard.StdinPipe()
	if err != nil {
		return nil, err
	}

	if err := guard.Start(); err != nil {
		return nil, fmt.Errorf("guard %s: %w", dir, err)
	}
	return closer(sync.OnceValue(func() error {
		err := stdin.Close()
		_ = guard.Wait() // it fails if there was nothing to thaw
		return err
	})), nil
}

type closer func() error

func (c closer) Close() error { return c() }

// Requests of ioctl(2), from linux/fs.h.
const (
	fiFreeze = 0xc0045877
	fiThaw   = 0xc0045878
)

// Freeze makes the disk hang. Writers block and cannot be killed until Thaw is called. Data that
// was read earlier remains readable.
func (d *Disk) Freeze() error {
	if err := ioctlDir(d.Dir, fiFreeze); err != nil {
		return fmt.Errorf("freeze %s: %w", d.Dir, err)
	}
	return nil
}

// Thaw undoes Freeze. It is not an error if the disk is not frozen.
func (d *Disk) Thaw() error {
	if err := thaw(d.Dir); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("thaw %s: %w", d.Dir, err)
	}
	return nil
}

func thaw(dir string) error { return ioctlDir(dir, fiThaw) }

func ioctlDir(dir string, request uint) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.IoctlSetInt(int(f.Fd()), request, 0)
}

// Crawl slows the disk by repeatedly freezing it for the given time, allowing a few writes in
// between. The returned function stops this.
func (d *Disk) Crawl(hang time.Duration) (heal func() error) {
	const thawedTime = 5 * time.Millisecond
	stop := make(chan struct{})
	done := make(chan error, 1)

	// wait reports whether the time has passed without a call of heal.
	wait := func(duration time.Duration) bool {
		select {
		case <-stop:
			return false
		case <-time.After(duration):
			return true
		}
	}

	go func() {
		for {
			if err := d.Freeze(); err != nil {
				done <- err
				return
			}
			healed := !wait(hang)

			if err := d.Thaw(); err != nil || healed {
				done <- err
				return
			}
			if !wait(thawedTime) {
				done <- nil
				return
			}
		}
	}()

	heal = sync.OnceValue(func() error {
		close(stop)
		return <-done
	})
	d.lab.onClose(heal)
	return heal
}

func (d *Disk) filler() string { return filepath.Join(d.Dir, "filler") }

// Fill consumes all but leave bytes of the free space. Other processes may consume more in the
// meantime. Another call also consumes what has been freed since.
func (d *Disk) Fill(leave int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(d.Dir, &st); err != nil {
		return fmt.Errorf("space of %s: %w", d.Dir, err)
	}
	size := int64(st.Bavail)*st.Bsize - leave
	if size <= 0 {
		return nil
	}

	filler, err := os.OpenFile(d.filler(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer filler.Close()
	end, err := filler.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}

	// A single large allocation may fail because the space has since been used, or because its
	// metadata also needs space.
	const blockSize = 4096
	var filled int64
	for step := size; step >= blockSize; {
		err := unix.Fallocate(int(filler.Fd()), 0, end+filled, min(step, size-filled))
		switch {
		case errors.Is(err, unix.ENOSPC):
			step /= 2
		case err != nil:
			return fmt.Errorf("fill %s: %w", d.Dir, err)
		default:
			filled += step
			if filled >= size {
				return nil
			}
		}
	}
	return nil
}

// Free undoes Fill.
func (d *Disk) Free() error {
	if err := os.Remove(d.filler()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// unmountStale unmounts the file systems that a dead harness left mounted under dir.
func unmountStale(dir string) {
	for _, mount := range mountsBelow(dir) {
		_ = unix.Unmount(mount, unix.MNT_DETACH) // the next lab tries again
	}
}

// mountsBelow lists the mount points under dir.
func mountsBelow(dir string) (found []string) {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return nil
	}

	for line := range strings.Lines(string(mounts)) {
		if fields := strings.Fields(line); len(fields) > 1 && strings.HasPrefix(fields[1], dir+"/") {
			found = append(found, fields[1])
		}
	}
	return found
}
