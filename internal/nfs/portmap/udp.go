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

// maxDatagram is the maximum request size: headers with the largest credentials that RFC 5531
// allows, plus three strings.
const maxDatagram = 2 << 10

// maxAmplification is the maximum size of a UDP reply, as a multiple of the request size.
const maxAmplification = 2

// ListenUDP opens a socket on an address that need not be assigned to an interface yet. On an
// unspecified address, the socket reports each request's destination address. SO_REUSEADDR is not
// set, because the socket would then steal requests from another program's socket.
func ListenUDP(ctx context.Context, addr netip.AddrPort) (platform.UDPConn, error) {
	lc := net.ListenConfig{Control: func(network, _ string, c syscall.RawConn) error {
		var err error
		ctlErr := c.Control(func(fd uintptr) {
			if err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1); err != nil {
				err = fmt.Errorf("set IP_FREEBIND on a %s socket: %w", network, err)
				return
			}
			if addr.Addr() == netip.IPv4Unspecified() {
				err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_PKTINFO, 1)
			}
			if addr.Addr() == netip.IPv6Unspecified() {
				err = unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_RECVPKTINFO, 1)
			}
		})
		return errors.Join(ctlErr, err)
	}}
	return platform.From(ctx).ListenUDP(ctx, family("udp", addr.Addr()), addr.String(), lc)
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
func (s *Server) answerUDP(conn platform.UDPConn, bound netip.Addr, d inbound.Datagram) {
	local, control := bound, []byte(nil)
	if bound.IsUnspecified() {
		local, control = destinationAddress(d.Control)
		if !local.IsValid() {
			return
		}
	}
	reply, err := answer(&request{record: d.Data, local: local, proto: protoUDP, entries: s.entries(local)})
	if err != nil || reply == nil {
		return
	}
	if _, _, err := conn.WriteMsgUDPAddrPort(reply, control, d.From); err != nil {
		s.log.Debug("cannot reply to a port mapper query", "from", d.From, "err", err)
	}
}

// destinationAddress returns the address that a datagram was sent to, and the control message that
// sends the reply from that address.
func destinationAddress(oob []byte) (netip.Addr, []byte) {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return netip.Addr{}, nil
	}
	for _, m := range messages {
		switch {
		case m.Header.Level == unix.SOL_IP && m.Header.Type == unix.IP_PKTINFO && len(m.Data) >= unix.SizeofInet4Pktinfo:
			// struct in_pktinfo: index, local address, address in the header.
			ip := [4]byte(m.Data[4:8])
			return netip.AddrFrom4(ip), unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: ip})
		case m.Header.Level == unix.SOL_IPV6 && m.Header.Type == unix.IPV6_PKTINFO && len(m.Data) >= unix.SizeofInet6Pktinfo:
			ip := [16]byte(m.Data[:16])
			return netip.AddrFrom16(ip), unix.PktInfo6(&unix.Inet6Pktinfo{Addr: ip})
		}
	}
	return netip.Addr{}, nil
}
