package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/limit"
	"holdfast/internal/network/identity"
)

// Options configures a Mux. Zero values select the defaults.
type Options struct {
	// Logger defaults to slog.Default().
	Logger *slog.Logger
	// HandshakeTimeout limits the time for the handshake and for handing the connection to its
	// listener; default 5 s.
	HandshakeTimeout time.Duration
	// UserTimeout is how long sent bytes may stay unacknowledged before a connection counts as dead
	// (TCP_USER_TIMEOUT); default 3 s.
	UserTimeout time.Duration
	// MaxHandshakes and MaxPerSource limit the handshakes in progress, in total and per source
	// address; defaults 256 and 64. Beyond these limits the oldest handshake is dropped.
	MaxHandshakes, MaxPerSource int
	// MaxPerSecond limits the handshakes that one address may start per second, because each costs
	// CPU time. An address that has an authenticated connection is exempt. Default 50.
	MaxPerSecond int
	// MaxUnauthenticated and MaxUnauthenticatedPerSource limit the open connections of
	// unauthenticated peers, in total and per source address; defaults 64 and 4. Further
	// connections are refused.
	MaxUnauthenticated, MaxUnauthenticatedPerSource int
	// Paths, if not nil, monitors the connections to nodes.
	Paths *Paths
	// Authorize, if not nil, is an additional check for peers with a valid certificate. It returns
	// an error if p is not allowed to use proto. It is not called for unauthenticated peers.
	Authorize func(p identity.Peer, proto string) error
}

func (o Options) withDefaults() Options {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.HandshakeTimeout = cmp.Or(o.HandshakeTimeout, 5*time.Second)
	o.MaxHandshakes = cmp.Or(o.MaxHandshakes, 256)
	o.MaxPerSource = cmp.Or(o.MaxPerSource, 64)
	o.MaxPerSecond = cmp.Or(o.MaxPerSecond, 50)
	o.MaxUnauthenticated = cmp.Or(o.MaxUnauthenticated, 64)
	o.MaxUnauthenticatedPerSource = cmp.Or(o.MaxUnauthenticatedPerSource, 4)
	return o
}

// Mux is a node's port. It dispatches accepted connections by protocol.
type Mux struct {
	ln         net.Listener
	opts       Options
	cfg        *tls.Config
	handshakes *inbound.Gate
	rateLimit  *limit.Rate
	rejections *limit.RejectionLog

	ctx    context.Context
	cancel context.CancelFunc

	mu        sync.Mutex
	listeners map[string]*listener
	conns     map[*Conn]struct{}
	sources   sources
}

// Listen returns a Mux that takes ownership of ln. No connections are accepted until Serve is
// called.
func Listen(ln net.Listener, creds *identity.Credentials, opts Options) *Mux {
	opts = opts.withDefaults()
	m := &Mux{
		ln: ln, opts: opts,
		rejections: limit.NewRejectionLog(opts.Logger, reason, reasons...),
		listeners:  make(map[string]*listener),
		conns:      make(map[*Conn]struct{}),
		sources:    newSources(),
		rateLimit:  limit.NewRate(opts.MaxPerSecond),
	}
	m.handshakes = inbound.NewGate(inbound.Limits{
		Name: "TLS handshakes", Conns: opts.MaxHandshakes, PerSource: opts.MaxPerSource, EvictOldest: true, Essential: true, Screen: m.withinRateLimit,
	}, opts.Logger)
	m.cfg = creds.Server(m.allowed)
	m.ctx, m.cancel = context.WithCancel(context.Background())
	return m
}

// allowed returns the access level for a protocol, which is identity.Nobody if the protocol has no
// listener.
func (m *Mux) allowed(proto string) identity.Access {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.listeners[proto] == nil {
		return identity.Nobody
	}
	return access(proto)
}

// Addr returns the address of the port.
func (m *Mux) Addr() net.Addr { return m.ln.Addr() }

// Listener returns a listener for a protocol, which must be one of the Proto constants. All its
// connections are of type *Conn. Connections for the protocol are refused before Listener is called
// and after the listener is closed. Each protocol has one listener at a time; a second listener
// replaces the first.
func (m *Mux) Listener(proto string) net.Listener {
	l := &listener{m: m, proto: proto, conns: make(chan *Conn, 16), done: make(chan struct{})}
	m.mu.Lock()
	old := m.listeners[proto]
	m.listeners[proto] = l
	m.mu.Unlock()
	if old != nil {
		_ = old.Close()
	}
	if m.ctx.Err() != nil {
		_ = l.Close()
	}
	return l
}

// Serve accepts connections until ctx is canceled or Close is called. It then closes the port, the
// listeners and all connections. It returns an error if the port fails.
func (m *Mux) Serve(ctx context.Context) error {
	defer context.AfterFunc(ctx, func() { _ = m.Close() })()
	return m.handshakes.Serve(m.ctx, m.ln, m.handleConn)
}

