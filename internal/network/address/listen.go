package address

import (
	"fmt"
	"net"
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

// A client that has had its request acknowledged only waits for the reply, and sends nothing to
// which the next holder of the address could answer with a reset. That holder tickles the
// connections that it knows of. A new connection is not among them yet, and the short ones of
// mounts and Kerberos handshakes never are. Their clients would wait for 25 seconds or more.

// ProtectNewConns keeps the new connections of a listener on a floating address from being left in
// that state, as far as that can be done:
//
//   - They acknowledge a request only with its reply, or after 40 ms, so their clients retransmit
//     if the machine dies.
//   - They can still send when the address has gone (IP_TRANSPARENT), as it has when a killed
//     process's sockets are closed and send a reset.
//   - They send a keepalive probe every second until they are accepted and tuned. If the process is
//     frozen, the client's answer to a probe reaches the next holder, as after a tickle.
func ProtectNewConns(listener net.Listener) {
	setOption(listener, unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0)
	setOption(listener, unix.SOL_IP, unix.IP_TRANSPARENT, 1)

	const probeSeconds, probes = 1, 60
	setOption(listener, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, probeSeconds)
	setOption(listener, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, probeSeconds)
	setOption(listener, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, probes)
	setOption(listener, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
}

// ExpectTickle ends the second protection of ProtectNewConns, for a connection whose client will be
// tickled. A tickle comes when the address is served again. A reset comes earlier, so the client's
// first attempt to reconnect would be lost, and the second follows only after a second.
func ExpectTickle(conn net.Conn) {
	if wrapper, ok := conn.(interface{ NetConn() net.Conn }); ok {
		ExpectTickle(wrapper.NetConn())
		return
	}
	setOption(conn, unix.SOL_IP, unix.IP_TRANSPARENT, 0)
}

// setOption sets an option of a socket, if it is one and the process has the right to.
func setOption(socket any, level, option, value int) {
	kernelSocket, ok := socket.(syscall.Conn)
	if !ok {
		return
	}
	if raw, err := kernelSocket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), level, option, value) })
	}
}
