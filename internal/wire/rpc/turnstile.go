package rpc

import (
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
)

// maxUnpaid is the cost of the records that a connection may read in one turn. Only its reader
// waits at the turnstile. With one record for each turn, a client that pipelines its calls would
// get a far smaller share than a client with many connections.
const maxUnpaid pace.Cost = 16

// passTurnstile waits until the node can afford work for the peer, and returns how long that took.
func (c *Conn) passTurnstile(cost pace.Cost) time.Duration {
	client := c.remote.Addr()
	if c.isUnauthorized() {
		client = netip.Addr{} // all such peers together get the share of one client
	}
	return c.turnstile.Pass(client, cost)
}

// awaitTurn is like passTurnstile, but fails if the connection is gone afterward. A client that has
// given up repeats its calls on a new connection, so serving the old one would double the work.
func (c *Conn) awaitTurn(cost pace.Cost) error {
	c.reader.waited = c.passTurnstile(cost)
	if wait.Ended(c.done) {
		return ErrClosed
	}
	if c.reader.waited > pace.Tolerance {
		return c.SocketError()
	}
	return nil
}

// SocketError returns an error if the peer has reset the connection. A read would first return the
// calls that arrived before the reset. The error is reported only once.
func (c *Conn) SocketError() error {
	var errno int
	known := c.control(func(fd int) (err error) {
		errno, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
		return err
	})

	// Other errors may be passing ones, such as an unreachable host.
	if known && unix.Errno(errno) == unix.ECONNRESET {
		return fmt.Errorf("rpc: waiting to read a record: %w", unix.ECONNRESET)
	}
	return nil
}

// payFor waits for the turn of a fragment of size bytes. pipelined says that it arrived together
// with the previous one.
func (r *recordReader) payFor(size int, pipelined bool) error {
	r.unpaid += pace.MessageCost(size)
	if pipelined && r.unpaid < maxUnpaid {
		return nil
	}

	cost := r.unpaid
	r.unpaid = 0
	return r.conn.awaitTurn(cost)
}
