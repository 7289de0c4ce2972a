package cli

import (
	"os"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/nodetest"
)

// TestSlowNodeIsNotReplaced delays a node's packets until its status always arrives too late.
func TestSlowNodeIsNotReplaced(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		site.awaitAlerts()
		site.machines["c"].Machine.SetDelay(450 * time.Millisecond)
		time.Sleep(70 * time.Second)

		out := site.run("a", "", "status").out
		mentions(t, out, "node c is not responding", "still connected")
		if strings.Contains(out, "node replace") {
			t.Errorf("want no advice to replace a slow node, got:\n%s", out)
		}
		mentions(t, site.on("a")(ExitFailed, "node", "replace", "c"), "still responding")
	})
}

// TestReplacedNodeReturns uses the token for a lost node after that node has come back.
func TestReplacedNodeReturns(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		site.awaitAlerts()

		site.Kill(site.machines["c"])
		var token api.TokenResult
		site.must("a", &token, "node", "replace", "c")
		site.Start(site.machines["c"])
		site.awaitAlerts()

		site.add("d")
		args := []string{"join", token.Address, "--token", token.Token, "--name", "d"}
		mentions(t, site.on("d")(ExitFailed, args...), "node c is still responding")
		site.Kill(site.machines["c"])
		site.on("d")(ExitOK, args...)
	})
}

// TestMissingDiskAdvice creates a volume on a disk that only one node has.
func TestMissingDiskAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		site.awaitAlerts()

		addDisk := func(name string) {
			node := site.machines[name]
			site.MustStop(node)
			site.Must(os.Mkdir(node.Dir+"-fast", 0o700))
			node.Configure("disks: {fast: " + node.Dir + "-fast}")
			site.Start(node)
			time.Sleep(15 * time.Second) // until it has reported the disk
		}
		addDisk("a")

		const missing = "no working disk named fast on b, c"
		out := site.on("a")(ExitOK, "volume", "create", "v", "--address", "10.0.0.100/24", "--disk", "fast")
		mentions(t, out, "warning", missing)
		for _, alert := range site.awaitAlerts("single-copy", "not-in-effect") {
			mentions(t, alert.Remedy, missing)
		}

		addDisk("b")
		addDisk("c")
		site.awaitAlerts()
	})
}
