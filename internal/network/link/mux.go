package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/limit"
	"holdfast/internal/network/identity"
)

// Options of a Mux. Zero values stand for the defaults.
type Options struct {
	// Logger defaults to slog.Default().
	Logger *slog.Logger
	// HandshakeTimeout is how long a handshake may take, until somebody has accepted the
	// connection; default 5 s.
	HandshakeTimeout time.Duration
	// UserTimeout is how long sent bytes may stay unacknowledged before a connection counts as dead
	// (TCP_USER_TIMEOUT); default 3 s.
	UserTimeout time.Duration
	// MaxHandshakes and MaxPerSource bound the handshakes under way, all and those with one
	// address; defaults 256 and 64. Beyond them the oldest one is given up.
	MaxHandshakes, MaxPerSource int
	// MaxPerSecond is how many handshakes one address may begin in a second, unless somebody there
	// has shown a good certificate and is connected: each takes work. Default 50.
	MaxPerSecond int
	// MaxStrangers and MaxOfStranger bound the open connections of those that were not asked for a
	// certificate, all and those with one address; defaults 64 and 4. Further ones are refused.
	MaxStrangers, MaxOfStranger int
	// Paths, if not nil, looks after the connections to nodes.
	Paths *Paths
	// May, if not nil, says why somebody whose certificate is good may not use a protocol all the
	// same. Those who were not asked for a certificate are not asked about.
	May func(p identity.Peer, proto string) error
}

func (o Options) withDefaults() Options {
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.HandshakeTimeout == 0 {
		o.HandshakeTimeout = 5 * time.Second
	}
	if o.MaxHandshakes == 0 {
		o.MaxHandshakes = 256
	}
	if o.MaxPerSource == 0 {
		o.MaxPerSource = 64
	}
	if o.MaxPerSecond == 0 {
		o.MaxPerSecond = 50
	}
	if o.MaxStrangers == 0 {
		o.MaxStrangers = 64
	}
	if o.MaxOfStranger == 0 {
		o.MaxOfStranger = 4
	}
	return o
}

// Mux is a node's port: it hands accepted connections out by what they are for.
type Mux struct {
	ln         net.Listener
	opts       Options
	cfg        *tls.Config
	handshakes *inbound.Gate
	pace       *limit.Pace
	complaints *limit.Complaints

	ctx    context.Context
	cancel context.CancelFunc

	mu        sync.Mutex
	listeners map[string]*listener
	conns     map[*Conn]struct{}
	sources   sources
}

// Listen returns a Mux for the connections of ln, which it owns. Nothing is accepted before Serve.
func Listen(ln net.Listener, creds *identity.Credentials, opts Options) *Mux {
	opts = opts.withDefaults()
	m := &Mux{
		ln: ln, opts: opts,
		complaints: limit.NewComplaints(opts.Logger, reason, reasons...),
		listeners:  make(map[string]*listener),
		conns:      make(map[*Conn]struct{}),
		sources:    newSources(),
		pace:       limit.NewPace(opts.MaxPerSecond),
	}
	m.handshakes = inbound.NewGate(inbound.Limits{
		Name: "TLS handshakes", Conns: opts.MaxHandshakes, PerSource: opts.MaxPerSource, EvictOldest: true, Essential: true, Screen: m.paced,
	}, opts.Logger)
	m.cfg = creds.Server(m.allowed)
	m.ctx, m.cancel = context.WithCancel(context.Background())
	return m
}

// allowed says who may connect for a protocol: nobody, if nobody here serves it.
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

// Listener returns a listener whose connections, all of type *Conn, are those for a protocol, which
// must be one of the constants. Until it is called, and after the listener is closed, such
// connections are refused. There is one listener at a time for each protocol: a second one takes
// the first one's place.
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

// Serve accepts connections until ctx ends or Close is called; then it closes the port, the
// listeners, and every connection. It returns an error if the port fails.
func (m *Mux) Serve(ctx context.Context) error {
	defer context.AfterFunc(ctx, func() { _ = m.Close() })()
	return m.handshakes.Serve(m.ctx, m.ln, m.shakeHands)
}

