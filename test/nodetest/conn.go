package nodetest

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"holdfast/internal/base/platform"
)

// IdleConn is an idle connection.
type IdleConn struct{ net.Conn }

// Dial connects as soon as the address has a listener.
func (c *Cluster) Dial(addr string) IdleConn {
	t := c.T
	t.Helper()
	var conn net.Conn
	Await(t, func() bool {
		var err error
		conn, err = platform.Dial(c.Context(), "tcp", addr)
		return err == nil
	}, func() string { return "no listener at " + addr })

	t.Cleanup(func() { conn.Close() })
	return IdleConn{conn}
}

// ExpectOpen checks that the server keeps the connection open.
func (h IdleConn) ExpectOpen(t *testing.T) {
	t.Helper()
	if err := h.read(100 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("reading from %s: got %v, want a timeout on an open connection", h.RemoteAddr(), err)
	}
}

// ExpectClosed checks that the server closes the connection.
func (h IdleConn) ExpectClosed(t *testing.T) {
	t.Helper()
	if err := h.read(Timeout); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection to %s is still open, want it closed", h.RemoteAddr())
	}
}

func (h IdleConn) read(limit time.Duration) error {
	if err := h.SetReadDeadline(time.Now().Add(limit)); err != nil {
		return err
	}
	_, err := h.Read(make([]byte, 1))
	return err
}

// Occupy has another program on a node's machine listen on an address, until free is called.
func (c *Cluster) Occupy(n *Node, addr string) (free func()) {
	c.T.Helper()
	listener, err := platform.Listen(n.Context(), "tcp", addr)
	c.Must(err)
	return func() { listener.Close() }
}
