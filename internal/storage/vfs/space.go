package vfs

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Kind is the type of a file system: its magic number from statfs(2).
type Kind uint32

// The file systems that copy on write.
const (
	Btrfs Kind = unix.BTRFS_SUPER_MAGIC
	ZFS   Kind = 0x2fc12fc1
)

// CopiesOnWrite reports whether the file system needs new space for every overwrite.
func (k Kind) CopiesOnWrite() bool { return k == Btrfs || k == ZFS }

// KindOf returns the type of a file's file system, or 0 if the file is closed or not from OS. A
// simulated file can name a type with a method Kind.
func KindOf(f File) Kind {
	if simulated, ok := f.(interface{ Kind() Kind }); ok {
		return simulated.Kind()
	}

	var stat unix.Statfs_t
	if file, ok := f.(*osFile); ok {
		_ = file.control("fstatfs", func(fd int) error { return unix.Fstatfs(fd, &stat) }) // the type stays 0
	}
	return Kind(stat.Type)
}

// Space describes a file system of the operating system, in bytes.
type Space struct {
	Kind        Kind
	Free, Total uint64
	// Unusable is neither in use nor part of Free, such as the blocks that ext4 reserves for root.
	Unusable uint64
	// Uncommitted is what has been written since Btrfs last committed a transaction. It is not part
	// of Free, and neither is the space that has been freed since then; see Commit.
	Uncommitted uint64
}

// Margin returns the bytes by which Free may fall at once without further writes. Btrfs takes space
// for its metadata in chunks of twice 256 MiB, or twice 1 GiB if it is larger than 50 GiB. ZFS
// counts up to 4 GiB of writes only some seconds later.
func (s Space) Margin() uint64 {
	if !s.Kind.CopiesOnWrite() {
		return 0
	}
	ifSmall := min(s.Total/4, 512<<20)
	ifLarge := min(s.Total/16, 4<<30)
	return max(ifSmall, ifLarge)
}

// SpaceOf measures the file system that holds dir.
func SpaceOf(dir string) (Space, error) {
	space, err := statSpace(dir)
	if err != nil || space.Kind != Btrfs {
		return space, err
	}

	// Btrfs leaves even synced writes out of statfs until its next commit, half a minute later.
	sys, err := BtrfsSysDir(dir)
	if err != nil {
		return space, nil // a late figure is better than none
	}

	// Written bytes pass from the first counter to the second, and then to statfs. In this order of
	// reading, none are missed.
	uncommitted := readCounter(sys + "/allocation/data/bytes_may_use")
	uncommitted += readCounter(sys + "/allocation/data/bytes_reserved")
	space, err = statSpace(dir)
	space.Uncommitted = uncommitted
	space.Free -= min(space.Free, uncommitted)
	return space, err
}

func statSpace(dir string) (Space, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return Space{}, &fs.PathError{Op: "get the free space of", Path: dir, Err: err}
	}
	unit := uint64(stat.Frsize)
	return Space{
		Kind:     Kind(stat.Type),
		Free:     stat.Bavail * unit,
		Total:    stat.Blocks * unit,
		Unusable: (stat.Bfree - min(stat.Bfree, stat.Bavail)) * unit,
	}, nil
}

// readCounter returns the number in a file of sysfs, or 0 if that is hidden from this process.
func readCounter(name string) uint64 {
	text, _ := os.ReadFile(name)
	number, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	return number
}

// btrfsInfo is BTRFS_IOC_FS_INFO of linux/btrfs.h, which needs no privileges.
const btrfsInfo = 0x8400941f

// BtrfsSysDir returns the directory in /sys that describes the file system of dir, which is the
// same for all of its subvolumes. It fails unless that is Btrfs.
func BtrfsSysDir(dir string) (string, error) {
	var info [1024]byte
	if err := ioctlDir(dir, btrfsInfo, info[:]); err != nil {
		return "", err
	}
	id := info[16:32]
	return fmt.Sprintf("/sys/fs/btrfs/%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:]), nil
}

// Commit syncs the whole file system of dir. Btrfs then frees the space of removed and overwritten
// data. BTRFS_IOC_START_SYNC would spare the page cache, but can block until the next regular
// commit.
func Commit(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}

// HasNoCOW reports whether dir is known to have the attribute that `chattr +C` sets.
func HasNoCOW(dir string) bool {
	const noCOW = 0x00800000 // FS_NOCOW_FL
	var flags [8]byte
	err := ioctlDir(dir, unix.FS_IOC_GETFLAGS, flags[:])
	return err == nil && binary.NativeEndian.Uint32(flags[:])&noCOW != 0
}

func ioctlDir(dir string, request uintptr, arg []byte) error {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: dir, Err: err}
	}
	defer unix.Close(fd)

	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(&arg[0])))
	if errno != 0 {
		return &fs.PathError{Op: "ioctl", Path: dir, Err: errno}
	}
	return nil
}
