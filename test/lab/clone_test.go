//go:build faults

package lab

import (
	"os/exec"
	"strings"
	"testing"
	"time"
)

// TestClonedMachine starts a copy of a node's data directory on another machine, while the original
// is stopped and while it is running.
func TestClonedMachine(t *testing.T) {
	t.Parallel()
	c := formCluster(t, ForTest(t), ClusterOptions{Roles: DataNodes(3)})
	awaitHealthy(t, c)
	original := c.Nodes[1]
	if err := original.Process.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	clone, err := c.AddMachine()
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("cp", "-aT", original.Data, clone.Data).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	refused := func(want string) {
		t.Helper()
		if err := clone.Start(); err != nil {
			t.Fatal(err)
		}
		defer clone.Process.Kill()
		select {
		case <-clone.Process.Done():
		case <-time.After(longWait):
			t.Fatalf("the clone is running:\n%s", clone.Log(20))
		}
		if log := clone.Log(1); !strings.Contains(log, want) || !strings.Contains(log, "If this machine is a clone") {
			t.Errorf("the clone says %s, want %q", log, want)
		}
	}
	refused("has neither that node's address")
	if err := original.Start(); err != nil {
		t.Fatal(err)
	}
	awaitHealthy(t, c)
	refused("is already running at " + original.peer())
	if err := c.Join(t.Context(), clone, original.Role); err == nil || !strings.Contains(err.Error(), "If this machine is a clone") {
		t.Fatalf("joining the clone: %v", err)
	}
	if err := clone.LoseDisk(); err != nil {
		t.Fatal(err)
	}
	if err := c.Join(t.Context(), clone, original.Role); err != nil {
		t.Fatal(err)
	}
}
