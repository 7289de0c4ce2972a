package cli

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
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

// TestChangeTick raises and lowers the tick of a running cluster.
func TestChangeTick(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		onA := site.on("a")
		file := filepath.Join(t.TempDir(), "cluster.yaml")

		for _, tt := range []struct {
			line, shown string
			slow        bool
		}{
			{line: "tick: 2s", shown: "tick: 2s", slow: true},
			{line: "", shown: "tick: 2s", slow: true},
			{line: "tick: 20ms", shown: "tick: 20ms"},
		} {
			if err := os.WriteFile(file, []byte(tt.line+"\nvolumes: []\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			onA(ExitOK, "config", "apply", "-f", file)
			onA(ExitOK, "config", "diff", "-f", file)
			mentions(t, onA(ExitOK, "config", "show"), tt.shown)
			time.Sleep(time.Minute)

			var status api.Status
			site.must("b", &status, "status")
			if slow := status.ElectionSlack > 0; slow != tt.slow {
				t.Errorf("after %q, the slack is %v; want a slack: %v", tt.line, status.ElectionSlack, tt.slow)
			}
		}
	})
}

// TestJoinOutlastsElection joins a machine during an election that takes a minute.
func TestJoinOutlastsElection(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		if err := os.WriteFile(file, []byte("tick: 6s\nvolumes: []\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		site.on("a")(ExitOK, "config", "apply", "-f", file)
		time.Sleep(time.Minute)

		var token api.TokenResult
		site.must("b", &token, "node", "add")
		site.add("d")
		site.Kill(site.machines["a"])
		site.on("d")(ExitOK, "join", site.machines["b"].Peer, "--token", token.Token, "--name", "d", "--no-start")
	})
}
