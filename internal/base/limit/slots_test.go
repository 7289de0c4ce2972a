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

func (c *fakeConn) Close() error {
	c.closed = true
	return nil
}

func TestOldestIsEvicted(t *testing.T) {
	evictions := 0
	slots := NewSlots(4, 2, func(net.Addr) { evictions++ })
	var conns []*fakeConn
	var done []func()
	begin := func(from string) {
		c := &fakeConn{from: from}
		conns = append(conns, c)
		done = append(done, slots.Take(c))
	}
	closed := func(want ...bool) {
		t.Helper()
		for i, w := range want {
			if conns[i].closed != w {
				t.Errorf("connection %d is closed: got %t, want %t", i, conns[i].closed, w)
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
	if slots.all.Len() != 0 || len(slots.sources) != 0 {
		t.Errorf("%d slots of %d sources are still taken, want none", slots.all.Len(), len(slots.sources))
	}
	if evictions != 2 {
		t.Errorf("%d evictions were reported, want 2", evictions)
	}
}
