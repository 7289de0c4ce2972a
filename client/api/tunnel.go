package api

import (
	"bufio"
	"cmp"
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
	method, path := OpTunnel.target(volume, None{})
	req, err := http.NewRequestWithContext(ctx, method, "http://holdfast"+path, nil)
	if err != nil {
		return nil, fmt.Errorf("build request: %w", err)
	}
	req.Header = c.header.Clone()
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", TunnelProtocol)
	nc, err := c.dial(ctx)
	if err != nil {
		return nil, c.explain(err)
	}
	stop := context.AfterFunc(ctx, func() { nc.Close() })
	node, err := c.upgrade(nc, req)
	if !stop() || err != nil {
		nc.Close()
		return nil, cmp.Or(ctx.Err(), err)
	}
	return &Tunnel{nc, node}, nil
}

// upgrade ignores errors from setting deadlines, because the next read reports their cause.
func (c *Conn) upgrade(nc net.Conn, req *http.Request) (node string, err error) {
	_ = nc.SetDeadline(time.Now().Add(tunnelSilence))
	if err := req.Write(nc); err != nil {
		return "", c.explain(err)
	}
	r := bufio.NewReader(nc) // nothing stays in the buffer, because an NFS client speaks first
	resp, err := http.ReadResponse(r, req)
	if err != nil {
		return "", c.explain(err)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols {
		return "", c.refusal(resp)
	}
	for b := TunnelWaits; b != TunnelOpen; {
		_ = nc.SetDeadline(time.Now().Add(tunnelSilence))
		if b, err = r.ReadByte(); err != nil {
			return "", c.explain(err)
		}
	}
	_ = nc.SetDeadline(time.Time{})
	return resp.Header.Get(HeaderNode), nil
}
