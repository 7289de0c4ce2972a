package cli

import (
	"testing"
	"time"

	"holdfast/test/nodetest"
)

// TestLongTick runs the common commands in clusters whose elections take many seconds.
func TestLongTick(t *testing.T) {
	for _, tick := range []string{"400ms", "2s"} {
		nodetest.Subtest(t, tick, func(t *testing.T) {
			site := newFleet(t, "abc").initAndJoin("--tick", tick)
			onA := site.on("a")
			site.createVolume()

			// The pause lets the groups become quiescent, and varies the phase of their heartbeats.
			for range 8 {
				time.Sleep(1300 * time.Millisecond)
				for _, name := range []string{"a", "b", "c"} {
					site.on(name)(ExitOK, "status")
					mentions(t, onA(ExitFailed, "node", "replace", name), "still responding")
				}
			}

			onA(ExitOK, "export", "add", "v", "/more", "--client", "10.0.0.0/24:rw")
			onA(ExitOK, "snapshot", "create", "v", "/data", "first")
			onA(ExitOK, "volume", "check", "v")
			onA(ExitOK, "move", "v", "--to", "b")
			site.awaitAlerts()
			onA(ExitOK, "standby", "b")
			onA(ExitOK, "unstandby", "b")
			onA(ExitOK, "move", "v", "--to", "c")
			site.awaitAlerts()

			// Commands outlast the elections of the volume and of the cluster.
			site.Kill(site.machines["c"])
			onA(ExitOK, "snapshot", "create", "v", "/data", "second")
			site.Start(site.machines["c"])
			site.awaitAlerts()
			site.Kill(site.machines["a"])
			site.on("b")(ExitOK, "node", "maintenance", "on")
		})
	}
}
