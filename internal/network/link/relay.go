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

// relayed returns the route to a node through a relay.
func (d *Dialer) relayed(via Relay, node uint64, proto string) route {
	return func(ctx context.Context, _ func()) (*Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		outer, err := d.dial(ctx, via.Addr, via.Node, ProtoRelay, 0, nil)
		if err != nil {
			return nil, err
		}
		if _, err := outer.Write(binary.BigEndian.AppendUint64(nil, node)); err != nil {
			return nil, errors.Join(fmt.Errorf("ask node %d to relay: %w", via.Node, err), closeError(outer))
		}
		cfg := d.Creds.Client(node, proto)
		cfg.ServerName = relayedName
		return clientHandshake(ctx, outer, cfg, socket{proto: proto})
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

func relay(ctx context.Context, from net.Conn, addressOf func(node uint64) string) error {
	defer context.AfterFunc(ctx, func() { _ = from.Close() })()
	var target [8]byte
	_ = from.SetReadDeadline(time.Now().Add(dialTimeout))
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
	tune(to, 0)
	var copying sync.WaitGroup
	for _, way := range [][2]net.Conn{{from, to}, {to, from}} {
		copying.Go(func() {
			_, _ = io.Copy(way[0], way[1]) // the ends notice a failure by themselves
			_, _ = from.Close(), to.Close()
		})
	}
	copying.Wait()
	return nil
}
