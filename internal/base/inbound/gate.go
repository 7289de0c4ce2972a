// Package inbound is the only code that accepts connections or receives datagrams on a port. It
// bounds the descriptors, memory and time that peers can consume. A test in test/policy lists all
// ports and checks that none is served in any other way.
package inbound

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"holdfast/internal/base/limit"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// Back-off after a failed accept.
const (
	minBackoff = 5 * time.Millisecond
	maxBackoff = time.Second
)

// Limits bound the connections of a port.
type Limits struct {
	// Name identifies the port in the log.
	Name string
	// Conns is the maximum number of open connections. It must be positive.
	Conns int
	// PerSource is the maximum number of connections from one source; 0 means the same as Conns.
	// The source is the peer's identity if it is authenticated (see Authenticated), and otherwise
	// its IPv4 address or IPv6 /64.
	PerSource int
	// EvictOldest makes the port close its oldest connection when a limit is reached, instead of
	// refusing the new one. It suits anonymous peers with short exchanges, because idle connections
	// then cannot lock them out.
	EvictOldest bool
	// Essential lets the port use part of the descriptor reserve, so that nodes and administrators
	// can connect while NFS clients hold all other descriptors.
	Essential bool
	// ForClients marks a port that serves NFS clients. Such a port accepts connections only as fast
	// as the context's pace.Turnstile allows, and the others wait in the kernel. If it refuses a
	// connection for lack of resources, Shortage reports it.
	ForClients bool
	// Screen, if set, is called in the accept loop before a connection is counted. It returns
	// false to refuse the connection.
	Screen func(net.Conn) bool
}

// Authenticated is a connection that may have proven the identity of its peer.
type Authenticated interface {
	// PeerName returns that identity, or "" if the peer is anonymous.
	PeerName() string
}

// Gate enforces one set of Limits on any number of listeners.
type Gate struct {
	limits     Limits
	log        *slog.Logger
	rejections *limit.RejectionLog
	errFull    error
	slots      *limit.Slots // used only with EvictOldest

	mu      sync.Mutex // guards open and sources, which are used only without EvictOldest
	open    int
	sources map[string]int
}

// NewGate returns a Gate. It panics if the limits are unbounded.
func NewGate(limits Limits, log *slog.Logger) *Gate {
	if limits.Conns <= 0 {
		panic("inbound: " + limits.Name + " has no connection limit")
	}
	limits.PerSource = cmp.Or(limits.PerSource, limits.Conns)

	gate := &Gate{
		limits:     limits,
		log:        log,
		rejections: limit.NewRejectionLog(log, nil /* explain */),
		sources:    make(map[string]int),
		errFull: fmt.Errorf("too many connections for %s: the limit is %d in total and %d per source",
			limits.Name, limits.Conns, limits.PerSource),
	}
	if limits.EvictOldest {
		gate.slots = limit.NewSlots(limits.Conns, limits.PerSource, func(from net.Addr) {
			gate.rejections.Log(from, gate.errFull)
		})
	}
	return gate
}

// OpenConns returns the number of connections that count against the limit.
func (g *Gate) OpenConns() int {
	if g.limits.EvictOldest {
		return g.slots.Taken()
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	return g.open
}

// Serve calls serve in a new goroutine for each connection that the limits admit. The connection
// counts against the limits until serve returns. The serve function owns the connection: it must
// enforce size limits and timeouts on the records it reads, and must return soon after its context
// is canceled.
//
// When ctx is canceled, Serve closes listener, waits for the goroutines and returns nil. It returns
// an error only if listener was closed by other code.
func (g *Gate) Serve(ctx context.Context, listener net.Listener, serve func(context.Context, net.Conn)) error {
	ctx, cancel := context.WithCancel(ctx)
	var handlers sync.WaitGroup
	defer handlers.Wait()
	defer cancel()

	// Closing the listener is the only way to interrupt Accept.
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	defer listener.Close()

	for {
		conn, leave, err := g.accept(ctx, listener)
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}

		handlers.Go(func() {
			defer leave()
			if g.limits.ForClients {
				plan := memory.From(ctx)
				setBuffers(conn, plan.OpenSocket())
				defer plan.CloseSocket()
			}
			serve(ctx, conn)
		})
	}
}

// accept returns the next admitted connection and a function that releases its slot. It fails only
// if listener is closed or ctx is done; all other errors, such as EMFILE, are retried.
func (g *Gate) accept(ctx context.Context, listener net.Listener) (net.Conn, func(), error) {
	backoff := minBackoff
	for {
		if g.limits.ForClients {
			pace.TurnstileFrom(ctx).PassConn()
		}

		conn, err := listener.Accept()
		if err == nil && usesReservedDescriptor(conn, g.limits.Essential) {
			_ = conn.Close() // the peer retries
			err = errDescriptorsLow
		}

		switch {
		case err == nil:
			if leave := g.admit(conn); leave != nil {
				return conn, leave, nil
			}
			reset(conn)
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return nil, nil, fmt.Errorf("accept connections for %s: %w", g.limits.Name, err)
		default:
			if g.limits.ForClients {
				recordShortage(g.limits.Name, err)
			}
			g.log.Error("cannot accept a connection",
				"for", g.limits.Name, "addr", listener.Addr().String(), "err", err, "retry", backoff)
			wait.Pause(ctx, backoff)
			backoff = min(2*backoff, maxBackoff)
		}
	}
}

// admit counts a connection and returns a function that releases its slot, or nil if the connection
// is refused.
func (g *Gate) admit(conn net.Conn) (leave func()) {
	if g.limits.Screen != nil && !g.limits.Screen(conn) {
		return nil
	}
	if g.limits.EvictOldest {
		// A new connection always gets a slot.
		return g.slots.Take(conn)
	}

	source := sourceOf(conn)
	if !g.enter(source) {
		// Only a full port is a shortage. One source that is at its own limit is not.
		if g.limits.ForClients && g.OpenConns() >= g.limits.Conns {
			recordShortage(g.limits.Name, g.errFull)
		}
		g.rejections.Log(conn.RemoteAddr(), g.errFull)
		return nil
	}
	return func() { g.leave(source) }
}

// enter counts a connection from source. It returns false instead if the port already has
// Limits.Conns connections, or the source has Limits.PerSource.
func (g *Gate) enter(source string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.open >= g.limits.Conns || g.sources[source] >= g.limits.PerSource {
		return false
	}

	g.open++
	g.sources[source]++
	return true
}

// leave undoes enter.
func (g *Gate) leave(source string) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.open--
	g.sources[source]--
	if g.sources[source] == 0 {
		delete(g.sources, source)
	}
}

// sourceOf returns the key under which a connection counts against Limits.PerSource.
func sourceOf(conn net.Conn) string {
	if peer, ok := conn.(Authenticated); ok {
		if name := peer.PeerName(); name != "" {
			return name
		}
	}
	return limit.Source(conn.RemoteAddr()).String()
}

// setBuffers fixes the size of both buffers of a socket, unless bytes is 0.
func setBuffers(conn net.Conn, bytes int) {
	socket, ok := conn.(interface {
		SetReadBuffer(bytes int) error
		SetWriteBuffer(bytes int) error
	})
	if ok && bytes > 0 {
		// These fail only if the connection is closed.
		_ = socket.SetReadBuffer(bytes)
		_ = socket.SetWriteBuffer(bytes)
	}
}

// reset closes a refused connection without leaving its socket in TIME_WAIT.
func reset(conn net.Conn) {
	if tcp, ok := conn.(platform.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the peer is gone
	}
	_ = conn.Close()
}
