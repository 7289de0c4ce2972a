package volumeserver

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"holdfast/internal/cluster/config"
	"holdfast/test/bubble"
)

// TestFailureBeforeStart loses a replica between Open and Start, as a failing disk does. A listener
// that opened afterward would never be closed, and would keep the server from closing.
func TestFailureBeforeStart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, v, cfg := soloVolume(t)
		v.Spec.Address.Kind = config.AddressIP
		v.Spec.Address.IP = config.Prefix(netip.MustParsePrefix("10.0.0.100/24"))
		v.Spec.Listen = "0.0.0.0:2049"
		server, err := Open(ctx, v, cfg)
		if err != nil {
			t.Fatalf("Open failed: %v", err)
		}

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
