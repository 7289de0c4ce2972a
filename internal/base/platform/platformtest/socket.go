package platformtest

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"os"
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

	lastTurn time.Time     // when its reader last got the CPU
	ranFor   time.Duration // the cost of the reader's turns since it last blocked
}

func (p *Process) socket(local, remote netip.AddrPort) socket {
	return socket{owner: p, local: local, remote: remote, changed: sync.Cond{L: &p.net.mu}}
}

func (s *socket) lock() (unlock func()) { return s.owner.net.lock() }

// check returns an error if the socket is closed or the deadline, unless it is zero, has passed.
func (s *socket) check(deadline time.Time) error {
	switch {
	case s.closed:
		return net.ErrClosed
	case !deadline.IsZero() && !time.Now().Before(deadline):
		return os.ErrDeadlineExceeded
	}
	return nil
}

// await waits until ready returns true and the process has CPU time for work of the given cost. It
// fails if the socket is closed or its read deadline passes. The network's lock must be held.
func (s *socket) await(cost time.Duration, ready func() bool) error {
	for {
		if err := s.awaitReady(ready); err != nil {
			return err
		}

		// Another reader may take the input meanwhile.
		s.awaitTurn(cost)
		if !s.closed && ready() {
			return nil
		}
	}
}

// awaitReady is like await, but needs no CPU time.
func (s *socket) awaitReady(ready func() bool) error {
	for {
		// A deadline that passes during a pause wins against input that has arrived in time, as it
		// can in Go, which looks at its timers first.
		if s.owner.paused() {
			s.awaitTurn(0 /* cost */)
		}
		if err := s.check(s.readDeadline); err != nil {
			return err
		}
		if ready() {
			return nil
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
	readErr := s.SetReadDeadline(t)
	writeErr := s.SetWriteDeadline(t)
	if readErr != nil {
		return readErr
	}
	return writeErr
}

func (s *socket) SetReadDeadline(t time.Time) error {
	defer s.lock()()
	s.readDeadline = t
	s.changed.Broadcast() // a read that is waiting must see the new deadline
	return s.check(time.Time{} /* no deadline */)
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	defer s.lock()()
	s.writeDeadline = t
	return s.check(time.Time{} /* no deadline */)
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
	for local, s := range sockets {
		samePort := local.Port() == at.Port()
		sameFamily := local.Addr().Is4() == at.Addr().Is4()
		wildcard := local.Addr().IsUnspecified() || at.Addr().IsUnspecified()
		overlaps := samePort && sameFamily && wildcard
		if local == at || overlaps {
			return s
		}
	}
	return nil
}

// bind checks the local address of a new socket against the existing sockets, and picks a port if
// it has none. With freeBind, the machine need not have the address (IP_FREEBIND).
func bind[S any](
	process *Process, sockets map[netip.AddrPort]*S, local netip.AddrPort, freeBind bool,
) (netip.AddrPort, error) {
	if local.Port() == 0 {
		const firstEphemeralPort = 1 << 15
		process.lastPort++
		local = netip.AddrPortFrom(local.Addr(), process.lastPort|firstEphemeralPort)
	}

	mustHaveAddress := !freeBind && !local.Addr().IsUnspecified()
	switch {
	case process.dead:
		return local, net.ErrClosed
	case mustHaveAddress && !process.has(local.Addr()):
		return local, syscall.EADDRNOTAVAIL
	case bound(sockets, local) != nil:
		return local, syscall.EADDRINUSE
	}
	return local, nil
}

// source returns the local address of a connection. given is the dialer's local address, and may be
// nil. If it has no IP address, the result has the machine's first address of the destination's
// family, or a loopback address for a loopback destination.
func (p *Process) source(given net.Addr, to netip.Addr) netip.AddrPort {
	var local netip.AddrPort
	if addr, ok := given.(interface{ AddrPort() netip.AddrPort }); ok {
		local = addr.AddrPort()
	}
	if local.Addr().IsValid() {
		return netip.AddrPortFrom(local.Addr().Unmap(), local.Port())
	}

	own := p.addrs
	if to.IsLoopback() {
		own = loopback
	}
	for _, prefix := range own {
		if prefix.Addr().Is4() == to.Is4() {
			return netip.AddrPortFrom(prefix.Addr(), local.Port())
		}
	}
	return local
}

// Dial implements platform.Platform. Of the options, it uses Timeout and LocalAddr, and Control as
// described at Link.MTU.
func (p *Process) Dial(ctx context.Context, network, address string, options net.Dialer) (net.Conn, error) {
	if network == "unix" {
		return p.dialUnix(address)
	}

	ctx, cancel := context.WithTimeout(ctx, cmp.Or(options.Timeout, connectTimeout))
	defer cancel()

	to, err := p.resolve(ctx, address)
	if err != nil {
		return nil, opError("dial", network, to, err)
	}
	from := p.source(options.LocalAddr, to.Addr())

	if network == "udp" {
		udp, err := p.openUDP(from, to, false /* freeBind */)
		return udp, opError("dial", network, to, err)
	}

	p.work(connectionCost)
	tcp, err := p.connect(ctx, from, to)
	p.work(0 /* cost */) // the process must run to learn the result
	if err != nil {
		return nil, opError("dial", network, to, err)
	}
	tcp.(*conn).configure(&options)
	return tcp, nil
}
