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
func (p *Process) ListenUDP(ctx context.Context, network, address string, options net.ListenConfig) (u platform.UDPConn, err error) {
	at, err := p.resolve(ctx, address)
	if err == nil {
		u, err = p.openUDP(at, netip.AddrPort{}, options.Control != nil)
	}
	return u, opError("listen", network, at, err)
}

func (p *Process) openUDP(local, remote netip.AddrPort, free bool) (platform.UDPConn, error) {
	defer p.net.lock()()
	local, err := bind(p, p.udp, local, free)
	if err != nil {
		return nil, err
	}
	p.udp[local] = &udpConn{socket: p.socket(local, remote)}
	return p.udp[local], nil
}

func (u *udpConn) ReadMsgUDPAddrPort(b, _ []byte) (n, oobn, flags int, from netip.AddrPort, err error) {
	defer u.lock()()
	if err := u.await(func() bool { return len(u.inbox) > 0 }); err != nil {
		return 0, 0, 0, from, opError("read", "udp", u.local, err)
	}
	d := u.inbox[0]
	u.inbox = u.inbox[1:]
	if len(d.data) > len(b) {
		flags = syscall.MSG_TRUNC
	}
	return copy(b, d.data), 0, flags, d.from, nil
}

func (u *udpConn) WriteMsgUDPAddrPort(b, _ []byte, to netip.AddrPort) (n, oobn int, err error) {
	defer u.lock()()
	if err := u.check(u.writeDeadline); err != nil {
		return 0, 0, opError("write", "udp", to, err)
	}
	d := datagram{u.local, slices.Clone(b)}
	if d.from.Addr().IsUnspecified() {
		d.from = u.owner.source(&net.UDPAddr{Port: int(d.from.Port())}, to.Addr())
	}
	if m, delay := u.owner.routeFrom(d.from, to); m != nil {
		m.net.after(delay, func() {
			if peer := bound(m.udp, to); peer != nil {
				peer.inbox = append(peer.inbox, d)
				peer.changed.Broadcast()
			}
		})
	}
	return len(b), 0, nil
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
