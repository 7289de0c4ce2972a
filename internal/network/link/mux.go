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
	// listener; default 15 s.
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
	o.HandshakeTimeout = cmp.Or(o.HandshakeTimeout, HandshakeTimeout)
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
	mux := &Mux{
		ln:         ln,
		opts:       opts,
		rejections: limit.NewRejectionLog(opts.Logger, reason, reasons...),
		listeners:  make(map[string]*listener),
		conns:      make(map[*Conn]struct{}),
		sources:    newSources(),
		rateLimit:  limit.NewRate(opts.MaxPerSecond),
	}

	limits := inbound.Limits{
		Name:        "TLS handshakes",
		Conns:       opts.MaxHandshakes,
		PerSource:   opts.MaxPerSource,
		EvictOldest: true,
		Essential:   true,
		Screen:      mux.withinRateLimit,
	}
	mux.handshakes = inbound.NewGate(limits, opts.Logger)
	mux.cfg = creds.Server(mux.accessFor)
	mux.ctx, mux.cancel = context.WithCancel(context.Background())
	return mux
}

// accessFor returns the access level for a protocol, which is identity.Nobody if the protocol has
// no listener.
func (m *Mux) accessFor(proto string) identity.Access {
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
	queue := &listener{mux: m, proto: proto, conns: make(chan *Conn, 16), done: make(chan struct{})}

	m.mu.Lock()
	old := m.listeners[proto]
	m.listeners[proto] = queue
	m.mu.Unlock()

	if old != nil {
		_ = old.Close()
	}
	// If the Mux is already closed, nothing else would close this listener.
	if m.ctx.Err() != nil {
		_ = queue.Close()
	}
	return queue
}

// Serve accepts connections until ctx is canceled or Close is called. It then closes the port, the
// listeners and all connections. It returns an error if the port fails.
func (m *Mux) Serve(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { _ = m.Close() })
	defer stop()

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
	listeners := slices.Collect(maps.Values(m.listeners))
	m.mu.Unlock()
	for _, queue := range listeners {
		_ = queue.Close()
	}

	m.Disconnect(func(identity.Peer) bool { return true })
	return err
}

// Disconnect closes the accepted connections of matching peers, such as peers whose certificates
// were revoked.
func (m *Mux) Disconnect(match func(identity.Peer) bool) {
	m.mu.Lock()
	var matching []*Conn
	for conn := range m.conns {
		if match(conn.peer) {
			matching = append(matching, conn)
		}
	}
	m.mu.Unlock()

	// Closing a connection takes m.mu.
	for _, conn := range matching {
		_ = conn.Close()
	}
}

// withinRateLimit reports whether the source of a connection may start another handshake now.
func (m *Mux) withinRateLimit(conn net.Conn) bool {
	// An address that already has an authenticated connection is exempt.
	allowed := m.rateLimit.Allow(conn.RemoteAddr())
	if allowed || m.hasAuthenticatedPeer(conn.RemoteAddr()) {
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

// hasAuthenticatedPeer reports whether an authenticated peer is connected from the address.
func (m *Mux) hasAuthenticatedPeer(from net.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sources.authenticated[limit.Source(from)] > 0
}

// handshake determines the peer and the protocol, and passes the connection to the listener.
func (m *Mux) handshake(ctx context.Context, socket net.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, m.opts.HandshakeTimeout)
	defer cancel()

	tune(socket, m.opts.UserTimeout)
	transport := newWire(socket)
	tlsConn := tls.Server(transport, m.cfg)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		return err
	}

	proto := tlsConn.ConnectionState().NegotiatedProtocol
	conn, err := newConn(tlsConn, transport, proto, m.opts.UserTimeout)
	if err != nil {
		return err
	}
	if m.opts.Authorize != nil && conn.peer.Kind != identity.KindUnauthenticated {
		if err := m.opts.Authorize(conn.peer, proto); err != nil {
			return fmt.Errorf("%v: %w", conn.peer, err)
		}
	}

	return m.dispatch(ctx, conn, proto)
}

// dispatch queues a connection for the listener of its protocol.
func (m *Mux) dispatch(ctx context.Context, conn *Conn, proto string) error {
	m.mu.Lock()
	queue := m.listeners[proto]
	m.mu.Unlock()
	if queue == nil {
		return fmt.Errorf("protocol %s is no longer served", proto)
	}

	if err := m.track(conn); err != nil {
		return err
	}

	var err error
	select {
	case queue.conns <- conn:
		// Close may already have drained the queue.
		select {
		case <-queue.done:
			queue.drain()
		default:
		}
		return nil
	case <-queue.done:
		err = fmt.Errorf("protocol %s is no longer served", proto)
	case <-ctx.Done():
		err = fmt.Errorf("a connection for %s was not accepted in time", proto)
	}

	_ = conn.Close()
	return err
}

// track records a connection until it is closed. It fails if the Mux is closed, or if the peer is
// unauthenticated and would exceed Options.MaxUnauthenticated or MaxUnauthenticatedPerSource.
func (m *Mux) track(conn *Conn) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	// Close may already have disconnected the tracked connections, and would miss this one.
	if m.ctx.Err() != nil {
		return net.ErrClosed
	}

	unauthenticated := conn.peer.Kind == identity.KindUnauthenticated
	source := limit.Source(conn.RemoteAddr())
	if unauthenticated {
		if err := m.sources.checkLimits(source, &m.opts); err != nil {
			return err
		}
	}

	m.sources.adjustCount(source, unauthenticated, 1)
	m.conns[conn] = struct{}{}
	// A relayed connection says nothing about the path to the peer.
	if conn.ConnectionState().ServerName != relayedName {
		m.opts.Paths.add(conn, true /* accepted */)
	}

	conn.onClose = func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.conns, conn)
		m.sources.adjustCount(source, unauthenticated, -1)
	}
	return nil
}

// listener queues the connections for one protocol.
type listener struct {
	mux   *Mux
	proto string
	conns chan *Conn
	done  chan struct{}
	once  sync.Once
}

func (l *listener) Accept() (net.Conn, error) {
	// A closed listener must fail even if a connection is queued, and select would choose at
	// random.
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
		l.mux.mu.Lock()
		// A newer listener may have replaced this one.
		if l.mux.listeners[l.proto] == l {
			delete(l.mux.listeners, l.proto)
		}
		l.mux.mu.Unlock()

		close(l.done)
	})
	l.drain()
	return nil
}

// drain closes the queued connections.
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

func (l *listener) Addr() net.Addr { return l.mux.ln.Addr() }