// Close closes the port, the listeners and the connections.
func (m *Mux) Close() error {
	m.cancel()
	err := m.ln.Close()
	if errors.Is(err, net.ErrClosed) { // Serve also closes it
		err = nil
	}
	m.mu.Lock()
	ls := slices.Collect(maps.Values(m.listeners))
	m.mu.Unlock()
	for _, l := range ls {
		_ = l.Close()
	}
	m.Disconnect(func(identity.Peer) bool { return true })
	return err
}

// Disconnect closes the accepted connections of matching peers, such as peers whose certificates
// were revoked.
func (m *Mux) Disconnect(match func(identity.Peer) bool) {
	m.mu.Lock()
	var cs []*Conn
	for c := range m.conns {
		if match(c.peer) {
			cs = append(cs, c)
		}
	}
	m.mu.Unlock()
	for _, c := range cs {
		_ = c.Close()
	}
}

// withinRateLimit reports whether the source of a connection may start another handshake now.
func (m *Mux) withinRateLimit(conn net.Conn) bool {
	if m.rateLimit.Allow(conn.RemoteAddr()) || m.hasMember(conn.RemoteAddr()) {
		return true
	}
	m.rejections.Log(conn.RemoteAddr(), errTooManyConns)
	return false
}

// handleConn passes a connection to the listener for its protocol, or closes it.
func (m *Mux) handleConn(ctx context.Context, conn net.Conn) {
	if err := m.handshake(ctx, conn); err != nil {
		_ = conn.Close()
		if ctx.Err() == nil {
			m.rejections.Log(conn.RemoteAddr(), err)
		}
	}
}

// hasMember reports whether an authenticated peer is connected from the address.
func (m *Mux) hasMember(from net.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sources.members[limit.Source(from)] > 0
}

// handshake determines the peer and the protocol, and passes the connection to the listener.
func (m *Mux) handshake(ctx context.Context, conn net.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, m.opts.HandshakeTimeout)
	defer cancel()
	tune(conn, m.opts.UserTimeout)
	w := newWire(conn)
	t := tls.Server(w, m.cfg)
	if err := t.HandshakeContext(ctx); err != nil {
		return err
	}
	proto := t.ConnectionState().NegotiatedProtocol
	c, err := newConn(t, w, proto, m.opts.UserTimeout)
	if err != nil {
		return err
	}
	if m.opts.Authorize != nil && c.peer.Kind != identity.KindUnauthenticated {
		if err := m.opts.Authorize(c.peer, proto); err != nil {
			return fmt.Errorf("%v: %w", c.peer, err)
		}
	}
	m.mu.Lock()
	l := m.listeners[proto]
	m.mu.Unlock()
	if l == nil {
		return fmt.Errorf("protocol %s is no longer served", proto)
	}
	if err := m.track(c); err != nil {
		return err
	}
	select {
	case l.conns <- c:
		// Close may already have drained the queue.
		select {
		case <-l.done:
			l.drain()
		default:
		}
		return nil
	case <-l.done:
		err = fmt.Errorf("protocol %s is no longer served", proto)
	case <-ctx.Done():
		err = fmt.Errorf("a connection for %s was not accepted in time", proto)
	}
	_ = c.Close()
	return err
}

// track records an open connection.
func (m *Mux) track(c *Conn) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		return net.ErrClosed
	}
	unauthenticated, source := c.peer.Kind == identity.KindUnauthenticated, limit.Source(c.RemoteAddr())
	if unauthenticated {
		if err := m.sources.checkLimits(source, &m.opts); err != nil {
			return err
		}
	}
	m.sources.add(source, unauthenticated, 1)
	m.conns[c] = struct{}{}
	if c.ConnectionState().ServerName != relayedName { // it says nothing about the path to the peer
		m.opts.Paths.add(c, true)
	}
	c.onClose = func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.conns, c)
		m.sources.add(source, unauthenticated, -1)
	}
	return nil
}

// listener queues the connections for one protocol.
type listener struct {
	m     *Mux
	proto string
	conns chan *Conn
	done  chan struct{}
	once  sync.Once
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case <-l.done:
		return nil, l.closedError()
	default:
	}
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, l.closedError()
	}
}

func (l *listener) closedError() error {
	return &net.OpError{Op: "accept", Net: l.proto, Addr: l.Addr(), Err: net.ErrClosed}
}

// Close unblocks Accept and closes the queued connections. The port stays open for the other
// protocols.
func (l *listener) Close() error {
	l.once.Do(func() {
		l.m.mu.Lock()
		if l.m.listeners[l.proto] == l {
			delete(l.m.listeners, l.proto)
		}
		l.m.mu.Unlock()
		close(l.done)
	})
	l.drain()
	return nil
}

func (l *listener) drain() {
	for {
		select {
		case c := <-l.conns:
			_ = c.Close()
		default:
			return
		}
	}
}

func (l *listener) Addr() net.Addr { return l.m.ln.Addr() }
