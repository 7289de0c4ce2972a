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
		case nc := <-n:
			if nc == nil {
				return nil, errors.New("down")
			}
			return &api.Tunnel{Conn: nc, Node: name}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (n fakeNode) lead() net.Conn {
	own, other := net.Pipe()
	n <- other
	synctest.Wait()
	return own
}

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
		leader, buf := a.lead(), make([]byte, 4)
		b <- nil
		alias.lead()
		kernel.Write([]byte("call"))
		if _, err := leader.Read(buf); err != nil || string(buf) != "call" {
			t.Fatalf("the leader received %q, %v", buf, err)
		}
		kernel.Write([]byte("lost")) // the leader is dead, and never reads this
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
		ours, other = "v4 7f000001  289   2 127.0.0.1\n", "v4 7f000001  801   1 127.0.0.1\n"
		listening   = "   0: 0100007F:0289 00000000:0000 0A 00000000:00000000\n"
		connected   = "   1: 0100007F:0289 0100007F:02BC 01 00000000:00000000\n"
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
		if got := needed(proc, netip.MustParseAddrPort("127.0.0.1:649")); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
