package volumeserver

import (
	"sync/atomic"
	"time"

	"holdfast/internal/wire/rpc"
)

// clientConn is the gateway's view of a client connection. It is stored as the value of its
// rpc.Conn, so there is one per connection.
type clientConn struct {
	*rpc.Conn
	// noted is set once the connection is recorded in the replicated state. That happens on its
	// first request other than NULL, because nodes send NULL probes constantly and any host may do
	// so. It is owned by the reader.
	noted       bool
	lastRequest atomic.Int64 // time of the last request, in nanoseconds since the Unix epoch; 0 if none
}

// heardAt returns the time of the client's last request on this connection.
func (c *clientConn) heardAt() time.Time {
	if ns := c.lastRequest.Load(); ns != 0 {
		return time.Unix(0, ns)
	}
	return time.Time{}
}

// connOf returns the clientConn that was created when c was accepted.
func connOf(c *rpc.Conn) *clientConn { return c.Value().(*clientConn) }

// Ended implements serving.Conn.
func (c *clientConn) Ended() bool { return c.Err() != nil }

// Reply implements gateway.Conn. If the connection is gone, the reply is lost. The client then
// retries and is answered from the reply cache.
func (c *clientConn) Reply(record []byte) { _ = c.Send(record) }
