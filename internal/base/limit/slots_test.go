package limit

import (
	"net"
	"testing"
)

// fakeConn is a connection with a given remote address.
type fakeConn struct {
	net.Conn
	from   string
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.from), Port: 7} }
func (c *fakeConn) Close() error         { c.closed = true; return nil }

func TestOldestIsEvicted(t *testing.T) {
	given := 0
	h := NewSlots(4, 2, func(net.Addr) { given++ })
	var conns []*fakeConn
	var done []func()
	begin := func(from string) {
		c := &fakeConn{from: from}
		conns, done = append(conns, c), append(done, h.Take(c))
	}
	closed := func(want ...bool) {
		t.Helper()
		for i, w := range want {
			if conns[i].closed != w {
				t.Errorf("connection %d: closed %v", i, conns[i].closed)
			}
		}
	}
	begin("192.0.2.1")
	begin("2001:db8::1")
	begin("2001:db8::2")
	closed(false, false, false)
	begin("2001:db8::3") // the third from its network
	closed(false, true, false, false)
	done[1]() // the goroutine of an evicted connection exits
	begin("192.0.2.2")
	begin("192.0.2.3") // the fifth overall
	closed(true, true, false, false, false, false)
	done[2]()
	begin("192.0.2.4")
	closed(true, true, false, false, false, false, false)
	for _, f := range done {
		f()
	}
	if h.all.Len() != 0 || len(h.sources) != 0 {
		t.Errorf("%d places of %d sources are left", h.all.Len(), len(h.sources))
	}
	if given != 2 {
		t.Errorf("%d were told of", given)
	}
}
