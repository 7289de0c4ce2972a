package platformtest

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// socket is the part that all kinds of socket share.
type socket struct {
	owner         *Process
	local, remote netip.AddrPort
	changed       sync.Cond
	closed        bool

	readDeadline, writeDeadline time.Time
}

func (p *Process) socket(local, remote netip.AddrPort) socket {
	return socket{owner: p, local: local, remote: remote, changed: sync.Cond{L: &p.net.mu}}
}

func (s *socket) lock() (unlock func()) { return s.owner.net.lock() }

// check returns the error of an operation with the given deadline.
func (s *socket) check(deadline time.Time) error {
	switch {
	case s.closed:
		return net.ErrClosed
	case !deadline.IsZero() && !time.Now().Before(deadline):
		return os.ErrDeadlineExceeded
	}
	return nil
}

// await waits until there is something to read.
func (s *socket) await(ready func() bool) error {
	for {
		if err := s.check(s.readDeadline); err != nil || ready() {
			return err
		}
		if s.readDeadline.IsZero() {
			s.changed.Wait()
			continue
		}
		timer := s.owner.net.after(time.Until(s.readDeadline), s.changed.Broadcast)
		s.changed.Wait()
		timer.Stop()
	}
}

// closeOnce marks the socket as closed and calls release, unless it was closed already.
func (s *socket) closeOnce(release func()) error {
	if s.closed {
		return net.ErrClosed
	}
	s.closed = true
	s.changed.Broadcast()
	release()
	return nil
}

func (s *socket) SetDeadline(t time.Time) error {
	return cmp.Or(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *socket) SetReadDeadline(t time.Time) error {
	defer s.lock()()
	s.readDeadline = t
	s.changed.Broadcast()
	return s.check(time.Time{})
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	defer s.lock()()
	s.writeDeadline = t
	return s.check(time.Time{})
}

// opError wraps an error as package net does.
func opError(op, network string, at netip.AddrPort, err error) error {
	if err == nil {
		return nil
	}
	return &net.OpError{Op: op, Net: network, Addr: net.TCPAddrFromAddrPort(at), Err: err}
}

// bound returns the socket whose address overlaps with the given one, or nil.
func bound[S any](sockets map[netip.AddrPort]*S, at netip.AddrPort) *S {
	for a, s := range sockets {
		if a == at || (a.Port() == at.Port() && a.Addr().Is4() == at.Addr().Is4() && (a.Addr().IsUnspecified() || at.Addr().IsUnspecified())) {
			return s
		}
	}
	return nil
}

// bind checks the local address of a new socket, and picks a port if it has none. With free, the
// machine need not have the address (IP_FREEBIND).
func bind[S any](p *Process, sockets map[netip.AddrPort]*S, at netip.AddrPort, free bool) (netip.AddrPort, error) {
	if at.Port() == 0 {
		p.lastPort++
		at = netip.AddrPortFrom(at.Addr(), p.lastPort|1<<15)
	}
	switch {
	case p.dead:
		return at, net.ErrClosed
	case !free && !at.Addr().IsUnspecified() && !p.has(at.Addr()):
		return at, syscall.EADDRNOTAVAIL
	case bound(sockets, at) != nil:
		return at, syscall.EADDRINUSE
	}
	return at, nil
}

// source completes the local address of a connection.
func (p *Process) source(given net.Addr, to netip.Addr) (at netip.AddrPort) {
	if a, ok := given.(interface{ AddrPort() netip.AddrPort }); ok {
		at = a.AddrPort()
	}
	ip, own := at.Addr().Unmap(), p.addrs
	if to.IsLoopback() {
		own = loopback
	}
	if i := slices.IndexFunc(own, func(p netip.Prefix) bool { return p.Addr().Is4() == to.Is4() }); !ip.IsValid() && i >= 0 {
		ip = own[i].Addr()
	}
	return netip.AddrPortFrom(ip, at.Port())
}

// Dial implements platform.Platform. Of the options, it uses Timeout and LocalAddr.
func (p *Process) Dial(ctx context.Context, network, address string, options net.Dialer) (net.Conn, error) {
	if network == "unix" {
		return p.dialUnix(address)
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(options.Timeout, connectTimeout))
	defer cancel()
	var c net.Conn
	to, err := p.resolve(ctx, address)
	switch from := p.source(options.LocalAddr, to.Addr()); {
	case err != nil:
	case network == "udp":
		c, err = p.openUDP(from, to, false)
	default:
		if c, err = p.connect(ctx, from, to); err == nil {
			c.(*conn).configure(&options)
		}
	}
	return c, opError("dial", network, to, err)
}
