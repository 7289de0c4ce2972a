package forward

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"time"

	"golang.org/x/time/rate"

	"holdfast/internal/base/pace"
	"holdfast/internal/wire/rpc"
)

// DefaultHeaderTimeout is the time allowed for reading a stream's header.
const DefaultHeaderTimeout = 5 * time.Second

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
	badHeaderLog rate.Sometimes
}

// NewReceiver creates a Receiver. cfg.Server must be set.
func NewReceiver(cfg ReceiverConfig) *Receiver {
	cfg.HeaderTimeout = cmp.Or(cfg.HeaderTimeout, DefaultHeaderTimeout)
	cfg.MaxConns = cmp.Or(cfg.MaxConns, DefaultMaxConns)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	return &Receiver{cfg: cfg, badHeaderLog: rate.Sometimes{Interval: logInterval}}
}

// Serve accepts streams from ln until ctx is canceled. It then closes ln, waits for the connections
// to close and returns nil. It returns an error if ln fails permanently.
func (r *Receiver) Serve(ctx context.Context, ln net.Listener) error {
	gate := rpc.NewGate("forwarded clients", r.cfg.MaxConns, r.cfg.Log)
	return gate.Serve(ctx, ln, r.ServeConn)
}

// ServeConn serves one stream and returns when the stream is closed.
func (r *Receiver) ServeConn(ctx context.Context, stream net.Conn) {
	serve, header, err := r.admit(ctx, stream)
	if err == nil && serve != nil {
		serve(ctx, newConn(stream, header))
		return
	}

	_ = stream.Close()
	if err != nil && ctx.Err() == nil {
		r.badHeaderLog.Do(func() {
			r.cfg.Log.Warn("rejected a forwarded NFS connection", "from", stream.RemoteAddr().String(), "err", err)
		})
	}
}

// admit reads the header and replies to it. serve is nil if this node does not serve the volume.
func (r *Receiver) admit(
	ctx context.Context, stream net.Conn,
) (serve func(context.Context, net.Conn), header Header, err error) {
	// The reset interrupts the read and the write below, which do not watch ctx.
	stop := context.AfterFunc(ctx, func() { resetConn(stream) })
	defer stop()

	if err := rpc.Tune(stream); err != nil {
		return nil, header, fmt.Errorf("set socket options: %w", err)
	}
	timeout := r.cfg.HeaderTimeout + pace.From(ctx).Allowance()
	if err := stream.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return nil, header, fmt.Errorf("set socket options: %w", err)
	}

	header, err = readHeader(stream)
	if err != nil {
		// A bad header is answered too, so that the other node can report why it was refused.
		_ = answerHeader(stream, statusBadHeader)
		return nil, header, err
	}

	serve = r.cfg.Server(header.Volume)
	answer := statusServing
	if serve == nil {
		answer = statusNotServing
	}
	err = answerHeader(stream, answer)
	return serve, header, err
}

// answerHeader sends the reply to a header, and lifts the deadline for reading that header.
func answerHeader(stream net.Conn, answer status) error {
	if _, err := stream.Write([]byte{byte(answer)}); err != nil {
		return err
	}
	return stream.SetReadDeadline(time.Time{})
}
