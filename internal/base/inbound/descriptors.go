package inbound

import (
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// keptDescriptors is how many of the process's descriptors are reserved, or half of them if there
// are few. Essential ports may use half of the reserve; the rest is for storage.
const keptDescriptors = 4096

// errScarce is why a connection is not served that has one of those.
var errScarce = errors.New("nearly all descriptors that this process may have are in use: allow more (LimitNOFILE in the systemd unit, or `ulimit -Hn`)")

// DescriptorsForConns returns how many descriptors may be in use before clients are refused.
func DescriptorsForConns() uint64 { return usableDescriptors(false) }

func usableDescriptors(essential bool) uint64 {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 0 // it never fails
	}
	kept := min(limit.Cur/2, keptDescriptors)
	if essential {
		kept /= 2
	}
	return limit.Cur - kept
}

// isScarce reports whether a connection has one of the last descriptors. The kernel gives out the
// lowest that is free, so that its number tells how many are in use.
func isScarce(nc net.Conn, essential bool) bool {
	c, ok := nc.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return false // it is closed
	}
	number := uint64(0)
	if err := raw.Control(func(fd uintptr) { number = uint64(fd) }); err != nil {
		return false // the same
	}
	return number >= usableDescriptors(essential)
}
