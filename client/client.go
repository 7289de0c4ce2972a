// Package client calls the public API of a Holdfast cluster. Any data node can handle any request,
// and applies the same safety checks as for the holdfast command, which uses this package. The
// messages are in package [api].
//
// If the node refuses a request, the error is an [*api.Error]. Requests that wait, such as
// [Client.Standby], stop waiting when their context ends, but committed changes remain.
package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
)

// Client calls one node. It connects on demand and is safe for concurrent use.
type Client api.Conn

func (c *Client) conn() *api.Conn { return (*api.Conn)(c) }

// Local returns a client for the node on this machine, given its data directory, which is usually
// /var/lib/holdfast. The process must run as root or in the node's Unix group.
func Local(dataDir string) *Client { return (*Client)(api.LocalConn(dataDir)) }

const (
	// protocol is the ALPN name of the API at a node's port.
	protocol    = "holdfast/api"
	dialTimeout = 5 * time.Second
)

// keepAlive detects a node that has died during a request.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 2 * time.Second, Interval: time.Second, Count: 3}

// Remote returns a client for the data node at address, which is a host with an optional port.
// bundle is the output of `holdfast cert add`.
func Remote(address string, bundle []byte) (*Client, error) {
	creds, err := identity.ParseBundle(bundle)
	if err != nil {
		return nil, err
	}

	address = config.WithPort(address)
	dial := func(ctx context.Context) (net.Conn, error) { return dialNode(ctx, address, creds) }
	return (*Client)(api.NewConn("the node at "+address, "" /* on no other caller's behalf */, dial)), nil
}

// dialNode connects to the port of a data node.
func dialNode(ctx context.Context, address string, creds *identity.Credentials) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	tcpConn, err := platform.From(ctx).Dial(ctx, "tcp", address, net.Dialer{KeepAliveConfig: keepAlive})
	if err != nil {
		return nil, fmt.Errorf("connect to a node at %s: %w", address, err)
	}

	conn := tls.Client(tcpConn, creds.Client(0 /* any node */, protocol))
	if err := conn.HandshakeContext(ctx); err != nil {
		tcpConn.Close()
		return nil, fmt.Errorf("connect to a node at %s: %w", address, identity.Explain(err, protocol))
	}

	// The handshake accepts any node of the cluster, so a witness could otherwise pose as a data
	// node.
	peer, err := identity.PeerOf(conn.ConnectionState())
	if err != nil {
		tcpConn.Close()
		return nil, err
	}
	if err := peer.RefuseWitness(); err != nil {
		tcpConn.Close()
		return nil, err
	}
	return nodeConn{conn}, nil
}

// nodeConn explains a refused certificate, which TLS 1.3 reports only at the first read.
type nodeConn struct{ net.Conn }

// Read implements net.Conn.
func (c nodeConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, identity.Explain(err, protocol)
}

// Web returns a client that uses an API token at the port of a data node's web page. address is a
// host and port, and token is the output of `holdfast user add --token`. roots holds the trusted
// authorities, such as the cluster's; nil means those of this machine.
func Web(address, token string, roots *x509.CertPool) *Client {
	trust := &tls.Config{RootCAs: roots}
	dial := func(ctx context.Context) (net.Conn, error) { return platform.DialTLS(ctx, address, trust) }
	return WebVia(address, token, dial)
}

// WebVia is like Web for a caller that makes the TLS connections itself. dial must verify the
// node's certificate, and address only names the node in errors.
func WebVia(address, token string, dial func(context.Context) (net.Conn, error)) *Client {
	c := api.NewConn("the node at "+address, "" /* on no other caller's behalf */, dial)
	c.Authorize(token)
	return (*Client)(c)
}

// Close closes idle connections.
func (c *Client) Close() { c.conn().Close() }

// WithProgress returns a context whose requests report what the node is waiting for. f is called
// from another goroutine, and must not block.
func WithProgress(ctx context.Context, f func(text string)) context.Context {
	return api.WithProgress(ctx, f)
}

// NewVolume returns a volume's configuration with default settings.
func NewVolume(name string) VolumeSpec { return config.NewVolume(name) }

// NewExport returns an export with default settings and no clients.
func NewExport(path string) Export { return config.NewExport(path) }

// NewGroup returns a failover group's configuration with default settings and no resources.
func NewGroup(name string) GroupSpec { return config.NewGroup(name) }
