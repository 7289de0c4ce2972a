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
		f := newFleet(t, "abc").initAndJoin()
		f.awaitAlerts()
		f.machines["c"].Machine.SetDelay(450 * time.Millisecond)
		time.Sleep(70 * time.Second)

		out := f.run("a", "", "status").out
		mentions(t, out, "node c is not responding", "still connected")
		if strings.Contains(out, "node replace") {
			t.Error(out)
		}
		mentions(t, f.on("a")(ExitFailed, "node", "replace", "c"), "still responding")
	})
}

// TestReplacedNodeReturns uses the token for a lost node after that node has come back.
func TestReplacedNodeReturns(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc").initAndJoin()
		f.awaitAlerts()
		f.Kill(f.machines["c"])
		var token api.TokenResult
		f.must("a", &token, "node", "replace", "c")
		f.Start(f.machines["c"])
		f.awaitAlerts()

		f.add("d")
		args := []string{"join", token.Address, "--token", token.Token, "--name", "d"}
		mentions(t, f.on("d")(ExitFailed, args...), "node c is still responding")
		f.Kill(f.machines["c"])
		f.on("d")(ExitOK, args...)
	})
}

// TestMissingDiskAdvice creates a volume on a disk that only one node has.
func TestMissingDiskAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc").initAndJoin()
		f.awaitAlerts()
		addDisk := func(name string) {
			node := f.machines[name]
			f.MustStop(node)
			f.Must(os.Mkdir(node.Dir+"-fast", 0o700))
			node.Configure("disks: {fast: " + node.Dir + "-fast}")
			f.Start(node)
			time.Sleep(15 * time.Second) // until it has reported the disk
		}
		addDisk("a")

		const missing = "no working disk named fast on b, c"
		out := f.on("a")(ExitOK, "volume", "create", "v", "--address", "10.0.0.100/24", "--disk", "fast")
		mentions(t, out, "warning", missing)
		for _, alert := range f.awaitAlerts("single-copy", "not-in-effect") {
			mentions(t, alert.Remedy, missing)
		}

		addDisk("b")
		addDisk("c")
		f.awaitAlerts()
	})
}
