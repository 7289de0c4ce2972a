package inbound

import (
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// reservedDescriptors is the number of file descriptors held in reserve, capped at half of the
// process's limit. Essential ports may use half of the reserve; the rest is for storage.
const reservedDescriptors = 4096

// errDescriptorsLow explains why a connection was refused: accepting it used one of the reserved
// descriptors.
var errDescriptorsLow = errors.New("the process is almost out of file descriptors: " +
	"raise the limit (LimitNOFILE in the systemd unit, or `ulimit -Hn`)")

// DescriptorsForConns returns how many descriptors may be in use before clients are refused.
func DescriptorsForConns() uint64 { return usableDescriptors(false /* essential */) }

// usableDescriptors returns how many descriptors may be in use before a port refuses connections.
// essential is the port's Limits.Essential.
func usableDescriptors(essential bool) uint64 {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 0 // cannot happen
	}

	reserved := min(limit.Cur/2, reservedDescriptors)
	if essential {
		// Essential ports may use half of the reserve. The rest is for storage.
		reserved /= 2
	}
	return limit.Cur - reserved
}

// usesReservedDescriptor reports whether conn uses a reserved descriptor. The kernel allocates the
// lowest free descriptor, so the descriptor's number shows how many are in use. essential is the
// Limits.Essential of the port that accepted conn.
func usesReservedDescriptor(conn net.Conn, essential bool) bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false // already closed
	}

	number := uint64(0)
	if err := raw.Control(func(fd uintptr) { number = uint64(fd) }); err != nil {
		return false // already closed
	}
	return number >= usableDescriptors(essential)
}
