package api

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"holdfast/internal/cluster/right"
)

// OpTunnel turns an HTTPS connection into an NFS connection, once the node serves the volume.
var OpTunnel = public[None, Stream]("GET /v1/volumes/{volume}/tunnel", right.Data, Provisioning)

// A request for a tunnel upgrades the connection to TunnelProtocol (RFC 9110 section 7.8). The node
// then sends TunnelWaits every TunnelHeartbeat until it serves the volume, and then TunnelOpen. The
// rest is RPC over TCP.
const (
	TunnelProtocol  = "holdfast-nfs"
	TunnelWaits     = byte(0)
	TunnelOpen      = byte(1)
	TunnelHeartbeat = time.Second

	// HeaderNode names the node that has accepted a tunnel.
	HeaderNode = "Holdfast-Node"

	// tunnelSilence is how long a client waits for a heartbeat.
	tunnelSilence = 4 * TunnelHeartbeat
)

// Tunnel is an NFS connection to a volume's leader.
type Tunnel struct {
	net.Conn
	Node string // the leader's name
}

// Tunnel requests a tunnel, and waits until the node opens it. ctx limits only that wait. A refusal
// yields an *Error.
func (c *Conn) Tunnel(ctx context.Context, volume string) (*Tunnel, error) {
	// The host in the URL is a placeholder, because c.dial decides where the request goes.
	method, path := OpTunnel.target(volume, None{})
	req, err := http.NewRequestWithContext(ctx, method, "http://holdfast"+path, nil)
	if err != nil {
		return nil, fmt.Errorf("build request: %w", err)
	}
	req.Header = c.header.Clone()
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", TunnelProtocol)

	netConn, err := c.dial(ctx)
	if err != nil {
		return nil, c.explain(err)
	}

	// Closing the connection is what interrupts the wait when ctx ends.
	stop := context.AfterFunc(ctx, func() { netConn.Close() })
	node, err := c.upgrade(netConn, req)
	interrupted := !stop()
	if interrupted || err != nil {
		netConn.Close()
		if ctxErr := ctx.Err(); ctxErr != nil {
			return nil, ctxErr
		}
		return nil, err
	}
	return &Tunnel{Conn: netConn, Node: node}, nil
}

// upgrade sends the request for a tunnel, waits until it is open, and returns the node's name. It
// ignores errors from setting deadlines, because the next read reports their cause.
func (c *Conn) upgrade(netConn net.Conn, req *http.Request) (node string, err error) {
	_ = netConn.SetDeadline(time.Now().Add(tunnelSilence))
	if err := req.Write(netConn); err != nil {
		return "", c.explain(err)
	}

	// The reader can be dropped afterward: nothing stays in its buffer, because an NFS client
	// speaks first.
	reader := bufio.NewReader(netConn)
	resp, err := http.ReadResponse(reader, req)
	if err != nil {
		return "", c.explain(err)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		return "", c.refusal(resp)
	}

	// The node sends a byte as a heartbeat until it serves the volume.
	for signal := TunnelWaits; signal != TunnelOpen; {
		_ = netConn.SetDeadline(time.Now().Add(tunnelSilence))
		if signal, err = reader.ReadByte(); err != nil {
			return "", c.explain(err)
		}
	}

	_ = netConn.SetDeadline(time.Time{})
	return resp.Header.Get(HeaderNode), nil
}
