package platform

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os/exec"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/clock"
)

// OS is the machine on which this process runs.
var OS Platform = system{Resolver: net.DefaultResolver}

type system struct {
	clock.System
	*net.Resolver
}

func (system) Listen(ctx context.Context, network, address string, options net.ListenConfig) (net.Listener, error) {
	return options.Listen(ctx, network, address)
}

func (system) ListenUDP(ctx context.Context, network, address string, options net.ListenConfig) (UDPConn, error) {
	conn, err := options.ListenPacket(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UDPConn), nil
}

func (system) Dial(ctx context.Context, network, address string, options net.Dialer) (net.Conn, error) {
	return options.DialContext(ctx, network, address)
}

func (system) CheckPort(addr netip.AddrPort) error {
	family, to := unix.AF_INET, unix.Sockaddr(nil)
	if ip := addr.Addr(); ip.Is4() {
		to = &unix.SockaddrInet4{Addr: ip.As4(), Port: int(addr.Port())}
	} else {
		family, to = unix.AF_INET6, &unix.SockaddrInet6{Addr: ip.As16(), Port: int(addr.Port())}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open a socket: %w", err)
	}
	defer unix.Close(fd)
	for _, o := range []struct{ level, name int }{{unix.SOL_SOCKET, unix.SO_REUSEADDR}, {unix.SOL_IP, unix.IP_FREEBIND}} {
		if err := unix.SetsockoptInt(fd, o.level, o.name, 1); err != nil {
			return fmt.Errorf("set socket option: %w", err)
		}
	}
	if err := unix.Bind(fd, to); err != nil {
		return fmt.Errorf("listen on %s: %w", addr, err)
	}
	return nil
}

func (system) Interfaces() ([]net.Interface, error) { return net.Interfaces() }

func (system) Addrs(of *net.Interface) ([]netip.Prefix, error) {
	query := net.InterfaceAddrs
	if of != nil {
		query = of.Addrs
	}
	list, err := query()
	if err != nil {
		return nil, fmt.Errorf("list this machine's addresses: %w", err)
	}
	var own []netip.Prefix
	for _, a := range list {
		n, ok := a.(*net.IPNet)
		if !ok {
			continue
		}
		if ip, ok := netip.AddrFromSlice(n.IP); ok {
			bits, _ := n.Mask.Size()
			own = append(own, netip.PrefixFrom(ip.Unmap(), bits))
		}
	}
	return own, nil
}

func (system) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, name, args...)
}
