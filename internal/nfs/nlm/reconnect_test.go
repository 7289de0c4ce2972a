package nlm

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// TestFailedCallDuringReconnect fails a call while another one is about to connect on the same
// route. The Caller must still close the new connection, because Run waits for it.
func TestFailedCallDuringReconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		client := s.newLockd()
		caller := s.newCaller(client.port, nil /* applied */)
		via := caller.routes(netip.MustParseAddr("127.0.0.1"))[0]
		if _, err := caller.reach(s.ctx, via); err != nil {
			t.Fatal(err)
		}

		client.dead.Store(true)
		failing, fail := context.WithCancel(s.ctx)
		defer fail()
		go func() {
			if _, err := caller.reach(failing, via); err == nil {
				t.Error("a call to a silent client succeeded, want an error")
			}
		}()
		time.Sleep(callTimeout / 2)
		client.dead.Store(false)

		// Holding the peer delays the second call until the first has failed.
		held, err := caller.acquire(s.ctx, via)
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			synctest.Wait()
			fail()
			synctest.Wait()
			held.release()
		}()
		conn, err := caller.reach(s.ctx, via)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()

		caller.closeIdle(time.Time{})
		if conn.Err() == nil {
			t.Error("the new connection is open, want it closed with all others")
		}
	})
}