// Close closes the port, the listeners and the connections.
func (m *Mux) Close() error {
	m.cancel()
	err := m.ln.Close()
	if errors.Is(err, net.ErrClosed) { // Serve closes it, too
		err = nil
	}
	m.mu.Lock()
	var ls []*listener
	for _, l := range m.listeners {
		ls = append(ls, l)
	}
	m.mu.Unlock()
	for _, l := range ls {
		_ = l.Close()
	}
	m.Disconnect(func(identity.Peer) bool { return true })
	return err
}

// Disconnect closes the accepted connections of the peers that match, such as those whose
// certificate was revoked.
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

// paced reports whether the source of a connection may begin another handshake now.
func (m *Mux) paced(conn net.Conn) bool {
	if m.pace.Allows(conn.RemoteAddr()) || m.hasMember(conn.RemoteAddr()) {
		return true
	}
	m.complaints.Log(conn.RemoteAddr(), errCrowd)
	return false
}

// shakeHands hands a connection to the listener of its protocol, or closes it.
func (m *Mux) shakeHands(ctx context.Context, conn net.Conn) {
	if err := m.welcome(ctx, conn); err != nil {
		_ = conn.Close()
		if ctx.Err() == nil {
			m.complaints.Log(conn.RemoteAddr(), err)
		}
	}
}

// hasMember reports whether somebody with a certificate is connected from there.
func (m *Mux) hasMember(from net.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sources.members[limit.Source(from)] > 0
}

// welcome finds out who is there and what for, and hands the connection over.
func (m *Mux) welcome(ctx context.Context, conn net.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, m.opts.HandshakeTimeout)
	defer cancel()
	tune(conn, m.opts.UserTimeout)
	w := newWire(conn)
	t := tls.Server(w, m.cfg)
	if err := t.HandshakeContext(ctx); err != nil {
		return err
	}
	proto := t.ConnectionState().NegotiatedProtocol
	c, err := newConn(t, w, proto)
	if err != nil {
		return err
	}
	if m.opts.May != nil && c.peer.Kind != identity.KindStranger {
		if err := m.opts.May(c.peer, proto); err != nil {
			return fmt.Errorf("%v: %w", c.peer, err)
		}
	}
	m.mu.Lock()
	l := m.listeners[proto]
	m.mu.Unlock()
	if l == nil {
		return fmt.Errorf("nobody serves %s any more", proto)
	}
	if err := m.track(c); err != nil {
		return err
	}
	select {
	case l.conns <- c:
		// Close may have emptied the queue before.
		select {
		case <-l.done:
			l.drain()
		default:
		}
		return nil
	case <-l.done:
		err = fmt.Errorf("nobody serves %s any more", proto)
	case <-ctx.Done():
		err = fmt.Errorf("a connection for %s was not accepted in time", proto)
	}
	_ = c.Close()
	return err
}

// track notes an open connection.
func (m *Mux) track(c *Conn) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil {
		return net.ErrClosed
	}
	stranger, source := c.peer.Kind == identity.KindStranger, limit.Source(c.RemoteAddr())
	if stranger {
		if err := m.sources.crowded(source, &m.opts); err != nil {
			return err
		}
	}
	m.sources.add(source, stranger, 1)
	m.conns[c] = struct{}{}
	m.opts.Paths.add(c)
	c.onClose = func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.conns, c)
		m.sources.add(source, stranger, -1)
	}
	return nil
}

// listener has the connections for one protocol.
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
		return nil, l.closed()
	default:
	}
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, l.closed()
	}
}

func (l *listener) closed() error {
	return &net.OpError{Op: "accept", Net: l.proto, Addr: l.Addr(), Err: net.ErrClosed}
}

// Close ends Accept and closes what nobody has accepted. The port stays open for the other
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
