package rpc

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform/platformtest"
)

// withTurnstile returns a context with a turnstile, and calls run for it in the background.
func withTurnstile(ctx context.Context, t testing.TB, run func(*pace.Turnstile, context.Context)) context.Context {
	turnstile := pace.NewTurnstile()
	var running sync.WaitGroup
	running.Go(func() { run(turnstile, ctx) })
	t.Cleanup(running.Wait)
	return pace.WithTurnstile(ctx, turnstile)
}

// TestCallsWaitForTheirTurn checks that a call outlasts all timeouts at the turnstile, and is
// handled only if its connection is still wanted.
func TestCallsWaitForTheirTurn(t *testing.T) {
	const busy = 10 * DefaultReadTimeout
	tests := []struct {
		name         string
		abandonAfter time.Duration
		wantCalls    int
	}{
		{"abandoned during the wait", busy / 2, 0},
		{"abandoned in the middle of the record", busy + time.Second/2, 0},
		{"served", 2 * busy, 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := withTurnstile(platformtest.Local(t), t, func(turnstile *pace.Turnstile, ctx context.Context) {
					time.Sleep(busy)
					turnstile.Run(ctx)
				})

				calls := 0
				handle := func(c *Conn, rec Record) {
					defer rec.Done()
					calls++
					if c.Waited() != busy {
						t.Errorf("the call waited for %v, want %v", c.Waited(), busy)
					}
				}
				server := NewServer(ServerConfig{Conn: ConnConfig{Handler: HandlerFunc(handle)}, Log: quiet()})

				client, accepted := net.Pipe()
				var running sync.WaitGroup
				running.Go(func() { server.ServeConn(ctx, accepted) })
				running.Go(func() {
					call := fragments(callRecord(1, nil), 1<<30)
					_, _ = client.Write(call[:markBytes])
					time.Sleep(busy + time.Second)
					_, _ = client.Write(call[markBytes:])
				})

				time.Sleep(test.abandonAfter)
				closeSockets := server.AbandonConns(true /* reset */)
				time.Sleep(busy)
				closeSockets()
				running.Wait()
				if calls != test.wantCalls {
					t.Errorf("%d calls were handled, want %d", calls, test.wantCalls)
				}
			})
		})
	}
}

// TestResetIsSeenBeforeUnreadCalls checks that a server can tell that a client has given up.
func TestResetIsSeenBeforeUnreadCalls(t *testing.T) {
	opened := make(chan *Conn)
	holdReader := func(c *Conn) {
		opened <- c
		<-c.Done()
	}
	s := startServer(t, ServerConfig{Conn: ConnConfig{Handler: HandlerFunc(echo)}, Opened: holdReader})
	client := dial(t, s.addr, ConnConfig{})
	conn := <-opened

	if err := client.Send(callRecord(1, nil)); err != nil {
		t.Fatal(err)
	}
	if err := conn.SocketError(); err != nil {
		t.Fatalf("a live connection has the error %v", err)
	}

	client.Reset()
	for !errors.Is(conn.SocketError(), syscall.ECONNRESET) {
		time.Sleep(time.Millisecond)
	}
}
