package portmap

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/platform"
)

// maxDatagramBytes is the maximum request size: headers with the largest credentials that RFC 5531
// allows, plus three strings.
const maxDatagramBytes = 2 << 10

// maxAmplification is the maximum size of a UDP reply, as a multiple of the request size.
const maxAmplification = 2

// ListenUDP opens a socket on an address that need not be assigned to an interface yet. On an
// unspecified address, the socket reports each request's destination address. SO_REUSEADDR is not
// set, because the socket would then steal requests from another program's socket.
func ListenUDP(ctx context.Context, addr netip.AddrPort) (platform.UDPConn, error) {
	control := func(network, _ string, raw syscall.RawConn) error {
		var optionErr error
		controlErr := raw.Control(func(fd uintptr) {
			optionErr = setUDPOptions(int(fd), network, addr.Addr())
		})
		return errors.Join(controlErr, optionErr)
	}

	listenConfig := net.ListenConfig{Control: control}
	return platform.From(ctx).ListenUDP(ctx, family("udp", addr.Addr()), addr.String(), listenConfig)
}

// setUDPOptions prepares a socket that ListenUDP is about to bind to ip.
func setUDPOptions(fd int, network string, ip netip.Addr) error {
	// The address may not be assigned to an interface yet.
	if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_FREEBIND, 1); err != nil {
		return fmt.Errorf("set IP_FREEBIND on a %s socket: %w", network, err)
	}

	// A socket on all addresses must be told to which one each request was sent.
	switch ip {
	case netip.IPv4Unspecified():
		return unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_PKTINFO, 1)
	case netip.IPv6Unspecified():
		return unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_RECVPKTINFO, 1)
	}
	return nil
}

// family restricts a network name to one address family, so that the unspecified IPv6 address does
// not also cover IPv4.
func family(network string, ip netip.Addr) string {
	if ip.Is6() {
		return network + "6"
	}
	return network + "4"
}

// answerUDP answers a request that arrived on conn, which is bound to the given address.
func (s *Server) answerUDP(conn platform.UDPConn, bound netip.Addr, datagram inbound.Datagram) {
	local := bound
	var control []byte
	if bound.IsUnspecified() {
		// The reply must name, and come from, the address that the client has asked.
		local, control = destinationAddress(datagram.Control)
		if !local.IsValid() {
			return
		}
	}

	reply, err := answer(&request{record: datagram.Data, local: local, proto: protoUDP, entries: s.entries(local)})
	if err != nil || reply == nil {
		return
	}
	if _, _, err := conn.WriteMsgUDPAddrPort(reply, control, datagram.From); err != nil {
		s.log.Debug("cannot reply to a port mapper query", "from", datagram.From, "err", err)
	}
}

// destinationAddress returns the address that a datagram was sent to, and the control message that
// sends the reply from that address.
func destinationAddress(oob []byte) (netip.Addr, []byte) {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return netip.Addr{}, nil
	}

	for _, msg := range messages {
		isInfo4 := msg.Header.Level == unix.SOL_IP && msg.Header.Type == unix.IP_PKTINFO
		isInfo6 := msg.Header.Level == unix.SOL_IPV6 && msg.Header.Type == unix.IPV6_PKTINFO
		switch {
		case isInfo4 && len(msg.Data) >= unix.SizeofInet4Pktinfo:
			// struct in_pktinfo: index, local address, address in the header.
			ip := [4]byte(msg.Data[4:8])
			return netip.AddrFrom4(ip), unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: ip})
		case isInfo6 && len(msg.Data) >= unix.SizeofInet6Pktinfo:
			// struct in6_pktinfo: address, index.
			ip := [16]byte(msg.Data[:16])
			return netip.AddrFrom16(ip), unix.PktInfo6(&unix.Inet6Pktinfo{Addr: ip})
		}
	}
	return netip.Addr{}, nil
}
