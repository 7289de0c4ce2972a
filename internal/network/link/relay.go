package link

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
)

// A ProtoRelay connection starts with the number of the target node, as 8 bytes in big-endian
// order. The relay then connects to that node's port and copies bytes in both directions. The two
// ends run TLS with each other inside, so the relay can neither read nor forge what they say.

// relayedName is the TLS server name by which the target recognizes a relayed connection.
const relayedName = "relayed.holdfast.invalid"

// maxRelayed limits the connections that a node relays at a time.
const maxRelayed = 256

// Relay is a node that passes connections on to other nodes.
type Relay struct {
	Node uint64
	Addr string
}

// DialRelayed connects to a node through one of its relays, and never directly.
func (d *Dialer) DialRelayed(ctx context.Context, node uint64, relays []Relay, proto string) (*Conn, error) {
	if len(relays) == 0 {
		return nil, fmt.Errorf("no other node can relay a connection to node %d", node)
	}

	var routes []route
	for _, relay := range relays {
		routes = append(routes, d.relayed(relay, node, proto))
	}
	conn, err := firstRoute(ctx, routes)
	if err != nil {
		// The error is not wrapped, because a relay's refusal must not pass for the target's.
		return nil, fmt.Errorf("connect to node %d through another node: %v", node, err)
	}

	conn.tookDetour = true
	d.trackDetour(conn)
	return conn, nil
}

// relayed returns the route to a node through a relay.
func (d *Dialer) relayed(via Relay, node uint64, proto string) route {
	return func(ctx context.Context, _ func()) (*Conn, error) {
		ctx, cancel := pace.WithTimeout(ctx, dialTimeout)
		defer cancel()

		outer, err := d.dial(ctx, via.Addr, via.Node, ProtoRelay, dialOptions{})
		if err != nil {
			return nil, err
		}
		target := binary.BigEndian.AppendUint64(nil, node)
		if _, err := outer.Write(target); err != nil {
			return nil, errors.Join(fmt.Errorf("ask node %d to relay: %w", via.Node, err), closeIfOpen(outer))
		}

		// A second TLS session, with the target, runs inside the one with the relay. Its server
		// name tells the target that the connection is relayed.
		cfg := d.Creds.Client(node, proto)
		cfg.ServerName = relayedName
		return clientHandshake(ctx, outer, cfg, dialOptions{proto: proto})
	}
}

// ServeRelay relays the ProtoRelay connections of ln until ctx is canceled. addressOf returns the
// address of a node of the cluster, or "" for any other number.
func ServeRelay(ctx context.Context, ln net.Listener, addressOf func(node uint64) string, log *slog.Logger) error {
	gate := inbound.NewGate(inbound.Limits{Name: "relayed connections", Conns: maxRelayed, PerSource: maxRelayed}, log)
	return gate.Serve(ctx, ln, func(ctx context.Context, from net.Conn) {
		defer from.Close()
		if err := relay(ctx, from, addressOf); err != nil {
			log.Debug("failed to relay a connection", "from", from.RemoteAddr(), "err", err)
		}
	})
}

// relay connects to the node that from asks for, and copies bytes until either side ends.
func relay(ctx context.Context, from net.Conn, addressOf func(node uint64) string) error {
	stop := context.AfterFunc(ctx, func() { _ = from.Close() })
	defer stop()

	var target [8]byte
	_ = from.SetReadDeadline(time.Now().Add(HandshakeTimeout))
	if _, err := io.ReadFull(from, target[:]); err != nil {
		return fmt.Errorf("read the target: %w", err)
	}
	_ = from.SetReadDeadline(time.Time{})

	addr := addressOf(binary.BigEndian.Uint64(target[:]))
	if addr == "" {
		return errors.New("the target is not a node of this cluster")
	}
	to, err := platform.From(ctx).Dial(ctx, "tcp", addr, net.Dialer{Timeout: dialTimeout})
	if err != nil {
		return err
	}
	tune(to, defaultUserTimeout)

	pipe := func(dst, src net.Conn) {
		_, _ = io.Copy(dst, src) // the ends notice a failure by themselves

		// Closing both connections also ends the copy in the other direction.
		_ = from.Close()
		_ = to.Close()
	}

	var copying sync.WaitGroup
	copying.Go(func() { pipe(from, to) })
	copying.Go(func() { pipe(to, from) })
	copying.Wait()
	return nil
}
