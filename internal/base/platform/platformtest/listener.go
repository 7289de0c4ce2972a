package platformtest

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"holdfast/internal/base/wait"
)

// These are the defaults of Linux.
const (
	connectRetry   = time.Second
	connectTimeout = 127 * time.Second
)

type listener struct {
	socket
	path    string // of a Unix socket
	backlog []*conn
}

// Listen implements platform.Platform. A Control function is taken to set IP_FREEBIND. An empty
// file stands in for a Unix socket.
func (p *Process) Listen(ctx context.Context, network, address string, options net.ListenConfig) (net.Listener, error) {
	var path string
	if network == "unix" {
		path, address = address, "127.0.0.1:0"
	}
	at, err := p.resolve(ctx, address)
	defer p.net.lock()()
	if err == nil {
		at, err = bind(p, p.listeners, at, options.Control != nil)
	}
	if err == nil && path != "" {
		err = os.WriteFile(path, nil, 0o600)
	}
	if err != nil {
		return nil, opError("listen", network, at, err)
	}
	l := &listener{socket: p.socket(at, netip.AddrPort{}), path: path}
	p.listeners[at] = l
	if path != "" {
		p.net.unix[path] = l
	}
	return l, nil
}

// CheckPort implements platform.Platform.
func (p *Process) CheckPort(at netip.AddrPort) error {
	defer p.net.lock()()
	_, err := bind(p, p.listeners, at, true)
	return opError("listen", "tcp", at, err)
}

func (l *listener) Accept() (net.Conn, error) {
	defer l.lock()()
	if err := l.await(func() bool { return len(l.backlog) > 0 }); err != nil {
		return nil, opError("accept", "tcp", l.local, err)
	}
	c := l.backlog[0]
	l.backlog = l.backlog[1:]
	return c, nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.local) }

func (l *listener) Close() error {
	defer l.lock()()
	if l.path != "" && !l.closed {
		_ = os.Remove(l.path) // as in package net
	}
	return l.close()
}

func (l *listener) close() error {
	return l.closeOnce(func() {
		delete(l.owner.listeners, l.local)
		delete(l.owner.net.unix, l.path)
		for _, c := range l.backlog {
			c.abort = true
			_ = c.close()
		}
	})
}

// admit creates both ends of a connection, and returns the client's.
func (l *listener) admit(client *Process, from, to netip.AddrPort) *conn {
	c := client.newConn(from, to)
	s := l.owner.newConn(to, from)
	c.peer, s.peer = s, c
	l.backlog = append(l.backlog, s)
	l.changed.Broadcast()
	return c
}

// dialUnix connects as if the caller had logged in to the listener's machine.
func (p *Process) dialUnix(path string) (net.Conn, error) {
	defer p.net.lock()()
	l := p.net.unix[path]
	if l == nil || p.dead {
		_, err := os.Stat(path)
		return nil, &net.OpError{Op: "dial", Net: "unix", Err: cmp.Or[error](err, syscall.ECONNREFUSED)}
	}
	from, err := bind[listener](l.owner, nil, netip.AddrPortFrom(l.local.Addr(), 0), false)
	return l.admit(&Process{Machine: l.owner.Machine}, from, l.local), err
}

func (p *Process) connect(ctx context.Context, from, to netip.AddrPort) (net.Conn, error) {
	for retry := connectRetry; ; retry *= 2 {
		p.net.mu.Lock()
		m, delay := p.route(to.Addr())
		p.net.mu.Unlock()
		wait.Pause(ctx, 2*delay)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if c, err := p.handshake(m, from, to); c != nil || err != nil {
			return c, err
		}
		wait.Pause(ctx, retry-2*delay)
	}
}

// handshake returns the response to a connection request that has arrived at m, if there is one.
func (p *Process) handshake(m *Machine, from, to netip.AddrPort) (net.Conn, error) {
	defer p.net.lock()()
	from, err := bind(p, p.listeners, from, false)
	if err != nil || m == nil {
		return nil, err
	}
	if p.conns[[2]netip.AddrPort{from, to}] != nil {
		return nil, syscall.EADDRINUSE
	}
	if back, _ := m.routeFrom(to, from); back != p.Machine {
		return nil, nil
	}
	l := bound(m.listeners, to)
	if l == nil {
		return nil, syscall.ECONNREFUSED
	}
	return l.admit(p, from, to), nil
}
