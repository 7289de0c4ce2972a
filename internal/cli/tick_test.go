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
			f := newFleet(t, "abc").initAndJoin("--tick", tick)
			a := f.on("a")
			f.createVolume()

			// The pause lets the groups become quiescent, and varies the phase of their heartbeats.
			for range 8 {
				time.Sleep(1300 * time.Millisecond)
				for _, name := range []string{"a", "b", "c"} {
					f.on(name)(ExitOK, "status")
					mentions(t, a(ExitFailed, "node", "replace", name), "still responding")
				}
			}

			a(ExitOK, "export", "add", "v", "/more", "--client", "10.0.0.0/24:rw")
			a(ExitOK, "snapshot", "create", "v", "/data", "first")
			a(ExitOK, "volume", "check", "v")
			a(ExitOK, "move", "v", "--to", "b")
			f.awaitAlerts()
			a(ExitOK, "standby", "b")
			a(ExitOK, "unstandby", "b")
			a(ExitOK, "move", "v", "--to", "c")
			f.awaitAlerts()

			// Commands outlast the elections of the volume and of the cluster.
			f.Kill(f.machines["c"])
			a(ExitOK, "snapshot", "create", "v", "/data", "second")
			f.Start(f.machines["c"])
			f.awaitAlerts()
			f.Kill(f.machines["a"])
			f.on("b")(ExitOK, "node", "maintenance", "on")
		})
	}
}
