package forward

import (
	"net"
	"sync/atomic"
)

// Conn is a client connection that another node forwarded. It reports the addresses of the client's
// original connection.
type Conn struct {
	net.Conn // the stream

	client, local *net.TCPAddr
	resetOnClose  atomic.Bool // Close resets the stream; see SetLinger
}

// newConn returns a *Conn, or a wrapper around it that supports vectored writes.
func newConn(stream net.Conn, header Header) net.Conn {
	c := &Conn{
		Conn:   stream,
		client: net.TCPAddrFromAddrPort(header.Client),
		local:  net.TCPAddrFromAddrPort(header.Local),
	}
	if w, ok := stream.(bufferWriter); ok {
		return gatheringConn{Conn: c, bufferWriter: w}
	}
	return c
}

// bufferWriter is implemented by the connections of package link. It writes many buffers, or one
// large buffer, with few system calls.
type bufferWriter interface {
	WriteBuffers(bufs [][]byte) error
}

// gatheringConn is a Conn over a stream that implements bufferWriter.
type gatheringConn struct {
	*Conn
	bufferWriter
}

// RemoteAddr returns the client's address and port, a *net.TCPAddr.
func (c *Conn) RemoteAddr() net.Addr { return c.client }

// LocalAddr returns the address and port on the forwarding node that the client connected to, as a
// *net.TCPAddr.
func (c *Conn) LocalAddr() net.Addr { return c.local }

// NetConn returns the stream, to give access to its socket options.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// SetLinger controls the behavior of Close, as on a socket. If seconds is 0, Close aborts the
// stream immediately, without a shutdown message. The client sees a reset regardless of this
// setting.
func (c *Conn) SetLinger(seconds int) error {
	c.resetOnClose.Store(seconds == 0)
	setLinger(c.Conn, seconds)
	return nil
}

// Close closes the stream.
func (c *Conn) Close() error {
	if c.resetOnClose.Load() {
		resetConn(c.Conn)
		return nil
	}
	return c.Conn.Close()
}

// socket unwraps a connection down to its lowest layer.
func socket(conn net.Conn) net.Conn {
	for {
		upper, ok := conn.(interface{ NetConn() net.Conn })
		if !ok {
			return conn
		}
		conn = upper.NetConn()
	}
}

// setLinger sets SO_LINGER on the connection's socket, if it has one. With 0, closing sends a
// reset, even when the kernel closes the socket because this process died.
func setLinger(conn net.Conn, seconds int) {
	if tcp, ok := socket(conn).(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(seconds) // an error means that the socket is gone
	}
}

// resetConn closes a connection without blocking, so that the peer sees a reset. It closes the
// socket first, so that TLS cannot send its close notification.
func resetConn(conn net.Conn) {
	setLinger(conn, 0 /* seconds */)
	_ = socket(conn).Close()
	_ = conn.Close()
}
