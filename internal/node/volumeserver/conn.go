package volumeserver

import (
	"sync/atomic"
	"time"

	"holdfast/internal/base/relay"
	"holdfast/internal/wire/rpc"
)

// clientConn is a client's connection as the gateway sees it. It lives as the value of its
// rpc.Conn, so that there is one for each connection.
type clientConn struct {
	*rpc.Conn
	// noted: the replicated state knows of it, from its first request that is no mere question
	// whether there is a server: nodes ask that all the time, and anybody may. It belongs to the
	// reader.
	noted bool
	// changes is the streak of requests that mutate and come one at a time. It is the reader's.
	changes relay.Streak
	heard   atomic.Int64 // when the last request came, in nanoseconds since the epoch; 0: none
}

// heardAt returns when the client was last heard of by this connection.
func (c *clientConn) heardAt() time.Time {
	if ns := c.heard.Load(); ns != 0 {
		return time.Unix(0, ns)
	}
	return time.Time{}
}

// connOf returns the clientConn of c, which was made when c was accepted.
func connOf(c *rpc.Conn) *clientConn { return c.Value().(*clientConn) }

// Ended implements serving.Conn.
func (c *clientConn) Ended() bool { return c.Err() != nil }

// Reply implements gateway.Conn. A connection that is gone loses its reply: the client asks again
// and is answered from the reply cache.
func (c *clientConn) Reply(record []byte) { _ = c.Send(record) }
