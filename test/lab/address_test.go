//go:build faults

package lab

import (
	"fmt"
	"syscall"
	"testing"
	"time"
)

// awaitAnswer waits until a client gets a reply from an address, and returns how long that took.
func awaitAnswer(t *testing.T, l *Lab, addr string) time.Duration {
	t.Helper()
	start := time.Now()
	for {
		err := answer(t.Context(), l, addr)
		took := time.Since(start)
		if err == nil {
			return took.Round(time.Millisecond)
		}
		if took > longWait {
			t.Fatalf("no client gets an answer from %s for %v: %v", addr, took, err)
		}
		time.Sleep(pollEvery)
	}
}

// TestAddressAfterPause pauses a single node for a while, as a virtual machine snapshot does, and
// checks that it keeps serving.
func TestAddressAfterPause(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c := formCluster(t, l, ClusterOptions{Roles: DataNodes(1), Copies: 1})
	node := c.Nodes[0]
	server := fmt.Sprintf("%s:%d", clusterAddr, clusterNFSPort)
	awaitAnswer(t, l, server)

	for _, pause := range []time.Duration{250 * time.Millisecond, time.Second, 4 * time.Second} {
		if err := node.Process.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		time.Sleep(pause)
		if err := node.Process.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}

		// If the address is released, that happens at its next renewal, so an immediate reply
		// proves nothing.
		for end := time.Now().Add(2 * time.Second); time.Now().Before(end); time.Sleep(pollEvery) {
			if took := awaitAnswer(t, l, server); took > 100*time.Millisecond {
				t.Logf("after a pause of %v a client waited for %v", pause, took)
			}
		}
	}
}
