package formation

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestLongTick runs the common commands in clusters whose elections take many seconds.
func TestLongTick(t *testing.T) {
	for _, tick := range []string{"400ms", "2s"} {
		nodetest.Subtest(t, tick, func(t *testing.T) {
			site := clitest.NewFleet(t, "abc").InitAndJoin("--tick", tick)
			onA := site.On("a")
			site.CreateVolume()

			// The pause lets the groups become quiescent, and varies the phase of their heartbeats.
			for range 8 {
				time.Sleep(1300 * time.Millisecond)
				for _, name := range []string{"a", "b", "c"} {
					site.On(name)(cli.ExitOK, "status")
					clitest.Mentions(t, onA(cli.ExitFailed, "node", "replace", name), "still responding")
				}
			}

			onA(cli.ExitOK, "export", "add", "v", "/more", "--client", "10.0.0.0/24:rw")
			onA(cli.ExitOK, "snapshot", "create", "v", "/data", "first")
			onA(cli.ExitOK, "volume", "check", "v")
			onA(cli.ExitOK, "move", "v", "--to", "b")
			site.AwaitAlerts()
			onA(cli.ExitOK, "standby", "b")
			onA(cli.ExitOK, "unstandby", "b")
			onA(cli.ExitOK, "move", "v", "--to", "c")
			site.AwaitAlerts()

			// Commands outlast the elections of the volume and of the cluster.
			site.Kill(site.Machines["c"])
			onA(cli.ExitOK, "snapshot", "create", "v", "/data", "second")
			site.Start(site.Machines["c"])
			site.AwaitAlerts()
			site.Kill(site.Machines["a"])
			site.On("b")(cli.ExitOK, "node", "maintenance", "on")
		})
	}
}

// TestChangeTick raises and lowers the tick of a running cluster.
func TestChangeTick(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onA := site.On("a")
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
			onA(cli.ExitOK, "config", "apply", "-f", file)
			onA(cli.ExitOK, "config", "diff", "-f", file)
			clitest.Mentions(t, onA(cli.ExitOK, "config", "show"), tt.shown)
			time.Sleep(time.Minute)

			var status api.Status
			site.Decode("b", &status, "status")
			if slow := status.ElectionSlack > 0; slow != tt.slow {
				t.Errorf("after %q, the slack is %v; want a slack: %v", tt.line, status.ElectionSlack, tt.slow)
			}
		}
	})
}

// TestJoinOutlastsElection joins a machine during an election that takes a minute.
func TestJoinOutlastsElection(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		if err := os.WriteFile(file, []byte("tick: 6s\nvolumes: []\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		site.On("a")(cli.ExitOK, "config", "apply", "-f", file)
		time.Sleep(time.Minute)

		var token api.TokenResult
		site.Decode("b", &token, "node", "add")
		site.Add("d")
		site.Kill(site.Machines["a"])
		site.On("d")(cli.ExitOK, "join", site.Machines["b"].Peer, "--token", token.Token, "--name", "d", "--no-start")
	})
}
