package platform

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"
)

// CheckPort binds a socket to addr, but does not listen on it, so that no client can connect.
func (system) CheckPort(addr netip.AddrPort) error {
	family := unix.AF_INET
	var sockaddr unix.Sockaddr
	if ip := addr.Addr(); ip.Is4() {
		sockaddr = &unix.SockaddrInet4{Addr: ip.As4(), Port: int(addr.Port())}
	} else {
		family = unix.AF_INET6
		sockaddr = &unix.SockaddrInet6{Addr: ip.As16(), Port: int(addr.Port())}
	}

	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open a socket: %w", err)
	}
	defer unix.Close(fd)

	// Package net sets SO_REUSEADDR on listeners too. IP_FREEBIND allows an address that the
	// machine does not have.
	options := []struct{ level, name int }{
		{level: unix.SOL_SOCKET, name: unix.SO_REUSEADDR},
		{level: unix.SOL_IP, name: unix.IP_FREEBIND},
	}
	for _, option := range options {
		if err := unix.SetsockoptInt(fd, option.level, option.name, 1); err != nil {
			return fmt.Errorf("set socket option: %w", err)
		}
	}

	if err := unix.Bind(fd, sockaddr); err != nil {
		return fmt.Errorf("listen on %s: %w", addr, err)
	}
	return nil
}
