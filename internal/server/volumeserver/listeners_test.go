package volumeserver

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
	"holdfast/test/bubble"
)

// openFloating opens a volume with one replica and a floating address.
func openFloating(t *testing.T) *Server {
	t.Helper()
	ctx, v, cfg := soloVolume(t)
	v.Spec.Address.Kind = config.AddressIP
	v.Spec.Address.IP = config.Prefix(netip.MustParsePrefix("10.0.0.100/24"))
	v.Spec.Listen = "0.0.0.0:2049"

	server, err := Open(ctx, v, cfg)
	if err != nil {
		t.Fatalf("Open failed: %v", err)
	}
	return server
}

// TestFailureBeforeStart loses a replica between Open and Start, as a failing disk does. A listener
// that opened afterward would never be closed, and would keep the server from closing.
func TestFailureBeforeStart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		server := openFloating(t)
		server.Raft().Fail(errRefused)
		synctest.Wait()
		server.Start()
		synctest.Wait()

		if open := server.listeners.openCount.Load(); open != 0 {
			t.Fatalf("the failed server has %d listeners, want none", open)
		}
		_ = server.Close() // it returns the replica's failure
	})
}

// probeCounter counts the probes of an address.
type probeCounter struct {
	addressHolder
	probes int
}

func (c *probeCounter) Probe() { c.probes++ }

// TestNoProbeAfterLeave checks that a late Raft event leaves a closed address alone. A probe would
// register it with its interface again, and keep the whole server in memory.
func TestNoProbeAfterLeave(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		server := openFloating(t)
		defer closeSolo(t, server)
		addr := server.listeners.all()[0]
		counter := &probeCounter{addressHolder: addr.holder}
		addr.holder = counter

		leaderless := core.Event{Kind: core.LeaderChanged}
		server.leadership.handleEvent(leaderless)
		server.Leave()
		server.leadership.handleEvent(leaderless)

		if counter.probes != 1 {
			t.Errorf("got %d probes, want only the one before Leave", counter.probes)
		}
	})
}

// TestNoAddressAfterLeave checks that a server prepares no address once it has left. Its replica
// can fail while Open is still running, and nothing would close that address.
func TestNoAddressAfterLeave(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		server := openFloating(t)
		defer closeSolo(t, server)
		closed := server.listeners.all()[0]
		server.Leave()

		old := server.spec.Load()
		spec := *old
		spec.Address.IP = config.Prefix(netip.MustParsePrefix("10.0.0.101/24"))
		server.listeners.prepare(&spec)
		server.leadership.configure(old, &spec)
		synctest.Wait()

		if addr := server.listeners.all()[0]; addr != closed {
			t.Errorf("the server has prepared %v after Leave", addr.mount.Prefix)
		}
		if open := server.listeners.openCount.Load(); open != 0 {
			t.Errorf("the server has %d listeners after Leave, want none", open)
		}
	})
}
