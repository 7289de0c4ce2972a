package link

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/network/identity"
)

// dialTimeout bounds the time to connect, including the handshake, unless the context expires
// sooner.
const dialTimeout = 5 * time.Second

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
		// Paths tracks segment sizes by node, so it cannot help if any node (0) will do.
		if d.Paths == nil || node == 0 {
			return d.dial(ctx, addr, node, proto, fullSegments, responded)
		}

		try := func(ctx context.Context, segment int, connected func()) (*Conn, error) {
			return d.dial(ctx, addr, node, proto, segment, func() {
				responded()
				connected()
			})
		}
		return d.Paths.connect(ctx, node, try)
	}
}

// DialFullSize is like Dial, but uses full-size segments regardless of the path's state, to test
// whether they get through.
func (d *Dialer) DialFullSize(ctx context.Context, addr string, node uint64, proto string) (*Conn, error) {
	return d.dial(ctx, addr, node, proto, fullSegments, nil /* connected */)
}

// dial makes one attempt to connect to a node at addr. segment is the maximum TCP segment size in
// bytes, or fullSegments. connected, if not nil, is called once TCP has connected, before the TLS
// handshake.
func (d *Dialer) dial(
	ctx context.Context, addr string, node uint64, proto string, segment int, connected func(),
) (*Conn, error) {
	opts := dialOptions{proto: proto, userTimeout: d.UserTimeout, maxSegmentBytes: segment, onConnect: connected}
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
	maxSegmentBytes int    // maximum TCP segment size in both directions; 0 uses the interfaces' own limit
	onConnect       func() // called once TCP has connected; may be nil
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

// dial opens a TCP connection and performs the TLS handshake, within dialTimeout.
func dial(ctx context.Context, addr string, cfg *tls.Config, opts dialOptions) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	dialer := net.Dialer{Control: opts.control}
	conn, err := platform.From(ctx).Dial(ctx, "tcp", addr, dialer)
	if err != nil {
		return nil, err
	}
	if opts.onConnect != nil {
		opts.onConnect()
	}

	tune(conn, opts.userTimeout)
	return clientHandshake(ctx, conn, cfg, opts)
}

// clientHandshake takes ownership of conn and authenticates both sides.
func clientHandshake(ctx context.Context, conn net.Conn, cfg *tls.Config, opts dialOptions) (*Conn, error) {
	transport := newWire(conn)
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
