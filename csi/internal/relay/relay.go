// Package relay connects the NFS client of a Kubernetes node to a volume's leader.
//
// A mount of a Service would stay connected to a dead pod until TCP times out, and the Service
// would keep choosing that pod until Kubernetes notices. So the kernel mounts the loopback address
// instead. For each connection, the relay requests a tunnel from every data node, and only the
// leader opens it. When another node opens its tunnel, that node has taken over, and the relay
// resets the connection. Linux then reconnects at once and repeats its requests.
//
// The relay has no state and does not parse NFS. It never refuses the kernel's connections, because
// Linux would wait for 3 s.
package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"holdfast/client/api"
)

// DefaultPort is privileged, so that no user can take it while the relay restarts, and is below the
// ports from which the kernel connects.
const DefaultPort = 649

const (
	// firstUnprivileged is the lowest port from which any user can connect.
	firstUnprivileged = 1024
	// redialPause is the pause before a node is asked again.
	redialPause = 250 * time.Millisecond
	// openTimeout limits how long a connection waits for a leader. Its client may be gone, which
	// the relay does not notice before it reads.
	openTimeout = 30 * time.Second
	bufferBytes = 256 << 10
)

// Open waits until a node serves the volume, and returns a tunnel to it.
type Open = func(context.Context) (*api.Tunnel, error)

// Relay carries connections to the leader among some nodes.
type Relay struct {
	// Unprivileged admits connections from any port. It is for tests that do not run as root.
	Unprivileged bool

	nodes    []*node
	log      *slog.Logger
	warnings rate.Sometimes
}

type node struct {
	open     Open
	warnings rate.Sometimes
}

// New returns a Relay.
func New(nodes []Open, log *slog.Logger) *Relay {
	r := &Relay{log: log, warnings: rate.Sometimes{Interval: time.Minute}}
	for _, open := range nodes {
		r.nodes = append(r.nodes, &node{open: open, warnings: rate.Sometimes{Interval: time.Minute}})
	}
	return r
}

// Serve relays the connections of listener until ctx is done.
func (r *Relay) Serve(ctx context.Context, listener net.Listener) error {
	var conns sync.WaitGroup
	defer conns.Wait()

	// The connections have a context of their own, which is canceled only after the listener has
	// closed. The kernel then reconnects to the next relay, and not to this one.
	relaying, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer listener.Close()
	unregister := context.AfterFunc(ctx, func() { listener.Close() })
	defer unregister()

	for {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			conns.Go(func() { r.relay(relaying, conn) })
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("accept connections: %w", err)
		default:
			r.warnings.Do(func() { r.log.Warn("failed to accept a connection", "err", err) })
			pause(ctx, redialPause)
		}
	}
}

// relay serves one connection until it ends or the leader changes.
func (r *Relay) relay(ctx context.Context, local net.Conn) {
	var work sync.WaitGroup
	defer work.Wait()
	defer local.Close()

	// From an unprivileged port, any user could claim to be root.
	from, _ := netip.ParseAddrPort(local.RemoteAddr().String())
	admitted := from.Port() < firstUnprivileged || r.Unprivileged
	if !admitted {
		return
	}
	// Closing must reset the connection, so that the kernel reconnects at once.
	if tcp, ok := local.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // An error means that the socket is gone.
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	opened := r.requestTunnels(ctx, &work)

	var leader *api.Tunnel
	select {
	case leader = <-opened:
		defer leader.Close()
	case <-time.After(openTimeout):
		r.warnings.Do(func() {
			r.log.Warn("no listed node serves the volume, so pods are waiting; see `holdfast status`")
		})
		return
	case <-ctx.Done():
		return
	}

	// The end of either direction ends the connection.
	work.Go(func() {
		pump(leader, local)
		cancel()
	})
	work.Go(func() {
		pump(local, leader)
		cancel()
	})
	r.awaitNewLeader(ctx, leader, opened)
}

// awaitNewLeader returns when a node other than the leader opens its tunnel, or ctx is done. leader
// is the tunnel in use, and opened delivers the tunnels that open later. Only a node that serves
// the volume opens one.
func (r *Relay) awaitNewLeader(ctx context.Context, leader *api.Tunnel, opened <-chan *api.Tunnel) {
	for {
		select {
		case next := <-opened:
			// This tunnel is only a signal. The kernel's next connection gets one of its own.
			next.Close()
			// The leader itself may be listed under two names.
			if next.Node != leader.Node {
				r.log.Info("following the volume to its new leader", "from", leader.Node, "to", next.Node)
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// requestTunnels asks every node for one tunnel, until ctx is done. A node opens its tunnel once it
// serves the volume. The returned channel delivers the tunnels, which the receiver must close. The
// goroutines that ask are added to work.
func (r *Relay) requestTunnels(ctx context.Context, work *sync.WaitGroup) <-chan *api.Tunnel {
	opened := make(chan *api.Tunnel)
	for _, node := range r.nodes {
		work.Go(func() { r.await(ctx, node, opened) })
	}
	return opened
}

// await asks a node for a tunnel until the node opens one, and then sends that on opened.
func (r *Relay) await(ctx context.Context, node *node, opened chan<- *api.Tunnel) {
	for ctx.Err() == nil {
		tunnel, err := node.open(ctx)
		if err == nil {
			select {
			case opened <- tunnel:
			case <-ctx.Done():
				tunnel.Close()
			}
			return
		}

		if ctx.Err() == nil {
			node.warnings.Do(func() { r.log.Warn("cannot use a node; retrying", "err", err) })
		}
		pause(ctx, redialPause)
	}
}

// pump copies until either side fails. The cause does not matter, because the kernel reconnects.
func pump(to io.Writer, from io.Reader) {
	// The wrappers hide ReadFrom and WriteTo, which would use a small buffer of their own.
	_, _ = io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, bufferBytes))
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
