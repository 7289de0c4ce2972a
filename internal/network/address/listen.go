package address

import (
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"
)

// ReuseAddr is a net.ListenConfig.Control function for a listener on a floating address. It lets
// the socket bind before the address is on this machine (IP_FREEBIND, which needs no privilege) and
// while connections of an earlier listener linger.
func ReuseAddr(network, _ string, conn syscall.RawConn) error {
	var err error
	setOptions := func(fd uintptr) {
		if err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
			err = fmt.Errorf("set SO_REUSEADDR: %w", err)
			return
		}

		// IPv6 sockets also honor this IPv4 option. IPV6_FREEBIND exists only in newer kernels.
		if err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1); err != nil {
			err = fmt.Errorf("set IP_FREEBIND on a %s socket: %w", network, err)
		}
	}

	if controlErr := conn.Control(setOptions); controlErr != nil {
		return controlErr
	}
	return err
}
