package platformtest

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"holdfast/internal/base/platform"
)

type udpConn struct {
	socket
	inbox []datagram
}

type datagram struct {
	from netip.AddrPort
	data []byte
}

// ListenUDP implements platform.Platform. A Control function is taken to set IP_FREEBIND.
func (p *Process) ListenUDP(
	ctx context.Context, network, address string, options net.ListenConfig,
) (platform.UDPConn, error) {
	local, err := p.resolve(ctx, address)
	if err != nil {
		return nil, opError("listen", network, local, err)
	}

	freeBind := options.Control != nil
	udp, err := p.openUDP(local, netip.AddrPort{} /* remote */, freeBind)
	return udp, opError("listen", network, local, err)
}

func (p *Process) openUDP(local, remote netip.AddrPort, freeBind bool) (platform.UDPConn, error) {
	defer p.net.lock()()
	local, err := bind(p, p.udp, local, freeBind)
	if err != nil {
		return nil, err
	}

	p.udp[local] = &udpConn{socket: p.socket(local, remote)}
	return p.udp[local], nil
}

func (u *udpConn) ReadMsgUDPAddrPort(buf, _ []byte) (n, oobn, flags int, from netip.AddrPort, err error) {
	defer u.lock()()
	if err := u.await(readCost, func() bool { return len(u.inbox) > 0 }); err != nil {
		return 0, 0, 0, from, opError("read", "udp", u.local, err)
	}

	packet := u.inbox[0]
	u.inbox = u.inbox[1:]
	if len(packet.data) > len(buf) {
		flags = syscall.MSG_TRUNC
	}
	n = copy(buf, packet.data)
	return n, 0, flags, packet.from, nil
}

func (u *udpConn) WriteMsgUDPAddrPort(data, _ []byte, to netip.AddrPort) (n, oobn int, err error) {
	defer u.lock()()
	if err := u.check(u.writeDeadline); err != nil {
		return 0, 0, opError("write", "udp", to, err)
	}

	packet := datagram{from: u.local, data: slices.Clone(data)}
	if packet.from.Addr().IsUnspecified() {
		packet.from = u.owner.source(&net.UDPAddr{Port: int(packet.from.Port())}, to.Addr())
	}

	u.owner.transmit(len(data), func() { u.send(packet, to) })
	return len(data), 0, nil
}

func (u *udpConn) send(packet datagram, to netip.AddrPort) {
	if receiver, delay := u.owner.routeFrom(packet.from, to); receiver != nil {
		receiver.net.after(delay, func() {
			if peer := bound(receiver.udp, to); peer != nil {
				peer.inbox = append(peer.inbox, packet)
				peer.changed.Broadcast()
			}
		})
	}
}

func (u *udpConn) Read(b []byte) (int, error) {
	n, _, _, _, err := u.ReadMsgUDPAddrPort(b, nil)
	return n, err
}

func (u *udpConn) Write(b []byte) (int, error) {
	n, _, err := u.WriteMsgUDPAddrPort(b, nil, u.remote)
	return n, err
}

func (u *udpConn) Close() error {
	defer u.lock()()
	return u.close()
}

func (u *udpConn) close() error { return u.closeOnce(func() { delete(u.owner.udp, u.local) }) }

func (u *udpConn) LocalAddr() net.Addr     { return net.UDPAddrFromAddrPort(u.local) }
func (u *udpConn) RemoteAddr() net.Addr    { return net.UDPAddrFromAddrPort(u.remote) }
func (u *udpConn) SetReadBuffer(int) error { return nil }
