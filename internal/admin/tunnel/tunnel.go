// Package tunnel serves NFS inside HTTPS connections to the API. It is for clients whose address
// proves nothing and to which no address can move, as in Kubernetes.
//
// A tunnel counts as mutual TLS for the option xprtsec, because it is encrypted and its client has
// presented a token. Only the leader serves a tunnel. Any other node keeps it waiting, so a client
// with a tunnel to every node learns of a failover from the new leader, and need not find out that
// the old one is dead. api.Conn.Tunnel is the client's side.
package tunnel

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// writeTimeout limits each write before NFS begins.
const writeTimeout = 10 * time.Second

// admissionInterval is how often an open tunnel checks that its user is still admitted.
const admissionInterval = 2 * time.Second

// Server is a node's replica of a volume.
type Server interface {
	// Serving reports whether the node serves the volume. The channel is closed when it may have
	// begun to.
	Serving() (bool, <-chan struct{})
	// AdmitsTunnel reports whether the volume's own settings let a user have a tunnel. They may be
	// newer than the cluster state by which the user was authenticated.
	AdmitsTunnel(user cluster.Credential) bool
	// ServeConn serves a client until ctx is done or the connection closes.
	ServeConn(ctx context.Context, nc net.Conn)
}

// Conn is the connection of an authenticated client.
type Conn struct{ *tls.Conn }

// Close resets the connection. An orderly close would block on a client that does not read.
func (c *Conn) Close() error {
	if tcp, ok := c.NetConn().(platform.TCPConn); ok {
		_ = tcp.SetLinger(0) // an error means that the socket is gone
	}
	return c.NetConn().Close()
}

// Lookup returns the node's replica of a volume, nil if it has none at present, or an error if
// there is no such volume.
type Lookup func(volume string) (Server, error)

// Handler returns the handler of api.OpTunnel on the named node, for at most limit tunnels at a
// time. The caller must authorize the requests.
func Handler(node string, limit int, lookup Lookup) http.HandlerFunc {
	var open atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		volume := r.PathValue("volume")
		_, lookupErr := lookup(volume)
		tunnels := open.Add(1)
		defer open.Add(-1)

		asksForTunnel := r.TLS != nil && strings.EqualFold(r.Header.Get("Upgrade"), api.TunnelProtocol)
		switch {
		case !asksForTunnel:
			apiserver.Answer(w, nil, api.Errorf(http.StatusBadRequest,
				"a tunnel needs the port of the web page, and the header `Upgrade: %s`", api.TunnelProtocol))
			return
		case tunnels > int64(limit):
			apiserver.Answer(w, nil, api.Errorf(http.StatusServiceUnavailable,
				"node %s has too many tunnels: raise `limits.connections` in its configuration file", node))
			return
		case lookupErr != nil:
			apiserver.Answer(w, nil, lookupErr)
			return
		}

		hijacked, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			apiserver.Answer(w, nil, err)
			return
		}
		secured, ok := hijacked.(*tls.Conn)
		if !ok {
			hijacked.Close()
			return
		}
		conn := &Conn{Conn: secured}
		defer conn.Close()

		const format = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n%s: %s\r\n\r\n"
		response := fmt.Appendf(nil, format, api.TunnelProtocol, api.HeaderNode, node)
		if connected := conn.send(response...); connected {
			conn.serve(r.Context(), volume, lookup)
		}
	}
}

// serve waits until the node serves the volume, and then hands the connection over.
func (c *Conn) serve(ctx context.Context, volume string, lookup Lookup) {
	for ctx.Err() == nil {
		server, err := lookup(volume)
		if err != nil {
			return
		}

		// Without a replica, changed stays nil, and the volume is looked up again at the next
		// heartbeat.
		var serving bool
		var changed <-chan struct{}
		if server != nil {
			serving, changed = server.Serving()
		}
		if serving {
			c.handOver(ctx, server)
			return
		}

		if connected := c.send(api.TunnelWaits); !connected {
			return
		}
		wait.AtMost(ctx, wait.UntilBeat(api.TunnelHeartbeat), changed)
	}
}

// handOver tells the client that NFS begins, and lets the server serve it without a deadline.
func (c *Conn) handOver(ctx context.Context, server Server) {
	user := apiserver.CallerOf(ctx).Credential
	if !server.AdmitsTunnel(user) {
		return
	}
	ctx, stop := wait.While(ctx, admissionInterval, func(context.Context) bool { return server.AdmitsTunnel(user) })
	defer stop()

	if connected := c.send(api.TunnelOpen); !connected {
		return
	}
	if err := c.SetDeadline(time.Time{}); err != nil {
		return
	}
	server.ServeConn(ctx, c)
}

// send writes to the client, and reports whether it is still there.
func (c *Conn) send(data ...byte) bool {
	_ = c.SetWriteDeadline(time.Now().Add(writeTimeout)) // the write reports a closed connection
	_, err := c.Write(data)
	return err == nil
}
