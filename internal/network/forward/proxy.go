package forward

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/rpc"
)

// Defaults of ProxyConfig.
const (
	DefaultTimeout  = 10 * time.Second
	DefaultMaxConns = 4096
)

const (
	// maxBufferedBytes limits the total bytes that all connections may buffer on their way to the
	// leader. Each connection may also use 16 KiB in each direction.
	maxBufferedBytes = 64 << 20
	// logInterval is the least time between two log lines of one kind.
	logInterval = 10 * time.Second
	// openTimeout bounds one attempt to open a stream, because the node may have just died without
	// being detected yet.
	openTimeout = 3 * time.Second
	// maxOpening is the number of connections that look for the serving node at a time. Each stream
	// costs both nodes a TLS handshake.
	maxOpening = 16
	// minRetryDelay and maxRetryDelay bound the delay between attempts to reach the same leader,
	// which may be about to start serving or may have stopped.
	minRetryDelay = 10 * time.Millisecond
	maxRetryDelay = 250 * time.Millisecond
)

// Target identifies the node that serves a volume, as far as this node knows.
type Target struct {
	// Node is the serving node, or 0 if none is known. It is ignored if Local is set.
	Node uint64
	// Local reports whether this node serves the volume.
	Local bool
	// Changed is closed when the target changes.
	Changed <-chan struct{}
}

// ProxyConfig configures a Proxy's destination and limits. Zero values select the defaults.
type ProxyConfig struct {
	// Volume is the ID of the volume's Raft group.
	Volume uint64
	// Target returns the node that currently serves the volume.
	Target func() Target
	// Dial opens a stream to the Receiver of another node.
	Dial func(ctx context.Context, node uint64) (net.Conn, error)
	// Serve serves a connection on this node, like rpc.Server.ServeConn. It owns the connection and
	// returns when the connection is closed, which must happen soon after ctx is canceled.
	Serve func(ctx context.Context, nc net.Conn)
	// Balancers lists the networks of TCP load balancers that start each connection with a PROXY
	// header that identifies the client (version 1 or 2, haproxy's send-proxy and send-proxy-v2).
	// Connections from these networks without a header are reset.
	Balancers []netip.Prefix
	// Timeout is how long a new connection waits for a serving node before it is reset. The default
	// is DefaultTimeout.
	Timeout time.Duration
	// MaxConns limits the number of open connections. Further connections are reset. The default is
	// DefaultMaxConns.
	MaxConns int
	// Memory, if not nil, limits the buffers of all proxies together.
	Memory *memory.Pool
	// Log receives errors. If nil, slog.Default is used.
	Log *slog.Logger
}

// Proxy accepts the connections of a volume's clients on an address of this node. It may serve
// several listeners.
type Proxy struct {
	cfg     ProxyConfig
	buffers buffers

	gate *inbound.Gate
	// opening has a token for each connection that is looking for the serving node. The others wait
	// in the order of their arrival.
	opening    chan struct{}
	lastOpened atomic.Pointer[time.Time] // when a stream was last opened

	failureLog, badHeaderLog rate.Sometimes
	lastHeaderless           atomic.Pointer[refusal] // the last balancer connection that had no header
}

// NewProxy creates a Proxy. cfg.Target, Dial and Serve must be set.
func NewProxy(cfg ProxyConfig) *Proxy {
	cfg.Timeout = cmp.Or(cfg.Timeout, DefaultTimeout)
	cfg.MaxConns = cmp.Or(cfg.MaxConns, DefaultMaxConns)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())

	p := &Proxy{cfg: cfg, gate: rpc.NewGate("a node port", cfg.MaxConns, cfg.Log)}
	p.opening = make(chan struct{}, maxOpening)
	p.buffers.limit = maxBufferedBytes
	p.buffers.shared = cfg.Memory
	p.failureLog.Interval = logInterval
	p.badHeaderLog.Interval = logInterval
	return p
}

// Serve accepts connections from ln until ctx is canceled. It then closes ln, resets the forwarded
// connections, waits for all connections to close and returns nil. It returns an error if ln fails
// permanently.
func (p *Proxy) Serve(ctx context.Context, ln net.Listener) error {
	return p.gate.Serve(ctx, ln, p.serveConn)
}

// refusal is a connection that was reset.
type refusal struct {
	balancer netip.Addr
	at       time.Time
}

// refusalRetention is how long ConfigError remembers a refusal. Clients retry sooner than that.
const refusalRetention = 2 * time.Minute

// ConfigError returns an error if a client was recently refused because a balancer forwarded it
// without a PROXY header.
func (p *Proxy) ConfigError() error {
	last := p.lastHeaderless.Load()
	if last == nil || time.Since(last.at) > refusalRetention {
		return nil
	}
	return fmt.Errorf("%s is listed in balancers but sends no PROXY header; "+
		"add send-proxy-v2 to haproxy's server line, or remove the address from the list", last.balancer)
}

