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
	cluster := formCluster(t, ForTest(t), ClusterOptions{Roles: DataNodes(3)})
	awaitHealthy(t, cluster)

	original := cluster.Nodes[1]
	if err := original.Process.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	clone, err := cluster.AddMachine()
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
		defer func() { _ = clone.Process.Kill() }()

		select {
		case <-clone.Process.Done():
		case <-time.After(longWait):
			t.Fatalf("the clone is still running, want it to exit with %q:\n%s", want, clone.Log(20))
		}
		if log := clone.Log(1); !strings.Contains(log, want) || !strings.Contains(log, "If this machine is a clone") {
			t.Errorf("the clone says %s, want %q", log, want)
		}
	}

	refused("has neither that node's address")

	if err := original.Start(); err != nil {
		t.Fatal(err)
	}
	awaitHealthy(t, cluster)
	refused("is already running at " + original.peer())

	// The clone can join only without the copied data.
	err = cluster.Join(t.Context(), clone, original.Role)
	if err == nil || !strings.Contains(err.Error(), "If this machine is a clone") {
		t.Fatalf("joining the clone: got %v, want a refusal with advice for clones", err)
	}

	if err := clone.LoseDisk(); err != nil {
		t.Fatal(err)
	}
	if err := cluster.Join(t.Context(), clone, original.Role); err != nil {
		t.Fatal(err)
	}
}
