package repairs

import (
	"strings"
	"testing"

	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestLive creates a cluster of two data nodes and a witness, rehearses a failover, and runs common
// operator commands.
func TestLive(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abw").InitAndJoin()
		onA := site.On("a")
		onB := site.On("b")
		onB(cli.ExitOK, "volume", "create", "main", "--address", "10.0.0.100/24", "--export", "/data", "--client",
			"10.0.0.0/24:rw,no_root_squash")
		site.Await("w", "", "status")

		var drill drillJSON
		site.Decode("b", &drill, "drill", "main", "--back", "--calm", "300ms")
		outages := drill.Outages
		thereAndBack := len(outages) == 2 && outages[0].To == outages[1].From
		if !thereAndBack || max(outages[0].OutageMS, outages[1].OutageMS) > 200 {
			t.Errorf("drill: got %+v, want a move there and back, with outages of at most 200 ms", outages)
		}
		if drill.Writes < 10 || !drill.OK {
			t.Errorf("drill: got %+v, want OK with at least 10 writes", drill)
		}

		site.Machines["b"].Machine.Install("sh")
		rolled := onB(cli.ExitOK, "node", "roll", "--run", "test {node} != x")
		if strings.Count(rolled, "it was not restarted") != 3 {
			t.Errorf("node roll: want 3 nodes that were not restarted, got:\n%s", rolled)
		}
		clitest.Mentions(t, onB(cli.ExitFailed, "node", "roll", "--run", "exit 7", "--only", "b"),
			"exit status 7; the node is in standby")
		onB(cli.ExitOK, "unstandby", "b")
		clitest.Mentions(t, onB(cli.ExitFailed, "node", "roll", "--run", "true", "--only", "z"), `node "z" not found`)

		// A drained witness counts as stopped for the next drain.
		onB(cli.ExitOK, "standby", "w")
		clitest.Mentions(t, onB(cli.ExitFailed, "standby", "a"), "unstandby w")
		onB(cli.ExitOK, "unstandby", "w")

		onB(cli.ExitOK, "standby", "a")
		if leader := site.Leader(); leader.Name != "b" {
			t.Errorf("the leader after the drain: got %s, want b", leader.Name)
		}
		clitest.Mentions(t, onA(cli.ExitFailed, "node", "remove", "b"), "--force")
		onB(cli.ExitOK, "unstandby", "a")
		onA(cli.ExitOK, "volume", "check", "main")

		onA(cli.ExitOK, "node", "remove", "w", "--force")
		if out := onA(cli.ExitOK, "node", "list"); strings.Contains(out, "witness") {
			t.Errorf("want no witness after its removal, got:\n%s", out)
		}
		onA(cli.ExitOK, "volume", "delete", "main", "--yes=main")
	})
}

// TestServeCommand runs a node until the test's context ends, as it does at a signal.
func TestServeCommand(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a")
		site.On("a")(cli.ExitOK, "init", "--name", "a", "--cluster", "office", "--no-start")

		ended := make(chan clitest.Outcome)
		go func() { ended <- site.Run("a", "", "serve", "--listen", ":7420") }()
		t.Cleanup(func() {
			if r := <-ended; r.Code != cli.ExitOK {
				t.Errorf("serve: got %+v, want exit code 0", r)
			}
		})

		site.Await("a", "10.0.0.1:7420", "node", "list")
	})
}