// serveConn serves a client on this node, or relays its connection to the serving node.
func (p *Proxy) serveConn(ctx context.Context, client net.Conn) {
	if err := rpc.Tune(client); err != nil {
		resetConn(client) // the client is already gone
		return
	}
	// If this process dies, the client must see a reset, after which it reconnects immediately.
	setLinger(client, 0 /* seconds */)

	client, err := p.identify(ctx, client)
	if err != nil {
		p.refuseUnidentified(ctx, client, err)
		return
	}

	stream, target, err := p.connect(ctx, client)
	switch {
	case err != nil:
		resetConn(client)
		if ctx.Err() == nil {
			p.failureLog.Do(func() {
				p.cfg.Log.Warn("reset an NFS connection: found no node that serves the volume",
					"peer", client.RemoteAddr().String(), "err", err)
			})
		}
	case target.Local:
		p.cfg.Serve(ctx, client)
	default:
		p.relay(ctx, client, stream, target)
	}
}

// refuseUnidentified resets a balancer's connection whose PROXY header could not be read, and
// reports the reason.
func (p *Proxy) refuseUnidentified(ctx context.Context, client net.Conn, err error) {
	if errors.Is(err, errNoProxyHeader) {
		// Remember the balancer for ConfigError.
		from := platform.AddrPort(client.RemoteAddr()).Addr()
		p.lastHeaderless.Store(&refusal{balancer: from, at: time.Now()})
	}
	resetConn(client)

	// During a shutdown, the read was interrupted through no fault of the balancer.
	if ctx.Err() != nil {
		return
	}
	p.badHeaderLog.Do(func() {
		p.cfg.Log.Warn("reset an NFS connection from a balancer address without a valid PROXY header; "+
			"add send-proxy-v2 to haproxy's server line, or remove the address from the list",
			"peer", client.RemoteAddr().String(), "err", err)
	})
}

// connect finds the serving node and, unless it is this node, opens a stream to it. If this node
// serves the volume, the stream is nil and Target.Local is set. Failed attempts are repeated until
// no connection has reached the serving node for ProxyConfig.Timeout.
func (p *Proxy) connect(ctx context.Context, client net.Conn) (net.Conn, Target, error) {
	header := Header{
		Volume: p.cfg.Volume,
		Client: platform.AddrPort(client.RemoteAddr()),
		Local:  platform.AddrPort(client.LocalAddr()),
	}
	encoded, err := header.AppendBinary(nil)
	if err != nil {
		return nil, Target{}, err
	}

	// The holders of the tokens arrived earlier, so they give up before this connection must.
	waitingSince := time.Now()
	select {
	case p.opening <- struct{}{}:
		defer func() { <-p.opening }()
	case <-ctx.Done():
		return nil, Target{}, ctx.Err()
	}

	// Time in a queue that moves does not count. After a reset, the client would only queue again.
	if opened := p.lastOpened.Load(); opened != nil && opened.After(waitingSince) {
		waitingSince = *opened
	}
	ctx, cancel := context.WithDeadline(ctx, waitingSince.Add(p.cfg.Timeout+pace.From(ctx).Slack()))
	defer cancel()

	lastErr := errors.New("no node is known to serve the volume")
	backoff := minRetryDelay
	for {
		target := p.cfg.Target()
		if target.Local {
			return nil, target, nil
		}

		// While no node is known, only a change of the target can help.
		delay := p.cfg.Timeout
		if target.Node != 0 {
			stream, err := p.openStream(ctx, target, encoded)
			if err == nil {
				p.lastOpened.Store(new(time.Now()))
				return stream, target, nil
			}
			lastErr = err
			delay = backoff
			backoff = min(2*backoff, maxRetryDelay)
		}

		if !wait.AtMost(ctx, delay, target.Changed) {
			return nil, target, fmt.Errorf("timed out after %v: %w", p.cfg.Timeout, lastErr)
		}
	}
}

// openStream makes one attempt to open a stream, and aborts it if the target changes. header is the
// encoded Header of the client. The attempt succeeds once the target has replied that it serves the
// volume.
func (p *Proxy) openStream(ctx context.Context, target Target, header []byte) (_ net.Conn, err error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout+pace.From(ctx).Allowance())
	watcherDone := make(chan struct{})
	go func() {
		defer close(watcherDone)
		select {
		case <-target.Changed:
			cancel()
		case <-ctx.Done():
		}
	}()
	defer func() {
		cancel()
		<-watcherDone
	}()

	stream, err := p.cfg.Dial(ctx, target.Node)
	if err != nil {
		return nil, fmt.Errorf("connect to node %d: %w", target.Node, err)
	}

	// The reset interrupts the write and the read below, which do not watch ctx.
	stop := context.AfterFunc(ctx, func() { resetConn(stream) })
	defer func() {
		// A stream that was reset is useless, even if the reply got through first.
		interrupted := !stop()
		if interrupted && err == nil {
			err = fmt.Errorf("node %d replied too late", target.Node)
		}
		if err != nil {
			resetConn(stream)
		}
	}()

	if err := rpc.Tune(stream); err != nil {
		return nil, fmt.Errorf("connect to node %d: %w", target.Node, err)
	}
	if _, err := stream.Write(header); err != nil {
		return nil, fmt.Errorf("send client header to node %d: %w", target.Node, err)
	}

	var answer [1]byte
	if _, err := io.ReadFull(stream, answer[:]); err != nil {
		return nil, fmt.Errorf("wait for reply from node %d: %w", target.Node, err)
	}
	if s := status(answer[0]); s != statusServing {
		return nil, fmt.Errorf("node %d %v", target.Node, s)
	}

	// If this process dies, the serving node sees a reset.
	setLinger(stream, 0 /* seconds */)
	return stream, nil
}
