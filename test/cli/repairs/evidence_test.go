package repairs

import (
	"os"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestSlowNodeIsNotReplaced delays a node's packets until its status always arrives too late.
func TestSlowNodeIsNotReplaced(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		site.AwaitAlerts()
		site.Machines["c"].Machine.SetDelay(450 * time.Millisecond)
		time.Sleep(70 * time.Second)

		out := site.Run("a", "", "status").Out
		clitest.Mentions(t, out, "node c is not responding", "still connected")
		if strings.Contains(out, "node replace") {
			t.Errorf("want no advice to replace a slow node, got:\n%s", out)
		}
		clitest.Mentions(t, site.On("a")(cli.ExitFailed, "node", "replace", "c"), "still responding")
	})
}

// TestReplacedNodeReturns uses the token for a lost node after that node has come back.
func TestReplacedNodeReturns(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		site.AwaitAlerts()

		site.Kill(site.Machines["c"])
		var token api.TokenResult
		site.Decode("a", &token, "node", "replace", "c")
		site.Start(site.Machines["c"])
		site.AwaitAlerts()

		site.Add("d")
		args := []string{"join", token.Address, "--token", token.Token, "--name", "d"}
		clitest.Mentions(t, site.On("d")(cli.ExitFailed, args...), "node c is still responding")

		// A restart of the old node is no chance to use the token either.
		site.Kill(site.Machines["c"])
		clitest.Mentions(t, site.On("d")(cli.ExitFailed, args...), "may only be restarting")
		time.Sleep(70 * time.Second)
		site.On("d")(cli.ExitOK, args...)
	})
}

// TestRestartingNodeIsNotReplaced gives the place of a node that has just stopped to another
// machine.
func TestRestartingNodeIsNotReplaced(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		site.AwaitAlerts()
		site.Add("d")
		replace := func(want int, flags ...string) string {
			var token api.TokenResult
			site.Decode("a", &token, append([]string{"node", "replace", "c"}, flags...)...)
			return site.On("d")(want, "join", token.Address, "--token", token.Token, "--name", "d")
		}

		site.Kill(site.Machines["c"])
		clitest.Mentions(t, replace(cli.ExitFailed), "may only be restarting", "--force")
		site.Start(site.Machines["c"])
		site.AwaitAlerts()

		site.Kill(site.Machines["c"])
		replace(cli.ExitOK, "--force")
	})
}

// TestMissingDiskAdvice creates a volume on a disk that only one node has.
func TestMissingDiskAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		site.AwaitAlerts()

		addDisk := func(name string) {
			node := site.Machines[name]
			site.MustStop(node)
			site.Must(os.Mkdir(node.Dir+"-fast", 0o700))
			node.Configure("disks: {fast: " + node.Dir + "-fast}")
			site.Start(node)
			time.Sleep(15 * time.Second) // until it has reported the disk
		}
		addDisk("a")

		const missing = "no working disk named fast on b, c"
		out := site.On("a")(cli.ExitOK, "volume", "create", "v", "--address", "10.0.0.100/24", "--disk", "fast")
		clitest.Mentions(t, out, "warning", missing)
		for _, alert := range site.AwaitAlerts("single-copy", "not-in-effect") {
			clitest.Mentions(t, alert.Remedy, missing)
		}

		addDisk("b")
		addDisk("c")
		site.AwaitAlerts()
	})
}
