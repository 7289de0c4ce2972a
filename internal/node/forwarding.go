package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"holdfast/internal/admin/tunnel"
	"holdfast/internal/network/forward"
	"holdfast/internal/network/link"
)

// serveForwarded accepts the client connections that other nodes forward.
func (n *Node) serveForwarded() {
	receiver := forward.NewReceiver(forward.ReceiverConfig{
		Server: func(volume uint64) func(ctx context.Context, nc net.Conn) {
			server := n.server(uint32(volume))
			if server == nil || !server.KeepsClients() {
				return nil
			}
			return server.ServeConn
		},
		MaxConns: n.maxConns(),
		Log:      n.log,
	})

	listener := n.mux.Listener(link.ProtoNFS)
	n.work.Go(func() { n.fail(receiver.Serve(n.ctx, listener)) })
}

// tunnelServer returns this node's server of a volume, or nil if it has none at present.
func (n *Node) tunnelServer(volume string) (tunnel.Server, error) {
	vol, err := n.cluster.Volume(volume)
	if err != nil {
		return nil, err
	}
	if server := n.server(vol.ID); server != nil {
		return server, nil
	}
	return nil, nil
}

// dialNFS opens a stream for a client that another node serves.
func (n *Node) dialNFS(ctx context.Context, node uint64) (net.Conn, error) {
	member := n.state().Node(node)
	if member == nil {
		return nil, fmt.Errorf("node %d not found", node)
	}
	return n.dialer.Dial(ctx, n.peers.AddressOf(member), node, link.ProtoNFS)
}

// balancers returns the networks whose PROXY headers are trusted.
func (n *Node) balancers() []netip.Prefix {
	var all []netip.Prefix
	for _, b := range n.local.Balancers {
		all = append(all, netip.Prefix(b))
	}
	return all
}
