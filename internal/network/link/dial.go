package link

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/network/identity"
)

// dialTimeout bounds the time to connect, including the handshake, unless the context expires
// sooner.
const dialTimeout = 5 * time.Second

// HandshakeTimeout replaces dialTimeout between the nodes of a cluster. It is long because a node
// that is short of CPU would never get a link if each try were given up half done. The kernel
// detects a dead process or machine much sooner.
const HandshakeTimeout = 15 * time.Second

// Dialer connects to nodes.
type Dialer struct {
	Creds *identity.Credentials
	// UserTimeout is how long sent bytes may stay unacknowledged before a connection counts as dead
	// (TCP_USER_TIMEOUT); default 3 s.
	UserTimeout time.Duration
	// Paths, if not nil, monitors the connections and tracks the paths that lose large packets.
	Paths *Paths
	// Detours, if not nil, returns the other ways to reach a node.
	Detours func(node uint64) Detours

	mu       sync.Mutex
	detoured map[*Conn]struct{} // the open connections that took a detour
}

// Dial connects to a node at addr (host:port) using protocol proto. The peer must prove that it is
// the given node; 0 means any node of the cluster. If the peer rejects our certificate, the error
// appears only on the first read. The error wraps ECONNREFUSED if nothing is listening at addr. If
// addr does not respond at all, Dial tries the node's second address.
func (d *Dialer) Dial(ctx context.Context, addr string, node uint64, proto string) (*Conn, error) {
	return d.dialRoutes(ctx, node, d.routes(addr, node, proto, false /* useRelays */))
}

// DialCalls is like Dial with ProtoAPI, but also tries relays. It is for calls that carry little
// data.
func (d *Dialer) DialCalls(ctx context.Context, addr string, node uint64) (*Conn, error) {
	return d.dialRoutes(ctx, node, d.routes(addr, node, ProtoAPI, true /* useRelays */))
}

// dialRoutes connects over the first route that works, and monitors the connection if it is to a
// specific node.
func (d *Dialer) dialRoutes(ctx context.Context, node uint64, routes []route) (*Conn, error) {
	conn, err := firstRoute(ctx, routes)
	if err == nil && node != 0 {
		d.trackDetour(conn)
		d.Paths.add(conn, false /* accepted */)
	}
	return conn, err
}

// direct returns the route to one of a node's addresses.
func (d *Dialer) direct(addr string, node uint64, proto string) route {
	return func(ctx context.Context, responded func()) (*Conn, error) {
		try := func(ctx context.Context, opts dialOptions) (*Conn, error) {
			opts.responded = responded
			return d.dial(ctx, addr, node, proto, opts)
		}

		// Paths tracks segment sizes by node, so it cannot help if any node (0) will do.
		if d.Paths == nil || node == 0 {
			return try(ctx, dialOptions{})
		}
		return d.Paths.connect(ctx, node, try)
	}
}

// Disconnect closes the connections to matching nodes.
func (d *Dialer) Disconnect(match func(identity.Peer) bool) {
	d.mu.Lock()
	conns := slices.Collect(maps.Keys(d.detoured))
	d.mu.Unlock()

	for _, conn := range append(conns, d.Paths.conns()...) {
		if match(conn.peer) {
			_ = conn.Close()
		}
	}
}

// DialFullSize is like Dial, but uses full-size segments regardless of the path's state, to test
// whether they get through.
func (d *Dialer) DialFullSize(ctx context.Context, addr string, node uint64, proto string) (*Conn, error) {
	return d.dial(ctx, addr, node, proto, dialOptions{})
}

// dial makes one attempt to connect to a node at addr.
func (d *Dialer) dial(ctx context.Context, addr string, node uint64, proto string, opts dialOptions) (*Conn, error) {
	opts.proto = proto
	opts.userTimeout = d.UserTimeout
	conn, err := dial(ctx, addr, d.Creds.Client(node, proto), opts)
	switch {
	case err == nil:
		return conn, nil
	case node == 0:
		return nil, fmt.Errorf("connect to a node at %s: %w", addr, err)
	}
	return nil, fmt.Errorf("connect to node %d at %s: %w", node, addr, err)
}

// DialJoin connects to a node of a cluster that this node has not joined. The cluster is identified
// only by the hash of its CA, taken from a token (identity.Token.Pin).
func DialJoin(ctx context.Context, addr string, pin [sha256.Size]byte) (*Conn, error) {
	cfg := identity.JoinClient(pin, ProtoJoin, nil /* now */)
	conn, err := dial(ctx, addr, cfg, dialOptions{proto: ProtoJoin})
	if err != nil {
		return nil, fmt.Errorf("connect to the cluster at %s: %w", addr, err)
	}
	return conn, nil
}

// dialOptions holds the options for opening a connection.
type dialOptions struct {
	proto           string
	userTimeout     time.Duration
	maxSegmentBytes int // maximum TCP segment size in both directions; 0 uses the interfaces' own limit

	timeout   time.Duration // for connecting and the handshake; 0 selects dialTimeout
	connectBy time.Time     // an earlier deadline for connecting; may be zero

	// responded and onConnect are called once TCP has connected, and may be nil. An error prevents
	// the handshake.
	responded func()
	onConnect func(*wire) error
}

// control sets the maximum segment size. It must run before the socket connects, because TCP sends
// that size to the peer only during the handshake.
func (o *dialOptions) control(_, _ string, raw syscall.RawConn) error {
	if o.maxSegmentBytes == fullSegments {
		return nil
	}

	var setErr error
	controlErr := raw.Control(func(fd uintptr) {
		setErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, o.maxSegmentBytes)
	})
	return errors.Join(controlErr, setErr)
}

// connect opens the TCP connection.
func (o *dialOptions) connect(ctx context.Context, addr string) (net.Conn, error) {
	if !o.connectBy.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, o.connectBy)
		defer cancel()
	}
	return platform.From(ctx).Dial(ctx, "tcp", addr, net.Dialer{Control: o.control})
}

// dial opens a TCP connection and performs the TLS handshake.
func dial(ctx context.Context, addr string, cfg *tls.Config, opts dialOptions) (*Conn, error) {
	ctx, cancel := pace.WithTimeout(ctx, cmp.Or(opts.timeout, dialTimeout))
	defer cancel()

	conn, err := opts.connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	if opts.responded != nil {
		opts.responded()
	}

	tune(conn, opts.userTimeout)
	return clientHandshake(ctx, conn, cfg, opts)
}

// clientHandshake takes ownership of conn and authenticates both sides.
func clientHandshake(ctx context.Context, conn net.Conn, cfg *tls.Config, opts dialOptions) (*Conn, error) {
	transport := newWire(conn)
	if opts.onConnect != nil {
		if err := opts.onConnect(transport); err != nil {
			return nil, errors.Join(err, closeIfOpen(conn))
		}
	}

	tlsConn := tls.Client(transport, cfg)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(identity.Explain(err, opts.proto), closeIfOpen(conn))
	}

	link, err := newConn(tlsConn, transport, opts.proto, opts.userTimeout)
	if err != nil {
		return nil, errors.Join(err, closeIfOpen(conn))
	}
	return link, nil
}

// closeIfOpen closes conn and returns the error, unless conn was already closed.
func closeIfOpen(conn net.Conn) error {
	if err := conn.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
