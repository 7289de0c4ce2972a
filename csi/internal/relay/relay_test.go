package relay

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"testing/fstest"
	"testing/synctest"

	"holdfast/client/api"
)

// fakeNode opens a tunnel for each connection that is sent to it, and fails for nil.
type fakeNode chan net.Conn

func (n fakeNode) named(name string) Open {
	return func(ctx context.Context) (*api.Tunnel, error) {
		select {
		case conn := <-n:
			if conn == nil {
				return nil, errors.New("down")
			}
			return &api.Tunnel{Conn: conn, Node: name}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// lead makes the node open a tunnel, as a leader does, and returns the node's end of it.
func (n fakeNode) lead() net.Conn {
	own, other := net.Pipe()
	n <- other
	synctest.Wait()
	return own
}

// fromPort is a connection that seems to come from the given local port.
type fromPort struct {
	net.Conn
	port int
}

func (c fromPort) RemoteAddr() net.Addr {
	return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: c.port}
}

func TestFollowsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := make(fakeNode)
		alias := make(fakeNode)
		b := make(fakeNode)
		r := New([]Open{a.named("a"), alias.named("a"), b.named("b")}, slog.New(slog.DiscardHandler))
		kernel, local := net.Pipe()
		go r.relay(t.Context(), fromPort{local, 700})

		// Neither another node's failure nor a second address of the leader ends the connection.
		leader := a.lead()
		b <- nil
		alias.lead()
		_, _ = kernel.Write([]byte("call"))
		buf := make([]byte, 4)
		if _, err := leader.Read(buf); err != nil || string(buf) != "call" {
			t.Fatalf("the leader received %q, %v; want \"call\"", buf, err)
		}

		_, _ = kernel.Write([]byte("lost")) // the leader is dead, and never reads this
		b.lead()
		if _, err := kernel.Read(buf); err == nil {
			t.Error("the connection has outlived its leader")
		}
	})
}

func TestRefusesUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		open := func(context.Context) (*api.Tunnel, error) { panic("an unprivileged port was admitted") }
		_, local := net.Pipe()
		New([]Open{open}, slog.New(slog.DiscardHandler)).relay(t.Context(), fromPort{local, 1024})
	})
}

func TestNeeded(t *testing.T) {
	const (
		ours      = "v4 7f000001  289   2 127.0.0.1\n"
		other     = "v4 7f000001  801   1 127.0.0.1\n"
		listening = "   0: 0100007F:0289 00000000:0000 0A 00000000:00000000\n"
		connected = "   1: 0100007F:0289 0100007F:02BC 01 00000000:00000000\n"
	)
	for _, tt := range []struct {
		servers, sockets string
		want             bool
	}{
		{other + ours, listening + connected, true},
		{ours, listening + listening + connected, false},
		{other, listening, false},
	} {
		proc := fstest.MapFS{"nfsfs/servers": {Data: []byte(tt.servers)}, "tcp": {Data: []byte(tt.sockets)}}
		if got := isNeeded(proc, netip.MustParseAddrPort("127.0.0.1:649")); got != tt.want {
			t.Errorf("needed with servers %q and sockets %q: got %v, want %v", tt.servers, tt.sockets, got, tt.want)
		}
	}
}
