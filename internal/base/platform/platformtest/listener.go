package platformtest

import (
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
		// A Unix socket is simulated as a TCP listener on any loopback port.
		path = address
		address = "127.0.0.1:0"
	}

	// resolve may take the lock itself.
	local, err := p.resolve(ctx, address)
	defer p.net.lock()()
	if err != nil {
		return nil, opError("listen", network, local, err)
	}

	freeBind := options.Control != nil
	local, err = bind(p, p.listeners, local, freeBind)
	if err != nil {
		return nil, opError("listen", network, local, err)
	}
	if path != "" {
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			return nil, opError("listen", network, local, err)
		}
	}

	l := &listener{socket: p.socket(local, netip.AddrPort{} /* remote */), path: path}
	p.listeners[local] = l
	if path != "" {
		p.net.unix[path] = l
	}
	return l, nil
}

// CheckPort implements platform.Platform.
func (p *Process) CheckPort(at netip.AddrPort) error {
	defer p.net.lock()()
	_, err := bind(p, p.listeners, at, true /* freeBind */)
	return opError("listen", "tcp", at, err)
}

func (l *listener) Accept() (net.Conn, error) {
	defer l.lock()()
	if err := l.await(connectionCost, func() bool { return len(l.backlog) > 0 }); err != nil {
		return nil, opError("accept", "tcp", l.local, err)
	}

	c := l.backlog[0]
	l.backlog = l.backlog[1:]
	return c, nil
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.local) }

func (l *listener) Close() error {
	defer l.lock()()
	isUnixSocket := l.path != ""
	if isUnixSocket && !l.closed {
		_ = os.Remove(l.path) // as in package net
	}
	return l.close()
}

func (l *listener) close() error {
	return l.closeOnce(func() {
		delete(l.owner.listeners, l.local)
		delete(l.owner.net.unix, l.path)

		// Connections that were never accepted are reset.
		for _, c := range l.backlog {
			c.resetOnClose = true
			_ = c.close()
		}
	})
}

// admit creates both ends of a connection, and returns the client's.
func (l *listener) admit(client *Process, from, to netip.AddrPort) *conn {
	clientEnd := client.newConn(from, to)
	serverEnd := l.owner.newConn(to, from)
	clientEnd.peer = serverEnd
	serverEnd.peer = clientEnd

	l.backlog = append(l.backlog, serverEnd)
	l.changed.Broadcast()
	return clientEnd
}

// dialUnix connects as if the caller had logged in to the listener's machine.
func (p *Process) dialUnix(path string) (net.Conn, error) {
	defer p.net.lock()()

	server := p.net.unix[path]
	if server == nil || p.dead {
		// As on Linux, the error shows whether the socket's file is missing or was left behind.
		_, err := os.Stat(path)
		if err == nil {
			err = syscall.ECONNREFUSED
		}
		return nil, &net.OpError{Op: "dial", Net: "unix", Err: err}
	}

	anyPort := netip.AddrPortFrom(server.local.Addr(), 0)
	from, err := bind[listener](server.owner, nil /* sockets */, anyPort, false /* freeBind */)
	localClient := &Process{Machine: server.owner.Machine}
	clientEnd := server.admit(localClient, from, server.local)
	return clientEnd, err
}

// connect sends connection requests, with exponential back-off, until one is answered or ctx ends.
func (p *Process) connect(ctx context.Context, from, to netip.AddrPort) (net.Conn, error) {
	for retry := connectRetry; ; retry *= 2 {
		p.net.mu.Lock()
		server, delay := p.route(to.Addr())
		p.net.mu.Unlock()

		roundTrip := 2 * delay
		wait.Pause(ctx, roundTrip)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}

		if c, err := p.handshake(server, from, to); c != nil || err != nil {
			return c, err
		}

		// The request or its response was lost.
		wait.Pause(ctx, retry-roundTrip)
	}
}

// handshake returns the response to a connection request that has arrived at server. Both results
// are nil if the request was lost, in which case server is nil, or if the response is lost.
func (p *Process) handshake(server *Machine, from, to netip.AddrPort) (net.Conn, error) {
	defer p.net.lock()()

	from, err := bind(p, p.listeners, from, false /* freeBind */)
	if err != nil {
		return nil, err
	}
	if server == nil {
		return nil, nil // the request was lost
	}
	if p.conns[[2]netip.AddrPort{from, to}] != nil {
		return nil, syscall.EADDRINUSE
	}

	if back, _ := server.routeFrom(to, from); back != p.Machine {
		return nil, nil // the response is lost
	}

	l := bound(server.listeners, to)
	if l == nil {
		return nil, syscall.ECONNREFUSED
	}
	return l.admit(p, from, to), nil
}
