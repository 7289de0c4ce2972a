package work

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// setGroups sets the supplementary groups of the calling thread only. The standard library's
// Setgroups would change all threads.
func setGroups(groups []uint32) error {
	list := unsafe.SliceData(groups)
	_, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(list)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}
