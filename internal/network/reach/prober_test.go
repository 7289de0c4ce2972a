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
	ln, err := net.Listen("tcp", "127.0.0.1:0")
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
				t.Errorf("%+v, %v", call, err)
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
	go func() { done <- server.Serve(ctx, ln) }()

	a := Prober{Address: ln.Addr().(*net.TCPAddr).AddrPort(), timeout: time.Minute}
	defer a.Close()
	var q ProbeHistory
	ask := func() Answer {
		q.Record(a.Probe(t.Context()) == nil)
		return q.Answer()
	}
	for range renewAfter + 1 {
		if got := ask(); got != Answered {
			t.Fatal(got)
		}
	}
	if n := opened.Load(); n != 2 {
		t.Errorf("%d connections for %d questions", n, renewAfter+1)
	}
	silent.Store(true)
	a.timeout = 0 // use the default timeout, now that it is expected to expire
	if got := ask(); got != NotAsked {
		t.Errorf("after one question without an answer: %d", got)
	}
	if got := ask(); got != Silent {
		t.Errorf("after two: %d", got)
	}
	stop()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if got := ask(); got != Silent {
		t.Errorf("with no listener: %d", got)
	}
	a.Address = netip.AddrPort{}
	if a.Probe(t.Context()) == nil {
		t.Error("the probe succeeded without an address")
	}
}
