package clock

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// sinceBoot reads CLOCK_BOOTTIME.
func sinceBoot() int64 {
	var ts unix.Timespec
	// The call never blocks, so it can bypass the scheduler.
	_, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0)
	if errno != 0 {
		// The call cannot fail with these arguments (Linux 2.6.39 and newer).
		panic("clock: CLOCK_BOOTTIME: " + errno.Error())
	}
	return ts.Nano()
}
