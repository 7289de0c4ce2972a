package reach

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// TestAsk probes a responsive server, an unresponsive server, and an address without a server.
func TestAsk(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	var silent atomic.Bool
	var opened atomic.Int32
	server := rpc.NewServer(rpc.ServerConfig{
		Opened: func(*rpc.Conn) { opened.Add(1) },
		Conn: rpc.ConnConfig{Handler: rpc.HandlerFunc(func(c *rpc.Conn, rec rpc.Record) {
			defer rec.Done()
			var call rpc.Call
			if err := rpc.ParseCall(rec.Bytes(), &call); err != nil || call.Prog != rpc.ProgNFS || call.Proc != 0 {
				t.Errorf("got the call %+v, %v; want an NFS NULL call", call, err)
			}
			if silent.Load() {
				return
			}

			e := xdr.NewEncoder(nil)
			rpc.AppendAccepted(e, call.XID, rpc.Success)
			if err := c.Send(e.Bytes()); err != nil {
				t.Error(err)
			}
		})},
	})
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- server.Serve(ctx, listener) }()

	prober := Prober{Address: listener.Addr().(*net.TCPAddr).AddrPort(), timeout: time.Minute}
	defer prober.Close()
	var history ProbeHistory
	ask := func() Answer {
		err := prober.Probe(t.Context())
		history.Record(err == nil)
		return history.Answer()
	}

	for range probesPerConn + 1 {
		if got := ask(); got != Answered {
			t.Fatalf("a responsive server: got %d, want Answered", got)
		}
	}
	if n := opened.Load(); n != 2 {
		t.Errorf("got %d connections for %d probes, want 2", n, probesPerConn+1)
	}

	silent.Store(true)
	prober.timeout = 0 // use the default timeout, now that it is expected to expire
	if got := ask(); got != NotAsked {
		t.Errorf("after one unanswered probe: got %d, want NotAsked", got)
	}
	if got := ask(); got != Silent {
		t.Errorf("after two unanswered probes: got %d, want Silent", got)
	}

	stop()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if got := ask(); got != Silent {
		t.Errorf("with no listener: got %d, want Silent", got)
	}

	prober.Address = netip.AddrPort{}
	if prober.Probe(t.Context()) == nil {
		t.Error("the probe succeeded without an address")
	}
}
