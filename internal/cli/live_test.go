package cli

import (
	"strings"
	"testing"

	"holdfast/test/nodetest"
)

// TestLive creates a cluster of two data nodes and a witness, rehearses a failover, and runs common
// operator commands.
func TestLive(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abw").initAndJoin()
		a, b := f.on("a"), f.on("b")
		b(ExitOK, "volume", "create", "main", "--address", "10.0.0.100/24", "--export", "/data", "--client", "10.0.0.0/24:rw,no_root_squash")
		f.await("w", "", "status")

		var drill drillOutput
		f.must("b", &drill, "drill", "main", "--back", "--calm", "300ms")
		if len(drill.Outages) != 2 || drill.Outages[0].To != drill.Outages[1].From || drill.Writes < 10 || !drill.OK || max(drill.Outages[0].OutageMS, drill.Outages[1].OutageMS) > 200 {
			t.Errorf("%+v", drill)
		}

		f.machines["b"].Machine.Install("sh")
		if out := b(ExitOK, "node", "roll", "--run", "test {node} != x"); strings.Count(out, "it was not restarted") != 3 {
			t.Error(out)
		}
		mentions(t, b(ExitFailed, "node", "roll", "--run", "exit 7", "--only", "b"), "exit status 7; the node is in standby")
		b(ExitOK, "unstandby", "b")
		mentions(t, b(ExitFailed, "node", "roll", "--run", "true", "--only", "z"), `node "z" not found`)

		// A drained witness counts as stopped for the next drain.
		b(ExitOK, "standby", "w")
		mentions(t, b(ExitFailed, "standby", "a"), "unstandby w")
		b(ExitOK, "unstandby", "w")
		b(ExitOK, "standby", "a")
		if leader := f.Leader(); leader.Name != "b" {
			t.Errorf("after the drain, %s leads", leader.Name)
		}
		mentions(t, a(ExitFailed, "node", "remove", "b"), "--force")
		b(ExitOK, "unstandby", "a")
		a(ExitOK, "volume", "check", "main")
		a(ExitOK, "node", "remove", "w", "--force")
		if out := a(ExitOK, "node", "list"); strings.Contains(out, "witness") {
			t.Error(out)
		}
		a(ExitOK, "volume", "delete", "main", "--yes=main")
	})
}

// TestServeCommand runs a node until the test's context ends, as it does at a signal.
func TestServeCommand(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "a")
		f.on("a")(ExitOK, "init", "--name", "a", "--cluster", "office", "--no-start")
		ended := make(chan outcome)
		go func() { ended <- f.run("a", "", "serve", "--listen", ":7420") }()
		t.Cleanup(func() {
			if r := <-ended; r.code != ExitOK {
				t.Errorf("%+v", r)
			}
		})
		f.await("a", "10.0.0.1:7420", "node", "list")
	})
}
