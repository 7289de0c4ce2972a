package forward

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"holdfast/internal/wire/rpc"
)

// DefaultHeaderTimeout is the time allowed for reading a stream's header, and again for writing the
// reply.
const DefaultHeaderTimeout = 5 * time.Second

// maxRefusalStreams is the number of streams beyond MaxConns that are accepted so that they can be
// sent a refusal.
const maxRefusalStreams = 256

// ReceiverConfig configures a Receiver's servers and limits. Zero values select the defaults.
type ReceiverConfig struct {
	// Server returns the function that serves a volume's clients on this node, or nil if this node
	// does not serve the volume. Like rpc.Server.ServeConn, the function owns the connection and
	// returns when the connection is closed, which must happen soon after ctx is canceled.
	Server func(volume uint64) func(ctx context.Context, nc net.Conn)
	// HeaderTimeout defaults to DefaultHeaderTimeout.
	HeaderTimeout time.Duration
	// MaxConns limits the number of open streams across all volumes. Further streams are refused.
	// The default is DefaultMaxConns.
	MaxConns int
	// Log receives errors. If nil, slog.Default is used.
	Log *slog.Logger
}

// Receiver accepts the streams that other nodes' Proxies open to this node.
type Receiver struct {
	cfg          ReceiverConfig
	open         atomic.Int64
	fullLog      logLimiter
	badHeaderLog logLimiter
}

// NewReceiver creates a Receiver. cfg.Server must be set.
func NewReceiver(cfg ReceiverConfig) *Receiver {
	cfg.HeaderTimeout = cmp.Or(cfg.HeaderTimeout, DefaultHeaderTimeout)
	cfg.MaxConns = cmp.Or(cfg.MaxConns, DefaultMaxConns)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	return &Receiver{cfg: cfg}
}

// Serve accepts streams from ln until ctx is canceled. It then closes ln, waits for the connections
// to close and returns nil. It returns an error if ln fails permanently.
func (r *Receiver) Serve(ctx context.Context, ln net.Listener) error {
	// Streams beyond MaxConns are accepted only to be told that this node is full.
	return rpc.NewGate("forwarded clients", r.cfg.MaxConns+maxRefusalStreams, r.cfg.Log).Serve(ctx, ln, r.ServeConn)
}

// ServeConn serves one stream and returns when the stream is closed.
func (r *Receiver) ServeConn(ctx context.Context, stream net.Conn) {
	serve, c, err := r.admit(ctx, stream)
	defer r.open.Add(-1)
	if err != nil {
		_ = stream.Close()
		if ctx.Err() == nil && r.badHeaderLog.allow() {
			r.cfg.Log.Warn("rejected a forwarded NFS connection", "from", stream.RemoteAddr().String(), "err", err)
		}
		return
	}
	if serve == nil {
		_ = stream.Close()
		return
	}
	serve(ctx, c)
}

// admit reads the header and replies to it. If both serve and err are nil, the stream was refused
// because this node is full or does not serve the volume. admit always increments r.open, so the
// caller must always decrement it.
func (r *Receiver) admit(ctx context.Context, stream net.Conn) (serve func(context.Context, net.Conn), _ net.Conn, err error) {
	tooMany := r.open.Add(1) > int64(r.cfg.MaxConns)
	stop := context.AfterFunc(ctx, func() { resetConn(stream) })
	defer stop()
	if err := rpc.Tune(stream); err != nil {
		return nil, nil, fmt.Errorf("set socket options: %w", err)
	}
	if err := stream.SetDeadline(time.Now().Add(r.cfg.HeaderTimeout)); err != nil {
		return nil, nil, err
	}
	h, headerErr := readHeader(stream)
	answer := statusServing
	switch {
	case headerErr != nil:
		answer = statusBadHeader
	case tooMany:
		answer = statusFull
	default:
		if serve = r.cfg.Server(h.Volume); serve == nil {
			answer = statusNotServing
		}
	}
	if err := stream.SetDeadline(time.Now().Add(r.cfg.HeaderTimeout)); err != nil {
		return nil, nil, err
	}
	if _, err := stream.Write([]byte{byte(answer)}); err != nil && headerErr == nil {
		return nil, nil, fmt.Errorf("send reply: %w", err)
	}
	switch {
	case headerErr != nil:
		return nil, nil, headerErr
	case tooMany:
		if r.fullLog.allow() {
			r.cfg.Log.Warn("too many forwarded NFS connections: refusing new ones", "limit", r.cfg.MaxConns)
		}
		return nil, nil, nil
	case serve == nil:
		return nil, nil, nil
	}
	if err := stream.SetDeadline(time.Time{}); err != nil {
		return nil, nil, err
	}
	return serve, newConn(stream, h), nil
}
