package platform

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os/exec"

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

func (system) Interfaces() ([]net.Interface, error) { return net.Interfaces() }

func (system) Addrs(iface *net.Interface) ([]netip.Prefix, error) {
	query := net.InterfaceAddrs
	if iface != nil {
		query = iface.Addrs
	}
	list, err := query()
	if err != nil {
		return nil, fmt.Errorf("list this machine's addresses: %w", err)
	}

	var own []netip.Prefix
	for _, addr := range list {
		network, ok := addr.(*net.IPNet)
		if !ok {
			continue
		}
		if ip, ok := netip.AddrFromSlice(network.IP); ok {
			bits, _ := network.Mask.Size()
			own = append(own, netip.PrefixFrom(ip.Unmap(), bits))
		}
	}
	return own, nil
}

func (system) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, name, args...)
}
